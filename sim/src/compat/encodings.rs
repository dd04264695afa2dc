//! Converts between the simulators' own types and the numbers in plans and schedule files.
//!
//! `Plan`, `Settings` and `Action` are released and exhaustive, so each later concept is stored as
//! a special value of an existing field. Only this module knows those values.

use crate::common::corruption::Corruption;
use crate::common::outage::Target;
use crate::common::schedule::{MEMBER_KEYS, Mode, Site};
use crate::core_sim::plan::{Fidelity, Latency, Variation};
use crate::node_sim::action::Action;
use crate::node_sim::plan::step::{Call, KINDS, StateFault, Step};
use crate::node_sim::plan::topologies::Shape;
use crate::node_sim::plan::wide_area::BUFFER_BYTES;
use crate::{core_sim, node_sim};

/// The island whose member is the witness.
const WITNESS_ISLAND: u64 = 100;

impl Site {
    /// Returns the site's island number in a plan.
    pub(crate) const fn island(self) -> u64 {
        match self {
            Self::Data(island) => island,
            Self::Witness => WITNESS_ISLAND,
        }
    }

    pub(crate) const fn of_island(island: u64) -> Self {
        if island == WITNESS_ISLAND { Self::Witness } else { Self::Data(island) }
    }
}

/// Defines the accessors of a setting that holds a position in a list of values. A larger number
/// selects the last value.
macro_rules! enumerated {
    ($field:ident: $type:ty, $get:ident, $set:ident, [$($value:ident),*]) => {
        #[cfg_attr(not(madsim), allow(dead_code, reason = "only a run reads some settings"))]
        pub(crate) fn $get(&self) -> $type {
            let values = [$(<$type>::$value),*];
            values[usize::try_from(self.$field).unwrap_or(usize::MAX).min(values.len() - 1)]
        }

        pub(crate) fn $set(&mut self, value: $type) {
            let position = [$(<$type>::$value),*].iter().position(|listed| *listed == value);
            self.$field = position.expect("the simulator supports the value") as u64;
        }
    };
}

/// The bit of the setting `seed` that marks a core schedule of format version 2.
const VERSION_2_FLAG: u64 = 1 << 63;

impl core_sim::plan::Settings {
    /// The format versions that can be replayed.
    pub(crate) const VERSIONS: &[u64] = &[2, core_sim::text::VERSION];

    enumerated!(beyond: Mode, mode, set_mode, [Within, BeyondDrift]);
    enumerated!(latency: Latency, distribution, set_distribution, [Uniform, LongTail, MostlyLow]);
    enumerated!(frozen_apart: Variation, variation, set_variation, [
        None, SnapshotBytes, Settings, Adaptive, WideArea
    ]);

    /// Returns whether disks, timers and the driver use all the freedom of their contracts. The
    /// released settings can't take a new field, so a `disk_low` of 1 marks such a run.
    pub(crate) const fn is_adversarial(&self) -> bool {
        self.disk_low == 1
    }

    pub(crate) const fn make_adversarial(&mut self) {
        self.disk_low = 1;
    }

    /// Returns the seed for the random values of the run.
    pub(crate) const fn run_seed(&self) -> u64 {
        self.seed & !VERSION_2_FLAG
    }

    /// Sets the seed of a new plan.
    pub(crate) const fn set_run_seed(&mut self, seed: u64) {
        self.seed = seed & !VERSION_2_FLAG;
    }

    /// Schedules of version 2 replay with the simulator's behaviour at that version.
    pub(crate) const fn fidelity(&self) -> Fidelity {
        if self.version() == 2 { Fidelity::Simplified } else { Fidelity::Full }
    }

    /// Returns the format version of the plan's schedule file.
    pub(crate) const fn version(&self) -> u64 {
        if self.seed & VERSION_2_FLAG == 0 { core_sim::text::VERSION } else { 2 }
    }

    /// Records the format version of the file that the settings were read from.
    pub(crate) const fn record_version(&mut self, version: u64) {
        if version == 2 {
            self.seed |= VERSION_2_FLAG;
        }
    }
}

impl node_sim::plan::Settings {
    enumerated!(beyond: Mode, mode, set_mode, [Within, BeyondDrift, BeyondDisks]);
    enumerated!(shape: Shape, topology_shape, set_topology_shape, [
        OneIsland, Hub, Chain, Bridge, OneWay, Ring, Any, TwoSites
    ]);
}

impl node_sim::plan::Plan {
    /// Returns whether the plan is a wide-area plan, which only its socket buffers reveal.
    pub(crate) fn is_wide_area(&self) -> bool {
        self.qualities.iter().any(|link| link.quality.window == BUFFER_BYTES)
    }

    /// Returns the scheduled steps, each with its time in microseconds.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (u64, Step)> {
        self.happenings.iter().map(|(time, action)| (*time, Step::decode(action)))
    }
}

