//! The [`Plan`] of a courier run, which has two clusters.
//!
//! Faults of machines start at their times. One operator performs all other actions in order, each
//! at its time or after the previous one has finished. An inexact plan skips an action whose
//! precondition does not hold, so it stays valid when lines are removed.

mod generate;
pub(crate) mod text;

use crate::common::schedule::actions::{AnyAction, actions};
use crate::common::schedule::settings::{AnySettings, settings};
use crate::common::schedule::shrink::Schedule;
use crate::common::schedule::step;
use crate::common::schedule::value::{FieldType, OptionalWord, words};
use crate::common::schedule::{Class, summarize};

pub(crate) type Step = step::Step<Action>;

/// One of the two clusters of a run. The discriminant is its island in traces.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cluster {
    Harbour = 1,
    Plant = 2,
}

impl Cluster {
    pub(crate) const BOTH: [Self; 2] = [Self::Harbour, Self::Plant];
}

words!(Cluster {
    "harbour" => Cluster::Harbour,
    "plant" => Cluster::Plant,
});

impl OptionalWord for Cluster {
    const WORDS_WITH_NONE: &[&str] = &["none", "harbour", "plant"];
}

actions! {
    /// Cuts the link between two members of a cluster.
    Link "partition" Partition { cluster: Cluster, a, b, lasting }
    /// Cuts all links of a member.
    Link "isolate" Isolate { cluster: Cluster, member, lasting }
    /// Suspends a member's process.
    Process "pause" Pause { cluster: Cluster, member, lasting }
    /// Kills a member's process.
    Process "kill" Kill { cluster: Cluster, member, lasting }
    /// Cuts the power of a member's machine.
    Process "power-cut" PowerCut { cluster: Cluster, member, lasting }
    /// Moves a member's clock ahead, by at most 5 s.
    Clock "clock-jump" ClockJump { cluster: Cluster, member, millis as "by" in Millis }

    /// Writes or deletes up to three keys. Here and below, `seed` determines the details.
    Client "write" Write { cluster: Cluster, seed }
    /// Deletes a prefix, and writes keys that keep their TTL, in one transaction.
    Client "transact" Transact { cluster: Cluster, seed }
    /// Renews the TTL of a key.
    Client "renew" Renew { cluster: Cluster, seed }
    /// Queues a request for the other cluster.
    Client "request" Request { cluster: Cluster, seed }

    /// Exports an incremental or a full bundle under a number that no other export uses.
    Operator "export" Export { cluster: Cluster, bundle, full: bool, seed }
    /// Imports a bundle into the other cluster, with the flags `--reset` and `--force` as far as
    /// they are safe for a bundle of an abandoned history. The cluster loses power before the given
    /// chunk, counted from 1.
    Operator "import" Import {
        bundle, reset: bool, force: bool, cut_at: Option<u64> as "power_cut_at_chunk" in Plain
    }
    /// Imports a truncated, forged, incomplete or altered copy of a bundle.
    Link "corrupt" Corrupt { bundle, seed }
    /// Loses a bundle.
    Link "lose" Lose { bundle }
    /// Gives a cluster a new key, unless the other cluster lacks checkpoints.
    Operator "replace-key" ReplaceKey { cluster: Cluster }
    /// Removes a cluster's courier and adds it again.
    Operator "re-add" ReAdd { cluster: Cluster }
    /// Takes a backup.
    Operator "back-up" BackUp { cluster: Cluster }
    /// Restores the latest backup.
    Operator "restore" Restore { cluster: Cluster }
    /// Recovers a cluster of several members from one of them.
    Operator "recover" Recover { cluster: Cluster, member }
    /// Copies the disks of all members, unless either cluster lacks checkpoints.
    Operator "copy-disks" CopyDisks { cluster: Cluster }
    /// Reverts all disks to the latest copy.
    Disk "roll-back" RollBack { cluster: Cluster }
    /// Lets the other cluster serve a request, reverts all disks to the latest copy, and reuses the
    /// request's number. The other cluster's next bundle then has a stale response.
    Disk "roll-back-request" RollBackRequest { cluster: Cluster, seed }
}

