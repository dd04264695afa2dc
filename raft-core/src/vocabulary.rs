//! The values that all other parts share: ids, entries, messages, settings and configurations.
//! Nothing here knows the state of a member, or imports from another part.

mod change;
mod config;
mod configuration;
mod effects;
mod message;
mod restored;
mod snapshot;
mod status;
mod types;

pub use change::*;
pub use config::*;
pub use configuration::*;
pub use effects::*;
pub use message::*;
pub use restored::*;
pub use snapshot::*;
pub use status::*;
pub use types::*;
