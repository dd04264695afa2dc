//! Sorted copy-on-write maps for replicated state. Cloning any of these maps takes constant time,
//! so a snapshot can freeze the state without pausing the applier.
//!
//! | map | purpose |
//! |---|---|
//! | `Tree` | a B+ tree, on which the other maps are built |
//! | [`Map`](map::Map) | a public map whose keys can expire |
//! | [`Table`](table::Table) | a public map that can report the changes since a revision |
//! | `PackedMap` | byte strings packed into blocks, for the keys of the built-in store |
//! | `Expiring` | entries that expire by log time, for the retry cache and the system state |

pub mod expiring;
pub mod map;
mod number_index;
pub mod packed;
pub mod small_bytes;
pub mod table;
pub mod tree;
