//! What a member's build supports, and the rules that decide whether the cluster may use a feature.

use holm_raft_core::bug;
use holm_state::extension::Extension;
use serde::{Deserialize, Serialize};

/// The lowest protocol level of a peer, which is that of 0.1.5 and 0.1.6.
const OLDEST_PROTOCOL: u8 = 4;
/// The protocol level of 0.2.0, which replicates the revocation of access tokens.
pub(crate) const TOKEN_REVOCATION: Capability = Capability::Protocol(5);
/// The same level, which also keeps undelivered events, and ends the retries of a ticket.
pub(crate) const LEVEL_5: Capability = Capability::Protocol(5);
/// The same level, which also has stamps, and session tokens with a digest of their type.
pub(crate) const STAMPS: Capability = Capability::Protocol(5);

/// The same level, which also reads the notes of entries.
pub(crate) const NOTES: Capability = Capability::Protocol(5);

/// A feature that not every build has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capability {
    /// A level of Holm's own messages and log entries.
    Protocol(u8),
    /// A version of the application's state.
    Version(u32),
    /// Like `Version`, without waiting for `Node::raise_version`.
    AutomaticVersion(u32),
}

/// A set of capabilities. Each field is a level that includes all lower ones. The fields are sent
/// and stored in this order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Capabilities {
    /// The level of the runtime's own features.
    pub(crate) protocol: u8,
    /// The number of the newest [`Extension`].
    pub(crate) extension: u8,
    pub(crate) version: u32,
    pub(crate) automatic_version: u32,
}

/// A voter's id and incarnation, its capabilities, and their age in milliseconds, if known.
pub(crate) type AgedConfirmation = ((u64, u64), Capabilities, Option<u64>);

impl From<Capability> for Capabilities {
    /// Returns the capabilities of every build that has `capability`.
    fn from(capability: Capability) -> Self {
        match capability {
            Capability::Protocol(protocol) => Self { protocol, ..Self::default() },
            Capability::Version(version) => Self { version, ..Self::default() },
            Capability::AutomaticVersion(version) => {
                Self { version, automatic_version: version, ..Self::default() }
            }
        }
    }
}

impl Capabilities {
    /// The capabilities of this build, apart from the application's versions.
    pub(crate) const CURRENT: Self =
        Self { protocol: 5, extension: Extension::NEWEST as u8, version: 0, automatic_version: 0 };

    /// Whether this is a release of Holm that can't share a cluster with this one.
    pub(crate) fn is_too_old(self) -> bool {
        bug!(PeersAssumedCurrent => return false);
        !self.includes(Capability::Protocol(OLDEST_PROTOCOL))
    }

    pub(crate) fn includes(self, other: impl Into<Self>) -> bool {
        self.union(other) == self
    }

    pub(crate) fn union(self, other: impl Into<Self>) -> Self {
        self.combine(other.into(), u8::max, u32::max)
    }

    pub(crate) fn intersection(self, other: Self) -> Self {
        self.combine(other, u8::min, u32::min)
    }

    /// Combines two sets field by field, with one function for levels and one for versions.
    fn combine(self, other: Self, level: fn(u8, u8) -> u8, version: fn(u32, u32) -> u32) -> Self {
        Self {
            protocol: level(self.protocol, other.protocol),
            extension: level(self.extension, other.extension),
            version: version(self.version, other.version),
            automatic_version: version(self.automatic_version, other.automatic_version),
        }
    }
}

