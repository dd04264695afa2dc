//! User sessions for web applications, stored by clients as tokens that are sealed with the
//! cluster's keys ([`Sessions`]), and one-time tickets ([`Tickets`]).

mod cookie;
mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzz;
mod key_cache;
mod keys;
mod open;
mod options;
mod seal;
mod setup;
mod token;

pub use crate::handle::writes::tickets::{MistypedTicket, Ticket, TicketError, Tickets};
pub use error::{Refused, SealError, SessionError};
pub use keys::{KeyInfo, KeyState, Keys};
pub use open::{Opened, Opener};
pub use options::SessionOptions;
pub use seal::{Sealer, SessionShared, Sessions, TokenOrigin};
pub use token::SubjectStamp;

#[cfg(test)]
mod tests;
