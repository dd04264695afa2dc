//! The focus of a plan. A [`Focus`] makes certain kinds of faults frequent together, and adds
//! scenarios: short sequences of faults whose order matters.

use crate::common::random::Random;
use crate::common::schedule::Mode;
use crate::common::schedule::actions::{AnyAction, Kind};
use crate::common::schedule::value::{FieldType, Value};
use crate::common::units::{MILLISECOND, SECOND};
use crate::core_sim::schedule::{Action, Class, Recipient, Settings, Variation};

type Actions = Vec<(u64, Action)>;

/// The first client id for bursts of concurrent writes. It is above the ids of the regular clients.
const BURST_CLIENT_FIRST: u64 = 40;
/// The time that a scenario allows for its initial leadership transfer.
const TRANSFER_TIME: u64 = 200 * MILLISECOND;
/// The loss rate of a link that drops every message, in millionths.
const TOTAL_LOSS: u64 = 1_000_000;

/// A combination of faults that independent random sampling would rarely produce.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Focus {
    /// No focus.
    None,
    /// Power cuts during disk operations, to crash the log in the middle of its rare steps.
    Crashes,
    /// Power cuts when a segment is created, spaced so that the log recycles files in between.
    Recycling,
    /// Heavy writes, then a kill or a power cut, followed soon by a power cut that loses the page
    /// cache.
    PageCache,
    /// Leader changes, and power cuts while a member writes a term and entries in one batch.
    Terms,
    /// Members that fall behind, and leader changes during snapshot transfers.
    Snapshots,
    /// Partitions with a leader and clients on each side, so that logs diverge and are truncated
    /// when the partition heals.
    Partitions,
    /// Partitions during membership changes.
    Membership,
    /// Leaders that are isolated while they serve lease reads.
    Leases,
    /// Duplicate messages that arrive long after their sender or receiver has restarted.
    LateDuplicates,
    /// Disks that fill up.
    FullDisk,
    /// Few commands, so that snapshots cover whole logs.
    FewCommands,
    /// A leader and a follower that append many entries while they are partitioned from the
    /// majority, and then receive a snapshot.
    StaleMinority,
    /// Entries from one leader that arrive together with the entries of the next leader.
    LateEntries,
    /// Several faults on one member in quick succession.
    FaultSeries,
}

impl Focus {
    /// Samples the combination of faults on which a run focuses, and adjusts `settings` to it. Runs
    /// that exceed the clock drift bound get no focus.
    pub(super) fn sample(settings: &mut Settings, random: &mut Random) -> Self {
        if settings.mode == Mode::BeyondDrift {
            return Self::None;
        }

        // The width of each range is the weight of its focus.
        let focus = match random.below(26) {
            0..=2 => Self::Crashes,
            3 => Self::Recycling,
            4 => Self::Terms,
            5..=7 => Self::Snapshots,
            8..=10 => Self::Partitions,
            11 | 12 => Self::Membership,
            13 | 14 => Self::Leases,
            15 => Self::LateDuplicates,
            16 => Self::FullDisk,
            17 => Self::FewCommands,
            18 | 19 => Self::FaultSeries,
            20 | 21 => Self::PageCache,
            22 | 23 => Self::StaleMinority,
            24 => Self::LateEntries,
            _ => Self::None,
        };

        focus.adjust_settings(settings, random);
        focus
    }