impl node_sim::courier_plan::Settings {
    /// Returns whether a cluster's bundles have checkpoints, which those of version 0.1.1 lack.
    pub(crate) const fn has_checkpoints(&self, cluster: u64) -> bool {
        // `legacy` holds the number of the cluster that runs that version.
        self.legacy != cluster
    }
}

/// A fault with a duration of 1 or 2 microseconds is persistent.
impl Target {
    /// Returns the reserved duration, 1 or 2 µs, that marks a persistent fault with this target.
    pub(crate) const fn duration(self) -> u64 {
        self as u64 + 1
    }

    /// Returns the target if `micros` is a reserved duration, which marks a fault as persistent.
    pub(crate) fn of_duration(micros: u64) -> Option<Self> {
        [Self::Member, Self::Leader].into_iter().find(|target| target.duration() == micros)
    }
}

/// Decodes the special durations of both simulators' actions. `rot` with a duration of 0 corrupts
/// the newest log segment.
macro_rules! durations {
    ($($action:ty),*) => {$(
        #[cfg_attr(not(madsim), allow(dead_code, reason = "only a run decodes actions"))]
        impl $action {
            /// Returns the target if this fault persists until the cluster has made progress.
            /// Faults that destroy data never persist, whatever their duration.
            pub(crate) fn persistence(&self) -> Option<Target> {
                let is_timed = ["rot", "misdirect", "wipe", "lie"].contains(&self.keyword());
                Target::of_duration(self.duration().filter(|_| self.is_fault() && !is_timed)?)
            }

            /// Exchanges the numbers of member 1 and `leader`. A plan can't know the leader in
            /// advance, so a fault that targets the leader names member 1.
            pub(crate) fn aimed_at(&self, leader: u64) -> Self {
                MEMBER_KEYS.iter().fold(self.clone(), |action, key| match self.field(key) {
                    Some(1) => action.with(key, leader),
                    Some(member) if member == leader => action.with(key, 1),
                    _ => action,
                })
            }

            pub(crate) fn from_fields(keyword: &str, value: &dyn Fn(&str) -> u64) -> Self {
                let action = Self::build(keyword, |key| Ok::<_, ()>(value(key)));
                action.and_then(Result::ok).expect("the keyword is known")
            }

            /// Returns the fault that corrupts the newest log segment: `Rot` with a duration of 0.
            pub(crate) const fn corrupt_newest_segment(member: u64) -> Self {
                Self::Rot { member, lasting: 0 }
            }

            pub(crate) const fn corruption(&self) -> Option<Corruption> {
                match self {
                    Self::Rot { lasting: 0, .. } => Some(Corruption::NewestSegment),
                    Self::Rot { .. } => Some(Corruption::BitFlip),
                    Self::Misdirect { .. } => Some(Corruption::MisdirectedWrite),
                    _ => None,
                }
            }
        }
    )*};
}

durations!(core_sim::action::Action, Action);

/// A call is stored as a `Put` whose key has the call's kind above these bits.
const KEY_BITS: u32 = Call::KEY_MAX.count_ones();

impl Step {
    /// Returns the step that `action` stands for. The released `Action` can't take new variants, so
    /// further kinds of steps are stored as special values of existing fields.
    pub(crate) fn decode(action: &Action) -> Self {
        // The high bits of a key hold a call's kind, counted from 1, or 0 for an ordinary `Put`.
        let kind = |key: u64| KINDS.get(usize::try_from(key >> KEY_BITS).ok()?.checked_sub(1)?);
        match *action {
            Action::Put { client, key, value, at } if let Some(&(kind, _)) = kind(key) => {
                Self::Call(Call { kind, client, key: key & Call::KEY_MAX, value, at })
            }
            Action::CutAmidStall { member, lasting: 0 } => Self::CrashPoint { member },
            Action::RestartLoop { member, times: 0, period }
                if let Some(fault) =
                    StateFault::ALL.into_iter().find(|fault| *fault as u64 == period) =>
            {
                Self::StateFault { fault, member }
            }
            _ => Self::Action(action.clone()),
        }
    }

    /// Returns the action that stores this step in a plan. The released `Action` can't take new
    /// variants, so further kinds of steps become special values of existing fields.
    pub(crate) fn encode(&self) -> Action {
        match *self {
            Self::Action(ref action) => action.clone(),
            Self::Call(Call { kind, client, key, value, at }) => {
                // Kinds count from 1, because high bits of 0 mean an ordinary `Put`.
                Action::Put { client, key: (kind as u64 + 1) << KEY_BITS | key, value, at }
            }
            Self::StateFault { fault, member } => {
                Action::RestartLoop { member, times: 0, period: fault as u64 }
            }
            Self::CrashPoint { member } => Action::CutAmidStall { member, lasting: 0 },
        }
    }
}
