//! The focus of a plan: an [`Emphasis`] makes some kinds of faults frequent together, and adds
//! stories, short fault sequences whose order matters.

use crate::core_world::happening::{Class, Happening};
use crate::core_world::plan::Settings;
use crate::core_world::random::Random;

type Happenings = Vec<(u64, Happening)>;

/// The first client of a crowd, beyond the usual ones.
const CROWD: u64 = 40;

/// A combination of faults that chance alone would rarely produce.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Emphasis {
    /// Nothing.
    None,
    /// Power cuts during disk operations: for rare steps of the log, and crashes in the middle of
    /// them.
    Crashes,
    /// Power cuts at new segments, rare enough that the log recycles files in between.
    Recycling,
    /// Heavy writes, then a kill or a power cut, soon followed by a power cut.
    Cache,
    /// Leader changes, and power cuts while a member writes a term and entries together.
    Terms,
    /// Members that fall behind, and leader changes during snapshot transfers.
    Snapshots,
    /// Partitions, each with its own leader and clients: logs diverge, and are truncated when the
    /// partitions heal.
    Groups,
    /// The same while the membership changes.
    Members,
    /// Leaders that are cut off while clients read from them by lease.
    Leases,
    /// Messages that arrive again long after their sender or receiver has restarted.
    Echoes,
    /// Disks that fill up.
    Room,
    /// Few commands, so that snapshots cover whole logs.
    Quiet,
    /// A leader and a follower that write much while they are cut off, and then get a snapshot.
    Behind,
    /// Entries of a leader that arrive together with those of the next.
    Late,
    /// Several faults that befall one member in quick succession.
    Series,
}

impl Emphasis {
    pub(super) fn draw(settings: &mut Settings, random: &mut Random) -> Self {
        if settings.beyond == 1 {
            return Self::None;
        }
        let drawn = match random.below(26) {
            0..=2 => Self::Crashes,
            3 => Self::Recycling,
            4 => Self::Terms,
            5..=7 => Self::Snapshots,
            8..=10 => Self::Groups,
            11 | 12 => Self::Members,
            13 | 14 => Self::Leases,
            15 => Self::Echoes,
            16 => Self::Room,
            17 => Self::Quiet,
            18 | 19 => Self::Series,
            20 | 21 => Self::Cache,
            22 | 23 => Self::Behind,
            24 => Self::Late,
            _ => Self::None,
        };
        drawn.settle(settings, random);
        drawn
    }

    fn settle(self, settings: &mut Settings, random: &mut Random) {
        if matches!(self, Self::Behind | Self::Cache | Self::Echoes | Self::Late) {
            // The history of a crowd on one key would take long to check.
            settings.keys = 8;
        }
        match self {
            Self::None | Self::Series => {}
            Self::Crashes => {
                settings.segment_bytes = 2_048;
                settings.snapshot_entries = random.pick(&[5, 20]);
                settings.turn = random.pick(&[0, 2_000, 20_000]);
                settings.padding = random.pick(&[61, 900]);
            }
            Self::Recycling => {
                (settings.segment_bytes, settings.padding) = (2_048, 900);
                (settings.snapshot_entries, settings.recent_entries) = (5, 0);
            }
            Self::Terms => {
                // A heartbeat announces a term before an entry does: with long turns, both are
                // handled together.
                settings.turn = random.pick(&[2_000, 20_000]);
                settings.reorders = random.pick(&[0, 300_000]);
                // A batch can only tear if it has several sectors.
                (settings.padding, settings.append_entries_max) = (900, 64);
            }
            Self::Snapshots => {
                settings.snapshot_entries = random.pick(&[5, 20]);
                settings.snapshot_chunk_bytes = random.pick(&[40, 100]);
                settings.install_log_bytes_max = 400;
                settings.frozen_apart = 1;
            }
            Self::Groups => {
                settings.members = random.between(4, 7);
                settings.voters = random.between(3, settings.members);
                settings.turn = random.pick(&[0, 2_000, 20_000]);
                settings.snapshot_entries = random.pick(&[5, 20, 1_000]);
                settings.snapshot_chunk_bytes = 4_096;
                settings.disk_high = random.pick(&[4_000, 20_000]);
            }
            Self::Members => {
                settings.members = random.between(5, 7);
                settings.voters = random.between(3, 4);
            }
            Self::Leases => {
                settings.heartbeat_ticks = random.pick(&[3, 5]);
                settings.election_ticks = random.pick(&[10, 15]);
            }
            Self::Echoes => {
                (settings.repeats, settings.repeat_late) = (600_000, 3_000_000);
                settings.loss = 50_000;
            }
            Self::Room => {
                settings.segment_bytes = 2_048;
                settings.padding = random.pick(&[200, 900]);
                settings.turn = random.pick(&[0, 2_000, 20_000]);
            }
            Self::Late => {
                // Otherwise a relay would bridge the partition.
                settings.relaying = 0;
                (settings.members, settings.voters) = (5, 5);
                (settings.append_entries_max, settings.inflight_appends_max) = (64, 16);
                settings.turn = 2_000;
                settings.election_ticks = random.pick(&[10, 15]);
            }
            Self::Quiet => settings.snapshot_entries = random.pick(&[1, 1, 2]),
            Self::Behind | Self::Cache => self.settle_writers(settings, random),
        }
    }