    /// Adjusts `settings` so that the faults on which the run focuses are likely to hit their
    /// target. `batch_window` is the maximum time for which a member batches inputs. Times are in
    /// microseconds, and message fault rates in millionths.
    fn adjust_settings(self, settings: &mut Settings, random: &mut Random) {
        if matches!(
            self,
            Self::StaleMinority | Self::PageCache | Self::LateDuplicates | Self::LateEntries
        ) {
            // Use more keys, because many concurrent writes to one key make the linearizability
            // check slow.
            settings.keys = 8;
        }

        match self {
            Self::None | Self::FaultSeries => {}
            Self::Crashes => {
                settings.segment_bytes = 2_048;
                settings.snapshot_entries = random.pick(&[5, 20]);
                settings.batch_window = random.pick(&[0, 2_000, 20_000]);
                settings.padding = random.pick(&[61, 900]);
            }
            Self::Recycling => {
                settings.segment_bytes = 2_048;
                settings.padding = 900;
                settings.snapshot_entries = 5;
                settings.recent_entries = 0;
            }
            Self::Terms => {
                // A heartbeat announces a new term before any entry does. With a long batching
                // window, the member processes both together.
                settings.batch_window = random.pick(&[2_000, 20_000]);
                settings.reorders = random.pick(&[0, 300_000]);

                // A write can only be torn if it spans several sectors.
                settings.padding = 900;
                settings.append_entries_max = 64;
            }
            Self::Snapshots => {
                settings.snapshot_entries = random.pick(&[5, 20]);
                settings.snapshot_chunk_bytes = random.pick(&[40, 100]);
                settings.install_log_bytes_max = 400;
                // Members encode equal states to different snapshot bytes.
                settings.variation = Variation::SnapshotBytes;
            }
            Self::Partitions => {
                settings.members = random.between(4, 7);
                settings.voters = random.between(3, settings.members);
                settings.batch_window = random.pick(&[0, 2_000, 20_000]);
                settings.snapshot_entries = random.pick(&[5, 20, 1_000]);
                settings.snapshot_chunk_bytes = 4_096;
                settings.disk_high = random.pick(&[4_000, 20_000]);
            }
            Self::Membership => {
                settings.members = random.between(5, 7);
                settings.voters = random.between(3, 4);
            }
            Self::Leases => {
                settings.heartbeat_ticks = random.pick(&[3, 5]);
                settings.election_ticks = random.pick(&[10, 15]);
            }
            Self::LateDuplicates => {
                // Duplicate 60% of the messages, with a delay of up to 3 s.
                settings.duplicates = 600_000;
                settings.duplicate_delay = 3 * SECOND;
                settings.loss = 50_000;
            }
            Self::FullDisk => {
                settings.segment_bytes = 2_048;
                settings.padding = random.pick(&[200, 900]);
                settings.batch_window = random.pick(&[0, 2_000, 20_000]);
            }
            Self::LateEntries => {
                // Disable relaying, because a relay would bridge the partition.
                settings.relaying = false;
                settings.members = 5;
                settings.voters = 5;
                settings.append_entries_max = 64;
                settings.inflight_appends_max = 16;
                settings.batch_window = 2_000;
                settings.election_ticks = random.pick(&[10, 15]);
            }
            Self::FewCommands => settings.snapshot_entries = random.pick(&[1, 1, 2]),
            Self::StaleMinority | Self::PageCache => self.adjust_for_heavy_writes(settings, random),
        }
    }

    /// Adjusts `settings` for `StaleMinority` or `PageCache`, the two focuses that write many
    /// entries in a short time. Times are in microseconds.
    fn adjust_for_heavy_writes(self, settings: &mut Settings, random: &mut Random) {
        settings.append_entries_max = 64;
        settings.inflight_appends_max = 16;

        if self == Self::StaleMinority {
            settings.members = 5;
            settings.voters = 5;
            settings.election_ticks = random.pick(&[10, 15]);
            settings.snapshot_entries = random.pick(&[1, 2, 5]);
            settings.snapshot_chunk_bytes = 4_096;
            settings.install_log_bytes_max = 400;
            settings.disk_high = random.pick(&[4_000, 20_000]);
            // With batching, a burst of entries shares one log write.
            settings.batch_window = 2_000;
        } else {
            settings.segment_bytes = 2_048;
            settings.padding = 900;
            settings.batch_window = random.pick(&[0, 2_000]);
            settings.disk_high = random.pick(&[4_000, 20_000]);
            settings.snapshot_entries = random.pick(&[20, 200]);
        }
    }

