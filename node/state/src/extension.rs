//! The levels of features of the built-in store, [`Extension`].

/// The groups of key-value store commands that not every build has, oldest first. The numbers are
/// sent to peers and stored in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extension {
    /// Only the variants of `Command`.
    #[default]
    None = 0,
    /// Changes of several keys.
    Changes = 1,
    /// The steps of couriers.
    Couriers = 2,
    /// Courier checkpoints, prefix deletion, TTL renewal, and snapshots that name their extension.
    Checkpoints = 3,
    /// The deletion of counters.
    CounterDeletion = 4,
}

impl Extension {
    /// The newest extension that this build supports.
    pub const NEWEST: Self = Self::CounterDeletion;
    /// The extension to which a store upgrades by itself. A newer one begins with its first use.
    pub const AUTOMATIC: Self = Self::Checkpoints;

    /// Returns the extension with this number, or `None` if it was introduced by a later version.
    pub fn from_number(number: u8) -> Option<Self> {
        let all =
            [Self::None, Self::Changes, Self::Couriers, Self::Checkpoints, Self::CounterDeletion];
        all.get(usize::from(number)).copied()
    }
}
