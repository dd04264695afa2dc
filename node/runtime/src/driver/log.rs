//! The log on disk, and the checks that it has lost nothing.

pub(crate) mod entry_cache;
pub(crate) mod rollbacks;
pub(crate) mod space;
pub(crate) mod writer;