    /// For those that write much in a short time.
    fn settle_writers(self, settings: &mut Settings, random: &mut Random) {
        (settings.append_entries_max, settings.inflight_appends_max) = (64, 16);
        if self == Self::Behind {
            (settings.members, settings.voters) = (5, 5);
            settings.election_ticks = random.pick(&[10, 15]);
            settings.snapshot_entries = random.pick(&[1, 2, 5]);
            settings.snapshot_chunk_bytes = 4_096;
            settings.install_log_bytes_max = 400;
            settings.disk_high = random.pick(&[4_000, 20_000]);
            // A crowd's entries then share one write.
            settings.turn = 2_000;
        } else {
            (settings.segment_bytes, settings.padding) = (2_048, 900);
            settings.turn = random.pick(&[0, 2_000]);
            settings.disk_high = random.pick(&[4_000, 20_000]);
            settings.snapshot_entries = random.pick(&[20, 200]);
        }
    }

    /// Whether it makes this kind of happening frequent.
    pub(super) fn is_often(self, word: &str) -> bool {
        let often: &[&str] = match self {
            Self::None | Self::Recycling => &[],
            Self::Crashes => &["lights-out", "cut-at-files"],
            Self::Terms => &["cut-at-term", "isolate-leader"],
            Self::Snapshots => &["isolate", "isolate-leader", "transfer"],
            Self::Groups => &[],
            Self::Members => &["learn", "join", "add", "swap", "remove"],
            Self::Leases => &["isolate-leader", "transfer"],
            Self::Echoes => &["kill"],
            Self::Room => &["fill", "isolate-leader"],
            Self::Quiet | Self::Series | Self::Cache | Self::Behind | Self::Late => &[],
        };
        often.contains(&word)
    }

    /// Whether groups of members are cut off from each other.
    pub(super) fn has_groups(self) -> bool {
        matches!(self, Self::Groups | Self::Members | Self::Leases | Self::Echoes | Self::Room)
    }

    /// Whether its stories get direct links between all members, and no random faults besides them.
    /// One story always needs that. Others succeed more often with it, and get it in half the runs.
    pub(super) const fn is_undisturbed(self, settings: &Settings) -> bool {
        match self {
            Self::Late => true,
            Self::Recycling | Self::Terms | Self::Echoes | Self::Room | Self::Behind => {
                settings.seed.is_multiple_of(2)
            }
            _ => false,
        }
    }

