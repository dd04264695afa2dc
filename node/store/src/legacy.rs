//! Tells the courier steps of Holm 0.1.1 from later ones. That release has no checkpoints, request
//! ids or histories, and its log must replay with the effect that it had.

use crate::courier_state::Step;

/// Selects the rules by which a step is applied, and the format of the couriers' snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    /// Holm 0.1.1 may have applied the same log, so each step has the effect that it had there.
    Released,
    /// A step that Holm 0.1.1 cannot decode has been committed.
    Extended,
}

impl<V, Q, A> Step<V, Q, A> {
    /// Returns `Released` if Holm 0.1.1 can decode this command, and `Extended` otherwise.
    pub(crate) const fn format(&self) -> Format {
        match self {
            Self::RequestWithId { .. }
            | Self::Checkpoint { .. }
            | Self::TakeChecked { .. }
            | Self::ReplaceKey { .. } => Format::Extended,
            _ => Format::Released,
        }
    }
}
