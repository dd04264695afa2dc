//! The wrapper around the disk's system calls, which retries on EINTR.

use std::io;

/// Runs a system call, and repeats it for as long as a signal interrupts it.
///
/// # Errors
/// The system's error without added context, which would hide the code from `raw_os_error`.
pub(in crate::disk) fn syscall<T, E: Into<io::Error>>(
    mut call: impl FnMut() -> Result<T, E>,
) -> io::Result<T> {
    loop {
        match call().map_err(E::into) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use io::ErrorKind::{Interrupted, StorageFull};

    #[test]
    fn only_interrupted_call_is_repeated() {
        let mut results =
            [Err(Interrupted), Err(Interrupted), Err(StorageFull), Ok(())].into_iter();
        let error = syscall(|| results.next().unwrap()).unwrap_err();
        assert_eq!(error.kind(), StorageFull);
    }
}
