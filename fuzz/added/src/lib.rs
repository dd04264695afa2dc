//! This package builds the targets that `cargo fuzz add` creates: `src/bin` is a symbolic link to
//! `fuzz_targets`. The empty library keeps the package valid while there is no such target.
//!
//! On Windows, the link needs a clone with `-c core.symlinks=true`.