    /// Returns whether this focus makes the action with the schedule keyword `word` frequent.
    pub(super) fn is_frequent(self, word: &str) -> bool {
        let frequent: &[&str] = match self {
            Self::None | Self::Recycling => &[],
            Self::Crashes => &["power-cut-in-io", "power-cut-at-file-change"],
            Self::Terms => &["power-cut-at-term", "isolate-leader"],
            Self::Snapshots => &["isolate", "isolate-leader", "transfer"],
            Self::Partitions => &[],
            Self::Membership => &["add-learner", "join", "add", "replace", "remove"],
            Self::Leases => &["isolate-leader", "transfer"],
            Self::LateDuplicates => &["kill"],
            Self::FullDisk => &["fill-disk", "isolate-leader"],
            Self::FewCommands
            | Self::FaultSeries
            | Self::PageCache
            | Self::StaleMinority
            | Self::LateEntries => &[],
        };
        frequent.contains(&word)
    }

    /// Returns whether this focus partitions the members into groups.
    pub(super) fn has_partitions(self) -> bool {
        matches!(
            self,
            Self::Partitions
                | Self::Membership
                | Self::Leases
                | Self::LateDuplicates
                | Self::FullDisk
        )
    }

    /// Returns whether the run gets a full mesh of links and no random faults, so that nothing
    /// disturbs the scripted fault sequences of this focus. `LateEntries` always needs an
    /// undisturbed run. Five other focuses hit their target more often in one, and get one for even
    /// seeds.
    pub(super) const fn is_undisturbed(self, settings: &Settings) -> bool {
        match self {
            Self::LateEntries => true,
            Self::Recycling
            | Self::Terms
            | Self::LateDuplicates
            | Self::FullDisk
            | Self::StaleMinority => settings.seed.is_multiple_of(2),
            _ => false,
        }
    }

    /// Generates the scenarios (scripted fault sequences) of this focus, one after another, from
    /// when the first leader is likely to be elected until the faults end. Each builder method
    /// appends one scenario and returns its duration. Times are in microseconds.
    pub(super) fn scenarios(self, settings: &Settings, random: &mut Random) -> Actions {
        let mut builder = ScenarioBuilder { settings, random, actions: Vec::new() };
        let mut time = builder.random.between(500 * MILLISECOND, 1_200 * MILLISECOND);

        while time < settings.faults_end {
            let member = builder.random.between(1, settings.members);
            let duration = match self {
                Self::PageCache if builder.random.one_in(3) => {
                    builder.cut_after_failed_sync(time, member)
                }
                Self::PageCache => builder.double_crash(time, member),
                Self::Recycling => builder.cut_after_rename(time, member),
                Self::Terms => builder.cut_in_term_batch(time, member),
                Self::FewCommands => builder.lead_after_snapshot(time, member),
                Self::LateDuplicates if builder.random.one_in(2) => {
                    builder.stale_responses(time, member)
                }
                Self::LateDuplicates if builder.random.one_in(2) => {
                    builder.duplicate_proposals(time, member)
                }
                Self::StaleMinority => builder.stale_minority(time, member),
                Self::FullDisk if builder.random.one_in(2) => builder.full_disk(time, member),
                Self::LateEntries => builder.double_truncation(time, member),
                Self::FaultSeries => builder.fault_series(time, member),
                _ if self.has_partitions() => builder.partition(time),
                _ => break,
            };

            let pause = builder.random.between(0, 600 * MILLISECOND);
            time += duration + pause;
        }
        builder.actions
    }
}

/// Builds scenarios: sequences of faults whose order matters. Each scenario method appends its
/// actions, starting at `time`, and returns its duration in microseconds.
struct ScenarioBuilder<'a> {
    settings: &'a Settings,
    random: &'a mut Random,
    actions: Actions,
}

