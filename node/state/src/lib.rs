//! The building blocks of replicated state: the `StateMachine` trait, encoding, hashing and
//! copy-on-write collections. Nothing here is asynchronous.
//!
//! This crate is internal. Depend on `holm`, which re-exports the public API.
#![forbid(unsafe_code)]

pub mod codec;
pub mod collections;
pub mod compression;
pub mod context;
pub mod digest;
pub mod durable;
pub mod error;
pub mod expiry;
pub mod extension;
pub mod hash;
pub mod machine;
pub mod mutation;
pub mod outbox;
pub mod query;
pub mod stamp;
pub mod time;
pub mod types;
pub mod usage;
pub mod version;

pub use collections::map::Map;
pub use collections::table::{Table, TableEntry};
pub use durable::{Durable, DurableStateMachine};
pub use hash::StateHasher;
pub use machine::{Position, StateMachine, StateResult};
pub use outbox::Outbox;
pub use query::Queryable;
pub use version::Since;
