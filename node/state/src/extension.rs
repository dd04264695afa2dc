//! The levels of features of the built-in store, [`Extension`].

/// The groups of key-value store commands that were added after version 0.1.0, oldest first. When a
/// member sends its status to a peer, it appends one byte with the newest extension that it
/// supports. Version 0.1.0 neither sends nor reads that byte.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extension {
    /// Only the variants of `Command`.
    #[default]
    None = 0,
    /// Changes of several keys.
    Changes = 1,
    /// The newest extension of version 0.1.1.
    Couriers = 2,
    /// Courier checkpoints, and snapshots that older versions refuse to load.
    Checkpoints = 3,
}

impl Extension {
    /// The newest extension that this build supports.
    pub const NEWEST: Self = Self::Checkpoints;

    /// Returns the extension with this number, or `None` if it was introduced by a later version.
    pub fn from_number(number: u8) -> Option<Self> {
        let all = [Self::None, Self::Changes, Self::Couriers, Self::Checkpoints];
        all.get(usize::from(number)).copied()
    }
}