    /// Its stories, starting once there is a leader.
    pub(super) fn stories(self, settings: &Settings, random: &mut Random) -> Happenings {
        let mut story = Story { settings, random, happenings: Vec::new() };
        let mut time = story.random.between(500_000, 1_200_000);
        while time < settings.faults_end {
            let member = story.random.between(1, settings.members);
            let lasting = match self {
                Self::Cache => story.found_and_lost(time, member),
                Self::Recycling => story.renamed(time, member),
                Self::Terms => story.missed_term(time, member),
                Self::Quiet => story.covered(time, member),
                Self::Echoes if story.random.one_in(2) => story.echoes(time, member),
                Self::Echoes if story.random.one_in(2) => story.forwarded_again(time, member),
                Self::Behind => story.behind(time, member),
                Self::Room if story.random.one_in(2) => story.full(time, member),
                Self::Late => story.late(time, member),
                Self::Series => story.series(time, member),
                _ if self.has_groups() => story.groups(time),
                _ => break,
            };
            time += lasting + story.random.between(0, 600_000);
        }
        story.happenings
    }
}

/// Fault sequences whose order matters. Each method adds one at a given time, and returns its
/// duration.
struct Story<'a> {
    settings: &'a Settings,
    random: &'a mut Random,
    happenings: Happenings,
}

