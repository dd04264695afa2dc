//! Converts between internal types and the fields of released types: a [`Route`] is the text in
//! `reached`, and a [`MemberKind`] is the number in `weight`.

use crate::cluster::member_info::MemberKind;
use crate::cluster::members::Member;
use crate::health::route::Route;
use crate::health::status::MemberStatus;
use holm_topology::WITNESS_WEIGHT;

impl MemberKind {
    pub(crate) const fn decode(weight: u16) -> Self {
        if weight == WITNESS_WEIGHT { Self::Witness } else { Self::Data { weight } }
    }

    pub(crate) const fn encode(self) -> u16 {
        match self {
            Self::Data { weight } => weight,
            Self::Witness => WITNESS_WEIGHT,
        }
    }
}

impl serde::Serialize for MemberKind {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u16(self.encode())
    }
}

impl<'de> serde::Deserialize<'de> for MemberKind {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        u16::deserialize(deserializer).map(Self::decode)
    }
}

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
