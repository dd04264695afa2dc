//! The wrapper around the disk's system calls, which retries on EINTR and names a failed call.

use std::io;

/// Runs the system call `name`, and repeats it for as long as a signal interrupts it.
///
/// # Errors
/// An error that names the call. It has the kind of the system's error, which is its source.
pub(in crate::disk) fn syscall<T, E: Into<io::Error>>(
    name: &'static str,
    mut call: impl FnMut() -> Result<T, E>,
) -> io::Result<T> {
    loop {
        let source = match call() {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        if source.kind() != io::ErrorKind::Interrupted {
            return Err(io::Error::new(source.kind(), SyscallError { name, source }));
        }
    }
}

/// Returns the system's code for an error of [`syscall`].
pub(super) fn error_code(error: &io::Error) -> Option<i32> {
    error.get_ref()?.downcast_ref::<SyscallError>()?.source.raw_os_error()
}

#[derive(Debug, thiserror::Error)]
#[error("{name}: {source}")]
struct SyscallError {
    name: &'static str,
    source: io::Error,
}

#[cfg(test)]
mod tests {
    use super::*;
    use io::ErrorKind::{Interrupted, StorageFull};

    #[test]
    fn only_interrupted_call_is_repeated() {
        let mut results =
            [Err(Interrupted), Err(Interrupted), Err(StorageFull), Ok(())].into_iter();
        let error = syscall("fallocate", || results.next().unwrap()).unwrap_err();
        assert_eq!(error.kind(), StorageFull);
    }
}
