//! Compiles the Rust blocks of the guides as doctests, unless another module includes the page.

#[doc = include_str!("../docs/guide/data.md")]
struct Data;

#[doc = include_str!("../docs/guide/databases.md")]
struct Databases;

#[doc = include_str!("../docs/guide/embedding.md")]
struct Embedding;

#[doc = include_str!("../docs/guide/rendezvous.md")]
struct Rendezvous;

#[doc = include_str!("../docs/guide/sessions.md")]
struct Sessions;

#[doc = include_str!("../docs/guide/upgrades.md")]
struct Upgrades;