impl Story<'_> {
    /// The shortest election time-out.
    const fn time_out(&self) -> u64 {
        self.settings.election_ticks * self.settings.tick
    }

    /// Another member than this one.
    const fn another(&mut self, member: u64) -> u64 {
        1 + (member + self.random.below(self.settings.members - 1)) % self.settings.members
    }

    /// Splits the members into two groups, or isolates them all. Some members notice, and sometimes
    /// messages still pass in one direction. Half the time, a member or its disk stalls until after
    /// the partition heals, and more leaders come and go.
    fn groups(&mut self, time: u64) -> u64 {
        let lasting = self.random.between(100_000, 1_500_000);
        // A small group is often the leader and one follower, whose writes will be dropped.
        let pair = 1 << self.random.below(self.settings.members)
            | 1 << self.random.below(self.settings.members);
        let any = self.random.between(1, (1 << self.settings.members) - 2);
        let group = if self.random.one_in(2) { pair } else { any };
        let (kind, apart) = (self.random.below(4), self.random.one_in(6));
        let is_in = |member: u64| !(group >> (member - 1)).is_multiple_of(2);
        for a in 1..=self.settings.members {
            for b in (1..=self.settings.members).filter(|b| *b != a) {
                if !(apart && a < b || is_in(a) && !is_in(b)) {
                    continue;
                }
                let cut = match kind {
                    0 => Happening::HalfOpen { a, b, lasting },
                    1 => Happening::Lossy { from: a, to: b, millionths: 1_000_000, lasting },
                    _ => Happening::Part { a, b, lasting },
                };
                self.happenings.push((time, cut));
            }
        }
        let member =
            (1..=self.settings.members).find(|member| is_in(*member) && self.random.one_in(2));
        let Some(member) = member.filter(|_| self.random.one_in(2)) else { return lasting };
        let (begins, after) =
            (self.random.between(1_000, 200_000), self.random.between(1_000, 500_000));
        let still = (lasting + after).saturating_sub(begins).max(10_000);
        self.happenings.push((
            time + begins,
            match self.random.below(3) {
                0 => Happening::Pause { member, lasting: still },
                _ => Happening::Stall { member, lasting: still },
            },
        ));
        if self.random.one_in(2) {
            let next = time + lasting + self.random.between(0, 300_000);
            self.happenings.push((
                next,
                Happening::IsolateLeader { lasting: self.random.between(50_000, 400_000) },
            ));
        }
        lasting + after
    }

    /// Isolates a leader with one follower until the others elect a new leader. The follower's disk
    /// stalls while writing the old leader's entries.
    fn behind(&mut self, time: u64, leader: u64) -> u64 {
        let member = self.another(leader);
        let time_out = self.time_out();
        let (cut, lasting) = (time + 200_000, self.random.between(2 * time_out, 3 * time_out));
        self.happenings.push((time, Happening::Transfer { member: leader }));
        for a in [leader, member] {
            for b in (1..=self.settings.members).filter(|b| ![leader, member].contains(b)) {
                self.happenings.push((cut, Happening::Part { a, b, lasting }));
            }
        }
        let still = cut + self.random.between(1_000, time_out);
        self.crowd(still + 1, leader, 24);
        let lasting = lasting + self.random.between(1_000, 2 * time_out);
        self.happenings.push((
            still,
            match self.random.below(4) {
                0 => Happening::Pause { member, lasting },
                _ => Happening::Stall { member, lasting },
            },
        ));
        200_000 + 2 * lasting
    }

    /// A disk stays full while leaders come and go: their terms take its last room, and then
    /// truncations have to wait as well.
    fn full(&mut self, time: u64, member: u64) -> u64 {
        let time_out = self.time_out();
        let lasting = self.random.between(1_000_000, 4_000_000);
        self.happenings.push((time, Happening::Fill { member, lasting }));
        let (mut handed_over, mut cut) = (time, time + lasting / 2);
        while handed_over < time + lasting {
            let next = self.another(member);
            self.happenings.push((handed_over, Happening::Transfer { member: next }));
            handed_over += self.random.between(20_000, 60_000);
        }
        while cut < time + lasting {
            let lasting = self.random.between(time_out, 2 * time_out);
            self.happenings.push((cut, Happening::IsolateLeader { lasting }));
            cut += lasting + self.random.between(0, 2 * time_out);
        }
        lasting
    }

    /// Further clients write at one member, all at once.
    fn crowd(&mut self, time: u64, at: u64, count: u64) {
        let keys = self.settings.keys;
        let write = |client| (time, Happening::AddTo { client, key: client % keys, value: 1, at });
        self.happenings.extend((CROWD..CROWD + count).map(write));
    }

    /// A leader writes entries that reach nobody, then stalls while three others lead. It alone
    /// gets the second one's entry, so it truncates twice in one write, the second time at a higher
    /// index.
    fn late(&mut self, time: u64, member: u64) -> u64 {
        let (time_out, next) = (self.time_out(), self.another(member));
        let (cut, lasting) = (time + 200_000, 7 * time_out);
        let second = cut + self.random.between(2 * time_out, 3 * time_out);
        self.happenings.push((time, Happening::Transfer { member }));
        self.crowd(cut + 1, member, 6);
        self.happenings.push((cut + 10_000, Happening::Pause { member, lasting }));
        self.happenings.push((second, Happening::Transfer { member: next }));
        for to in (1..=self.settings.members).filter(|other| *other != member) {
            self.happenings.push((cut, Happening::Cut { from: member, to, lasting }));
            if to != next {
                // Their votes wait for their disks, and leave after the cut.
                self.happenings.push((second, Happening::Stall { member: to, lasting: 50_000 }));
                let lasting = 3 * time_out;
                self.happenings.push((second + 40_000, Happening::Cut { from: next, to, lasting }));
            }
        }
        200_000 + lasting
    }

    /// A leader appends forwarded proposals, but its answers are lost. It restarts, and gets some
    /// of them again.
    fn forwarded_again(&mut self, time: u64, leader: u64) -> u64 {
        let (to, asked, lasting) = (self.another(leader), time + 200_000, 30_000);
        self.happenings.push((time, Happening::Transfer { member: leader }));
        let lost = Happening::Lossy { from: leader, to, millionths: 1_000_000, lasting };
        self.happenings.push((asked, lost));
        self.crowd(asked + 1, to, 8);
        self.happenings.push((asked + lasting, Happening::Kill { member: leader, lasting: 1_000 }));
        200_000 + 2 * self.time_out()
    }

    /// A member restarts, and then receives only answers meant for its previous process.
    fn echoes(&mut self, time: u64, member: u64) -> u64 {
        let (after, lasting) =
            (self.random.between(30_000, 120_000), self.random.between(200_000, 450_000));
        self.happenings.push((time, Happening::Kill { member, lasting: 1_000 }));
        for b in (1..=self.settings.members).filter(|other| *other != member) {
            self.happenings.push((time + after, Happening::HalfOpen { a: member, b, lasting }));
        }
        after + lasting
    }

    /// A process is killed, and the next one finds its writes in the page cache, or the power fails
    /// amid writes. Soon it fails again, perhaps during recovery.
    fn found_and_lost(&mut self, time: u64, member: u64) -> u64 {
        let (lasting, after) = (self.random.between(100, 5_000), self.random.between(50, 40_000));
        if self.random.one_in(2) {
            self.happenings.push((time, Happening::Kill { member, lasting }));
            self.happenings.push((time + lasting + after, Happening::PowerCut { member, lasting }));
        } else {
            let (operations, cuts) = (self.random.pick(&[5, 20, 60]), self.random.between(2, 3));
            // One write then fills several segments.
            self.crowd(time, member, 8);
            self.happenings.push((time, Happening::LightsOut { member, operations, cuts }));
        }
        100_000
    }

    /// The power fails when a file has its name as a segment, but is not synced.
    fn renamed(&mut self, time: u64, member: u64) -> u64 {
        let soon = self.random.between(1, 2);
        self.happenings.push((time, Happening::CutAtFiles { member, soon, cuts: 1 }));
        0
    }

    /// A member is paused while the leader changes, so that it writes the new term and its entries
    /// in one batch. The power fails during that.
    fn missed_term(&mut self, time: u64, mut member: u64) -> u64 {
        let lasting = 60_000;
        for nth in 0..10 {
            let (time, next) = (time + nth * 2 * lasting, self.another(member));
            self.happenings.push((time, Happening::Pause { member, lasting }));
            self.happenings.push((time, Happening::CutAtTerm { member, cuts: 1 }));
            self.happenings.push((time + 1_000, Happening::Transfer { member: next }));
            member = self.another(member);
        }
        20 * lasting
    }

    /// A member misses some entries, installs a snapshot of them, restarts, and is then to lead.
    fn covered(&mut self, time: u64, member: u64) -> u64 {
        let lasting = self.random.between(300_000, 1_200_000);
        let killed = time + lasting + self.random.between(50_000, 300_000);
        let next = killed + self.random.between(30_000, 300_000);
        self.happenings.push((time, Happening::Isolate { member, lasting }));
        self.happenings.push((killed, Happening::Kill { member, lasting: 10_000 }));
        self.happenings.push((next, Happening::Transfer { member }));
        next - time
    }

    /// Some faults and steps of an operator, all of one member.
    fn series(&mut self, time: u64, member: u64) -> u64 {
        let of_one = |(_, class, keys): &&(&str, Class, &[&str])| {
            *class != Class::Client && *class != Class::Clock && keys.contains(&"member")
        };
        let words: Vec<&str> =
            Happening::WORDS.iter().filter(of_one).map(|(word, ..)| *word).collect();
        let mut after = 0;
        for _ in 0..self.random.between(2, 6) {
            let word = self.random.pick(&words);
            let built = Happening::build(word, |key| {
                Ok::<_, ()>(match key {
                    "member" => member,
                    "lasting" => self.random.between(1_000, 400_000),
                    "period" => self.random.between(20_000, 100_000),
                    "operations" => self.random.between(1, 60),
                    "cuts" | "times" => self.random.between(1, 3),
                    "soon" => self.random.below(4),
                    _ => self.random.between(1, self.settings.members),
                })
            });
            self.happenings
                .extend(built.and_then(Result::ok).map(|happening| (time + after, happening)));
            after += self.random.pick(&[100, 3_000, 30_000, 200_000]);
        }
        after
    }
}