settings! {
    /// The seed of the networks, the disks and the members.
    seed: u64 = 0, Plain in 0..=u64::MAX;
    /// Whether each step happens as written or fails the run.
    exact: bool = false;
    /// The number of members of the harbour.
    harbour_members: u64 = 3, Plain in 1..=7;
    /// The number of members of the plant.
    plant_members: u64 = 3, Plain in 1..=7;
    /// The number of entries between two snapshots.
    snapshot_entries: u64 = 20, Plain in 1..=1_000_000;
    /// Whether the couriers carry no requests and no acknowledgements.
    one_way: bool = false;
    /// The cluster whose bundles have no checkpoints, like those of an older version.
    without_checkpoints: Option<Cluster> = None;
    /// Whether bundles carry random times. Ignored unless both clusters have checkpoints.
    wrong_clocks: bool = false;
}

/// A complete description of a courier run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    /// The settings.
    pub(crate) settings: Settings,
    /// The actions in time order, each with its time in microseconds after the couriers are set up.
    pub(crate) actions: Vec<(u64, Step)>,
}

impl Settings {
    /// Returns whether both clusters use checkpoints, which a rollback requires.
    pub(crate) const fn can_roll_back(&self) -> bool {
        self.without_checkpoints.is_none()
    }

    pub(crate) fn has_checkpoints(&self, cluster: Cluster) -> bool {
        self.without_checkpoints != Some(cluster)
    }

    /// Returns the number of members of a cluster.
    pub(crate) const fn members(&self, cluster: Cluster) -> u64 {
        match cluster {
            Cluster::Harbour => self.harbour_members,
            Cluster::Plant => self.plant_members,
        }
    }
}

impl Plan {
    /// Summarizes the plan in one line.
    pub(crate) fn summary(&self) -> String {
        // Each cluster has one client.
        let classify = |(_, Step { action, .. }): &(u64, Step)| {
            let client = action.cluster().filter(|_| action.class() == Class::Client);
            (action.class(), client.map(|cluster| cluster as u64))
        };
        let members = self.settings.harbour_members + self.settings.plant_members;
        summarize(members, &self.actions.iter().map(classify).collect::<Vec<_>>())
    }
}

impl Action {
    /// Returns the cluster that the action names. Deliveries name only a bundle.
    pub(crate) fn cluster(&self) -> Option<Cluster> {
        self.get("cluster").map(Cluster::from_value)
    }

    /// Returns whether the cluster continues from an earlier state, or under a new origin.
    const fn starts_history(&self) -> bool {
        matches!(self, Self::ReAdd { .. } | Self::Restore { .. } | Self::Recover { .. })
            || matches!(self, Self::RollBack { .. } | Self::RollBackRequest { .. })
    }
}

impl Schedule for Plan {
    type Happening = Step;
    const CALM: &'static [&'static str] = &["one_way", "without_checkpoints", "wrong_clocks"];

    fn happenings(&mut self) -> &mut Vec<(u64, Step)> {
        &mut self.actions
    }

    fn value(&mut self, key: &str) -> Option<&mut u64> {
        (key == "seed").then_some(&mut self.settings.seed)
    }

    fn disable(&mut self, key: &str) {
        self.settings.disable(key);
    }

    /// Returns the number of members of the larger cluster.
    fn members(&self) -> u64 {
        self.settings.harbour_members.max(self.settings.plant_members)
    }

    fn without_members_above(&self, members: u64) -> Option<Self> {
        let mut plan = self.clone();
        plan.settings.harbour_members = plan.settings.harbour_members.min(members);
        plan.settings.plant_members = plan.settings.plant_members.min(members);
        plan.actions.retain(|(_, step)| !step.action.involves_member_above(members));
        (members > 0).then_some(plan)
    }

    fn lasting(step: &Step) -> Option<u64> {
        step.action.duration()
    }

    fn shortened(step: &Step, duration: u64) -> Step {
        Step { action: step.action.with("lasting", duration), ..*step }
    }
}
