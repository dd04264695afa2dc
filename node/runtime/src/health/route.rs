//! How one member reaches another, [`Route`].

use holm_transport::Reachability;

/// The route from a member to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// The peer is the member itself.
    Local,
    /// A link that the member has dialled.
    Outbound,
    /// A link that the peer has dialled.
    Inbound,
    /// Relays, the first of which has this id.
    Via(u64),
    /// The peer is unreachable.
    None,
    /// The connected process is another incarnation than the member in the configuration.
    OtherIncarnation,
    /// A route that only a newer version knows.
    Unknown,
}

impl Route {
    /// Whether a process with the peer's id is reachable.
    pub fn is_connected(self) -> bool {
        self != Self::None
    }

    /// Whether the route is a single link.
    pub const fn is_direct(self) -> bool {
        matches!(self, Self::Outbound | Self::Inbound)
    }
}

impl From<Reachability> for Route {
    fn from(reachability: Reachability) -> Self {
        match reachability {
            Reachability::Direct => Self::Outbound,
            Reachability::Inbound => Self::Inbound,
            Reachability::Via(next) => Self::Via(next.0),
            Reachability::Not => Self::None,
        }
    }
}
