//! The memory allocator, and its settings under `ulimit -v` and `ulimit -d`.

/// The allocator is mimalloc because the replicated state is built on one thread and modified on
/// another. With glibc's per-thread arenas, memory that the second thread frees would return to the
/// first thread's arena, where the second thread cannot reuse it.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Keeps the allocators from reserving address space that a resource limit counts. By default
/// mimalloc reserves 1 GiB at a time, and glibc 64 MiB for each thread.
///
/// Both allocators read their settings from the environment before `main`. If the process has such
/// a limit, this function therefore executes the program again with the missing variables.
#[cfg(target_os = "linux")]
pub(crate) fn fit_into_resource_limits() {
    use rustix::process::{Resource, getrlimit};
    use std::env;
    use std::os::unix::process::CommandExt;

    const SETTINGS: [(&str, &str); 2] =
        [("MIMALLOC_ARENA_RESERVE", "64MiB"), ("MALLOC_ARENA_MAX", "1")];

    if [Resource::As, Resource::Data].into_iter().all(|limit| getrlimit(limit).current.is_none()) {
        return;
    }

    let missing: Vec<_> =
        SETTINGS.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    let mut arguments = env::args_os();
    if !missing.is_empty()
        && let Ok(program) = env::current_exe()
        && let Some(name) = arguments.next()
    {
        // `exec` returns only if it fails. The program then continues with the defaults.
        let _ = std::process::Command::new(program).arg0(name).args(arguments).envs(missing).exec();
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) const fn fit_into_resource_limits() {}
