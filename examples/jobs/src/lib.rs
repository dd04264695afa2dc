//! A replicated job queue. Workers lease jobs, and every job ends with exactly one [`Event`].
//!
//! ```text
//!  Enqueue          Take            Finish
//! ────────▶ ready ────────▶ leased ────────▶ Event::Finished
//!             ▲               │
//!             │               │ the lease expires
//!          delayed ◀──────────┴────────────▶ Event::Abandoned, after the last attempt
//! ```

mod messages;
mod queue;

pub use messages::{Command, Counts, Event, Job, Query, Reply};
pub use queue::{ATTEMPTS_MAX, Queue, TEXT_BYTES_MAX};
