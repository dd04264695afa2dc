//! How one member reaches another, [`Route`].

use crate::cluster::members::Member;
use crate::health::status::MemberStatus;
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

/// The texts in the field `reached`, which members and clients exchange.
const ROUTES: [(Route, &str); 5] = [
    (Route::Local, "self"),
    (Route::Outbound, "direct"),
    (Route::Inbound, "inbound"),
    (Route::None, "not connected"),
    (Route::OtherIncarnation, "in another incarnation"),
];

impl Route {
    fn decode(text: &str) -> Self {
        let named = ROUTES.iter().find(|(_, name)| *name == text).map(|(route, _)| *route);
        let relayed = || text.strip_prefix("via ")?.parse().ok().map(Self::Via);
        named.or_else(relayed).unwrap_or(Self::Unknown)
    }

    pub(crate) fn encode(self) -> String {
        if let Self::Via(next) = self {
            return format!("via {next}");
        }
        ROUTES.iter().find(|(route, _)| *route == self).map_or("unknown", |(_, name)| name).into()
    }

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

impl MemberStatus {
    #[doc(hidden)]
    pub fn route(&self) -> Route {
        Route::decode(&self.reached)
    }
}

impl Member {
    pub(crate) fn route(&self) -> Route {
        Route::decode(&self.reached)
    }
}
