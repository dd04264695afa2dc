//! What a member's build supports, and the rules that decide whether the cluster may use a feature.

use holm_raft_core::bug;
use holm_state::extension::Extension;
use serde::{Deserialize, Serialize};

/// A feature that not every build has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Capability {
    /// A group of commands of the built-in store.
    Extension(Extension),
    /// A version of the application's state.
    Version(u32),
    /// Like `Version`, without waiting for `Node::raise_version`.
    AutomaticVersion(u32),
    /// Several commands in one log entry.
    Batches,
    /// A configuration with a witness.
    Witness,
    /// Several forwarded proposals in one message.
    MessageBatches,
    MaintenanceCalls,
    EncryptedTickets,
    /// As the witness, the member forwards introductions.
    ForwardsIntroductions,
    /// The system command `EvictLargeReplies`.
    ReplyEviction,
    /// The member sends its database to a member that has lost its own.
    FetchCalls,
    /// As the leader, the member withholds the log from an outdated learner.
    RefusesLearners,
    /// The member does the same for an outdated voter.
    RefusesVoters,
    /// The member decodes the causes of errors in the response to a status call.
    ErrorCauses,
    /// The system command `SetInitialVersion`, which the member proposes as a first leader.
    InitialVersion,
    /// The member recognizes a retry whatever the order of its hash maps.
    UnorderedFingerprints,
    /// The member forms a cluster from a staged backup.
    StagedRestores,
    /// The member opens a session token that names its state version.
    VersionedTokens,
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

impl Capabilities {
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

    /// Returns whether a member lacked `capability` at its latest confirmation.
    pub(crate) fn is_known_to_lack(&self, capability: Capability) -> bool {
        self.members.iter().any(|member| {
            let is_known = member.presence == Presence::Confirmed
                || member.capabilities != Capabilities::default();
            is_known && !member.capabilities.includes(capability)
        })
    }

    /// Returns the capabilities to assume of `member`. An absent member may return with an older
    /// build, so it gets credit only if the others can refuse it and continue without it.
    fn assume(&self, member: &MemberSupport, needed: Capability) -> Capabilities {
        let all_voters_have = |capability: Capability| {
            let mut voters = self.members.iter().filter(|other| !other.is_learner);
            voters.all(|voter| voter.node == member.node || voter.capabilities.includes(capability))
        };

        bug!(AbsentVoterAlwaysTrusted => if !member.is_learner { return member.capabilities });
        match (member.presence, needed) {
            (Presence::Confirmed, _) => member.capabilities,
            // Without a quorum, the others can't continue without the absent member.
            _ if !self.has_quorum => Capabilities::default(),
            // A voter's last confirmation counts if any leader would refuse it after a downgrade.
            _ if !member.is_learner && all_voters_have(Capability::RefusesVoters) => {
                member.capabilities
            }
            _ if !member.is_learner => Capabilities::default(),
            // A learner stops by itself at a version that it lacks.
            (_, Capability::Version(_) | Capability::AutomaticVersion(_)) => {
                Capability::AutomaticVersion(u32::MAX).into()
            }
            // Assuming no more than `needed` keeps the state readable by the most builds.
            (Presence::Offline, _) if all_voters_have(Capability::RefusesLearners) => needed.into(),
            _ => Capabilities::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Presence::{Confirmed, Offline, Pending};
    use super::*;

    #[test]
    fn absent_member_counts_only_if_it_can_be_refused() {
        let [none, couriers, batches] = [0, 2, 3].map(Capabilities::from_extension);
        let (current, voter, learner) = (Capabilities::CURRENT, false, true);
        // The columns are member 1, member 2, the quorum, and the extension to use.
        for (first, second, has_quorum, expected) in [
            (current, (voter, Offline, current), true, Ok(4)),
            (current, (voter, Pending, couriers), true, Ok(2)),
            (current, (voter, Offline, none), true, Err(2)),
            (current, (voter, Offline, current), false, Err(2)),
            (batches, (voter, Offline, current), true, Err(2)),
            (batches, (learner, Offline, none), true, Ok(1)),
            (current, (learner, Offline, current), true, Ok(1)),
            (current, (learner, Pending, current), true, Err(2)),
            (current, (learner, Confirmed, none), true, Err(2)),
            (couriers, (learner, Offline, current), true, Err(2)),
        ] {
            let member = |(node, (is_learner, presence, capabilities))| MemberSupport {
                node,
                is_learner,
                presence,
                capabilities,
            };
            let members = [(1, (voter, Confirmed, first)), (2, second)].map(member).into();
            let survey = Survey { in_use: none, members, has_quorum };
            let result = survey.permits(Capability::Extension(Extension::Changes));
            assert_eq!(result.map(|it| it.extension).map_err(|it| it.node), expected, "{second:?}");
            assert_eq!(survey.unanimous(), none);
        }
    }

    #[test]
    fn absent_voter_must_be_able_to_refuse_absent_learner() {
        let [none, couriers] = [0, 2].map(Capabilities::from_extension);
        let members =
            [(1, Confirmed, Capabilities::CURRENT), (2, Offline, couriers), (3, Offline, none)];
        let member = |(node, presence, capabilities)| MemberSupport {
            node,
            is_learner: node == 3,
            presence,
            capabilities,
        };
        let survey = Survey { in_use: none, members: members.map(member).into(), has_quorum: true };
        assert_eq!(survey.permits(Capability::Extension(Extension::Changes)).unwrap_err().node, 3);
    }
}