/// What one member knows about the capabilities of all data members.
pub(crate) struct Survey {
    /// The capabilities that the cluster already requires of every member.
    pub(crate) in_use: Capabilities,
    /// Includes this member.
    pub(crate) members: Vec<MemberSupport>,
    /// Whether the confirmed voters and the witness form a quorum.
    pub(crate) has_quorum: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MemberSupport {
    pub(crate) node: u64,
    /// A joining member may become a voter at any time, and therefore counts as one.
    pub(crate) is_learner: bool,
    pub(crate) presence: Presence,
    /// The member's latest confirmation, which is empty if there was none.
    pub(crate) capabilities: Capabilities,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Presence {
    /// The member has confirmed its capabilities on its current connection.
    Confirmed,
    /// Live links lead to the member, but it has not responded yet.
    Pending,
    Offline,
}

impl Survey {
    /// Returns the capabilities that are in use, or that every member currently confirms. An
    /// upgrade that no caller needs goes no further, so it never locks out an absent member.
    pub(crate) fn unanimous(&self) -> Capabilities {
        let confirmed = |member: &MemberSupport| match member.presence {
            Presence::Confirmed => member.capabilities,
            Presence::Pending | Presence::Offline => Capabilities::default(),
        };
        let common = self.members.iter().map(confirmed).reduce(Capabilities::intersection);
        self.in_use.union(common.unwrap_or_default())
    }

    /// Returns the capabilities that a request for `needed` may use, or else a member that prevents
    /// the request, preferably one that is certain to lack the capability.
    pub(crate) fn permits(&self, needed: Capability) -> Result<Capabilities, MemberSupport> {
        let assumed = |member: &MemberSupport| self.in_use.union(self.assume(member, needed));
        let lacking = self.members.iter().filter(|member| !assumed(member).includes(needed));
        if let Some(member) = lacking.min_by_key(|member| (member.presence, member.is_learner)) {
            return Err(*member);
        }

        Ok(self.members.iter().map(assumed).reduce(Capabilities::intersection).unwrap_or_default())
    }

    /// Returns the capabilities to assume of `member`. An absent member may return with an older
    /// build, so it gets credit only if the others can refuse it and continue without it.
    fn assume(&self, member: &MemberSupport, needed: Capability) -> Capabilities {
        bug!(AbsentVoterAlwaysTrusted => if member.presence != Presence::Confirmed {
            return member.capabilities.union(needed);
        });
        bug!(PresentMemberAlwaysTrusted => if member.presence == Presence::Confirmed {
            return member.capabilities.union(needed);
        });
        match (member.presence, needed) {
            (Presence::Confirmed, _) => member.capabilities,
            // Without a quorum, the others can't continue without the absent member.
            _ if !self.has_quorum => Capabilities::default(),
            // A voter's last confirmation counts, because any leader refuses it after a downgrade.
            _ if !member.is_learner => member.capabilities,
            // A learner stops by itself at a version that it lacks.
            (_, Capability::Version(_) | Capability::AutomaticVersion(_)) => {
                Capability::AutomaticVersion(u32::MAX).into()
            }
            // Assuming no more than `needed` keeps the state readable by the most builds.
            (Presence::Offline, _) => needed.into(),
            (Presence::Pending, _) => Capabilities::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Confirmed, Offline, Pending};
    use super::*;

    #[test]
    fn absent_member_counts_only_if_it_can_be_refused() {
        let (voter, learner) = (false, true);
        let (protocol, version) = (Capability::Protocol(5), Capability::Version(5));
        // The columns are member 2 with the level that it last confirmed, the quorum, what is
        // needed, and whether that is permitted.
        for (second, has_quorum, needed, is_permitted) in [
            ((voter, Offline, 5), true, version, true),
            ((voter, Pending, 5), true, protocol, true),
            ((voter, Offline, 4), true, version, false),
            ((voter, Offline, 5), false, version, false),
            ((learner, Offline, 0), true, protocol, true),
            ((learner, Pending, 5), true, protocol, false),
            ((learner, Pending, 0), true, version, true),
            ((learner, Confirmed, 4), true, version, false),
        ] {
            let member = |(node, (is_learner, presence, level))| {
                let capabilities = Capabilities::from(Capability::Protocol(level))
                    .union(Capability::Version(u32::from(level)));
                MemberSupport { node, is_learner, presence, capabilities }
            };
            let members = [(1, (voter, Confirmed, 5)), (2, second)].map(member).into();
            let survey = Survey { in_use: Capabilities::default(), members, has_quorum };

            let objector = survey.permits(needed).err().map(|member| member.node);
            assert_eq!(objector, (!is_permitted).then_some(2), "{second:?}");
            assert!(!survey.unanimous().includes(needed));
        }
    }
}