impl ScenarioBuilder<'_> {
    /// Returns the minimum election timeout, in microseconds.
    const fn election_timeout(&self) -> u64 {
        self.settings.election_ticks * self.settings.tick
    }

    /// Returns a random duration in microseconds, between two bounds in milliseconds.
    const fn between_millis(&mut self, low: u64, high: u64) -> u64 {
        self.random.between(low * MILLISECOND, high * MILLISECOND)
    }

    /// Returns a random member other than `member`.
    const fn other_member(&mut self, member: u64) -> u64 {
        // Advance by 1 to `members - 1` places, in a ring that is numbered from 1.
        1 + (member + self.random.below(self.settings.members - 1)) % self.settings.members
    }

    /// Partitions the members into two groups, or isolates every member. Returns the scenario's
    /// duration in microseconds.
    ///
    /// The links are cut, drop messages silently, or drop them in one direction only. In about half
    /// of the cases, one member or its disk also stalls until after the partition heals, and the
    /// leader may then be isolated.
    fn partition(&mut self, time: u64) -> u64 {
        let duration = self.between_millis(100, 1_500);

        // Often make one group a pair, such as the leader and one follower, whose writes will be
        // discarded.
        // Groups are bit masks, in which bit `n - 1` stands for member `n`.
        let pair = 1 << self.random.below(self.settings.members)
            | 1 << self.random.below(self.settings.members);
        let all_members: u64 = (1 << self.settings.members) - 1;
        let proper_subset = self.random.between(1, all_members - 1);
        let group = if self.random.one_in(2) { pair } else { proper_subset };
        let is_in_group = |member: u64| !(group >> (member - 1)).is_multiple_of(2);

        // `kind` selects how the links fail. If `isolates_all`, the links between all members fail.
        let kind = self.random.below(4);
        let isolates_all = self.random.one_in(6);
        for a in 1..=self.settings.members {
            for b in (1..=self.settings.members).filter(|b| *b != a) {
                if !(isolates_all && a < b || is_in_group(a) && !is_in_group(b)) {
                    continue;
                }
                let fault = match kind {
                    0 => Action::HalfOpen { a, b, lasting: duration },
                    1 => {
                        Action::Lossy { from: a, to: b, millionths: TOTAL_LOSS, lasting: duration }
                    }
                    _ => Action::Partition { a, b, lasting: duration },
                };
                self.actions.push((time, fault));
            }
        }

        // Optionally pause one member of the group, or stall its disk, until after the partition.
        let member = (1..=self.settings.members)
            .find(|member| is_in_group(*member) && self.random.one_in(2));
        let Some(member) = member.filter(|_| self.random.one_in(2)) else { return duration };
        self.stall_beyond_partition(time, duration, member)
    }

    /// Pauses `member` or stalls its disk until after the partition that begins at `time` and lasts
    /// for `duration`. In half of the cases, isolates the leader soon after the partition heals.
    /// Returns the scenario's total duration. Times are in microseconds.
    fn stall_beyond_partition(&mut self, time: u64, duration: u64, member: u64) -> u64 {
        let stall_delay = self.between_millis(1, 200);
        let overrun = self.between_millis(1, 500);
        let lasting = (duration + overrun).saturating_sub(stall_delay).max(10 * MILLISECOND);
        let stall = if self.random.one_in(3) {
            Action::Pause { member, lasting }
        } else {
            Action::Stall { member, lasting }
        };
        self.actions.push((time + stall_delay, stall));

        if self.random.one_in(2) {
            let isolated_at = time + duration + self.between_millis(0, 300);
            let lasting = self.between_millis(50, 400);
            self.actions.push((isolated_at, Action::IsolateLeader { lasting }));
        }

        duration + overrun
    }

    /// Partitions `leader` and one follower from the majority until the majority has elected a new
    /// leader. The follower, or its disk, stalls while the follower appends the old leader's
    /// entries. Returns the scenario's duration in microseconds.
    fn stale_minority(&mut self, time: u64, leader: u64) -> u64 {
        const WRITES: u64 = 24;

        let member = self.other_member(leader);
        let election_timeout = self.election_timeout();
        let cut_at = time + TRANSFER_TIME;
        let duration = self.random.between(2 * election_timeout, 3 * election_timeout);

        self.actions.push((time, Action::Transfer { member: leader }));
        for a in [leader, member] {
            for b in (1..=self.settings.members).filter(|b| ![leader, member].contains(b)) {
                self.actions.push((cut_at, Action::Partition { a, b, lasting: duration }));
            }
        }

        let stalled_at = cut_at + self.random.between(MILLISECOND, election_timeout);
        self.write_burst(stalled_at + 1, leader, WRITES);

        // The stall outlasts the partition.
        let lasting = duration + self.random.between(MILLISECOND, 2 * election_timeout);
        let stall = if self.random.one_in(4) {
            Action::Pause { member, lasting }
        } else {
            Action::Stall { member, lasting }
        };
        self.actions.push((stalled_at, stall));

        TRANSFER_TIME + 2 * lasting
    }

    /// Keeps the disk of `member` full during many leader changes. The new terms use up the disk's
    /// reserved space, after which log truncations are blocked as well. Returns the scenario's
    /// duration in microseconds.
    fn full_disk(&mut self, time: u64, member: u64) -> u64 {
        let election_timeout = self.election_timeout();
        let duration = self.random.between(SECOND, 4 * SECOND);
        self.actions.push((time, Action::FillDisk { member, lasting: duration }));

        let mut transfer_at = time;
        while transfer_at < time + duration {
            let next = self.other_member(member);
            self.actions.push((transfer_at, Action::Transfer { member: next }));
            transfer_at += self.between_millis(20, 60);
        }

        // In the second half, isolated leaders leave entries that must be truncated.
        let mut cut_at = time + duration / 2;
        while cut_at < time + duration {
            let lasting = self.random.between(election_timeout, 2 * election_timeout);
            self.actions.push((cut_at, Action::IsolateLeader { lasting }));
            cut_at += lasting + self.random.between(0, 2 * election_timeout);
        }

        duration
    }

    /// Adds `count` clients that all write at the member `target` at the same time.
    fn write_burst(&mut self, time: u64, target: u64, count: u64) {
        let keys = self.settings.keys;
        for client in BURST_CLIENT_FIRST..BURST_CLIENT_FIRST + count {
            let write = Action::AddTo { client, key: client % keys, value: 1, at: target };
            self.actions.push((time, write));
        }
    }

    /// Makes `member` truncate its log twice in one write, the second time at a higher index.
    /// Returns the scenario's duration in microseconds.
    ///
    /// First, `member` becomes leader and appends entries that reach no follower. `member` is then
    /// paused while three other members lead in turn. The second of those leaders, `next`, can send
    /// its entry only to `member`. On resuming, `member` processes the conflicting entries of these
    /// leaders together.
    fn double_truncation(&mut self, time: u64, member: u64) -> u64 {
        const WRITES: u64 = 6;
        const PAUSE_DELAY: u64 = 10 * MILLISECOND;
        const SECOND_CUT_DELAY: u64 = 40 * MILLISECOND;
        const VOTER_STALL: u64 = 50 * MILLISECOND;

        let election_timeout = self.election_timeout();
        let next = self.other_member(member);
        let cut_at = time + TRANSFER_TIME;
        let duration = 7 * election_timeout;
        let second_transfer_at =
            cut_at + self.random.between(2 * election_timeout, 3 * election_timeout);

        self.actions.push((time, Action::Transfer { member }));
        self.write_burst(cut_at + 1, member, WRITES);
        self.actions.push((cut_at + PAUSE_DELAY, Action::Pause { member, lasting: duration }));
        self.actions.push((second_transfer_at, Action::Transfer { member: next }));

        for to in (1..=self.settings.members).filter(|other| *other != member) {
            self.actions.push((cut_at, Action::Cut { from: member, to, lasting: duration }));
            if to != next {
                // Stall the voters' disks, so that their votes are sent only after the link is cut.
                let stall = Action::Stall { member: to, lasting: VOTER_STALL };
                self.actions.push((second_transfer_at, stall));
                let cut = Action::Cut { from: next, to, lasting: 3 * election_timeout };
                self.actions.push((second_transfer_at + SECOND_CUT_DELAY, cut));
            }
        }

        TRANSFER_TIME + duration
    }

    /// Makes `leader` append proposals that a follower has forwarded, while the responses to that
    /// follower are lost. The leader then restarts, and receives duplicates of some of those
    /// proposals. Returns the scenario's duration in microseconds.
    fn duplicate_proposals(&mut self, time: u64, leader: u64) -> u64 {
        const WRITES: u64 = 8;
        const LOSS_TIME: u64 = 30 * MILLISECOND;

        self.actions.push((time, Action::Transfer { member: leader }));

        let to = self.other_member(leader);
        let proposed_at = time + TRANSFER_TIME;
        let loss = Action::Lossy { from: leader, to, millionths: TOTAL_LOSS, lasting: LOSS_TIME };
        self.actions.push((proposed_at, loss));
        self.write_burst(proposed_at + 1, to, WRITES);

        let restart = Action::Kill { member: leader, lasting: MILLISECOND };
        self.actions.push((proposed_at + LOSS_TIME, restart));

        TRANSFER_TIME + 2 * self.election_timeout()
    }

    /// Restarts `member` and then drops its new traffic, so that the member receives only delayed
    /// responses meant for its previous process. Returns the scenario's duration in microseconds.
    fn stale_responses(&mut self, time: u64, member: u64) -> u64 {
        let delay = self.between_millis(30, 120);
        let duration = self.between_millis(200, 450);

        self.actions.push((time, Action::Kill { member, lasting: MILLISECOND }));
        for b in (1..=self.settings.members).filter(|other| *other != member) {
            self.actions.push((time + delay, Action::HalfOpen { a: member, b, lasting: duration }));
        }
        delay + duration
    }

    /// Crashes `member` twice in quick succession, and returns the scenario's duration in
    /// microseconds. In one variant, the process is killed, the restarted process reads unsynced
    /// writes from the page cache, and a power cut then loses those writes. In the other variant,
    /// the power fails during writes and again during recovery.
    fn double_crash(&mut self, time: u64, member: u64) -> u64 {
        const WRITES: u64 = 8;
        const SCENARIO_TIME: u64 = 100 * MILLISECOND;

        let downtime = self.random.between(100, 5 * MILLISECOND);
        let uptime = self.random.between(50, 40 * MILLISECOND);

        if self.random.one_in(2) {
            let cut_at = time + downtime + uptime;
            self.actions.push((time, Action::Kill { member, lasting: downtime }));
            self.actions.push((cut_at, Action::PowerCut { member, lasting: downtime }));
        } else {
            // Each of the `cuts` power cuts comes within `operations` disk operations.
            let operations = self.random.pick(&[5, 20, 60]);
            let cuts = self.random.between(2, 3);

            // A burst of writes makes one batch span several segments.
            self.write_burst(time, member, WRITES);
            self.actions.push((time, Action::PowerCutInIo { member, operations, cuts }));
        }
        SCENARIO_TIME
    }

    /// Fails the sync of a batch that spans several segments, which stops `member`. The restarted
    /// process finds the batch in the page cache, and a power cut shows whether recovery has made
    /// it durable. Returns the scenario's duration in microseconds.
    fn cut_after_failed_sync(&mut self, time: u64, member: u64) -> u64 {
        const WRITES: u64 = 8;
        const PAUSE_TIME: u64 = 30 * MILLISECOND;
        const SCENARIO_TIME: u64 = 400 * MILLISECOND;

        // The pause collects the entries into one batch.
        let other = self.other_member(member);
        self.actions.push((time, Action::Pause { member, lasting: PAUSE_TIME }));
        self.write_burst(time, other, WRITES);

        // The member creates the segments' files first, and those syncs must succeed.
        let failed_at = time + PAUSE_TIME + self.random.between(1, 3 * MILLISECOND);
        self.actions.push((failed_at, Action::FailSync { member }));

        let cut = Action::PowerCut { member, lasting: MILLISECOND };
        self.actions.push((time + SCENARIO_TIME, cut));
        SCENARIO_TIME
    }

    /// Cuts the power of `member` after a file has been renamed to a log segment, but before the
    /// rename is synced. `soon` is the number of disk operations between the file change and the
    /// cut. Returns the scenario's duration, which is 0.
    fn cut_after_rename(&mut self, time: u64, member: u64) -> u64 {
        let soon = self.random.between(1, 2);
        self.actions.push((time, Action::PowerCutAtFileChange { member, soon, cuts: 1 }));
        0
    }

    /// Pauses a member during a leader change, so that the member writes the new term and the new
    /// entries in one batch, and cuts the power during that write. Does so ten times, and returns
    /// the total duration in microseconds.
    fn cut_in_term_batch(&mut self, time: u64, mut member: u64) -> u64 {
        const ROUNDS: u64 = 10;
        const PAUSE_TIME: u64 = 60 * MILLISECOND;
        const ROUND_TIME: u64 = 2 * PAUSE_TIME;

        for round in 0..ROUNDS {
            let time = time + round * ROUND_TIME;
            let next = self.other_member(member);
            self.actions.push((time, Action::Pause { member, lasting: PAUSE_TIME }));
            self.actions.push((time, Action::PowerCutAtTerm { member, cuts: 1 }));
            self.actions.push((time + MILLISECOND, Action::Transfer { member: next }));

            member = self.other_member(member);
        }
        ROUNDS * ROUND_TIME
    }

    /// Isolates `member` until it needs a snapshot, restarts the member after the snapshot is
    /// installed, and then transfers leadership to the member. Returns the scenario's duration in
    /// microseconds.
    fn lead_after_snapshot(&mut self, time: u64, member: u64) -> u64 {
        let duration = self.between_millis(300, 1_200);
        let killed_at = time + duration + self.between_millis(50, 300);
        let transfer_at = killed_at + self.between_millis(30, 300);

        self.actions.push((time, Action::Isolate { member, lasting: duration }));
        self.actions.push((killed_at, Action::Kill { member, lasting: 10 * MILLISECOND }));
        self.actions.push((transfer_at, Action::Transfer { member }));
        transfer_at - time
    }

    /// Applies two to six random faults and operator actions to `member` in quick succession.
    /// Returns the scenario's duration in microseconds.
    fn fault_series(&mut self, time: u64, member: u64) -> u64 {
        const GAPS_MICROS: [u64; 4] = [100, 3_000, 30_000, 200_000];

        let targets_one_member =
            |kind: &&Kind| kind.class != Class::Clock && kind.has_field("member");
        let words: Vec<&str> =
            Action::random_kinds().filter(targets_one_member).map(|kind| kind.keyword).collect();

        let mut delay = 0;
        for _ in 0..self.random.between(2, 6) {
            let word = self.random.pick(&words);
            let action = Action::build(word, |key| {
                Value::Number(match key {
                    "at" => return Recipient::Leader.value(),
                    "member" => member,
                    "lasting" => self.between_millis(1, 400),
                    "period" => self.between_millis(20, 100),
                    "operations" => self.random.between(1, 60),
                    "cuts" | "times" => self.random.between(1, 3),
                    "soon" => self.random.below(4),
                    _ => self.random.between(1, self.settings.members),
                })
            });

            self.actions.push((time + delay, action));
            delay += self.random.pick(&GAPS_MICROS);
        }
        delay
    }
}
