//! The effects of a schedule's happenings when they begin, repeat and end.

use super::happening::Happening;
use super::network::{Direction, index};
use super::operators::MemberChange;
use super::random::Random;
use super::{Due, Simulation};
use crate::checkers::durable::Crash;
use crate::trace::What;
use holm_wal::Faults;

impl Simulation {
    pub(super) fn begin_happening(&mut self, n: usize) {
        let happening = self.plan.happenings[n].1.clone();
        match happening {
            Happening::Put { client, .. }
            | Happening::AddTo { client, .. }
            | Happening::Read { client, .. }
            | Happening::LeaseRead { client, .. } => {
                self.coverage.happens(happening.word());
                self.enqueue(client, happening);
                return;
            }
            _ => {}
        }
        if self.calm || !self.can_begin(&happening) {
            return;
        }
        self.coverage.happens(happening.word());
        self.trace.say(self.now, || What::Begin {
            n: n as u64 + 1,
            what: happening.word(),
            with: happening.fields().into_iter().collect(),
        });
        if let Some(lasting) = happening.lasting() {
            self.active.insert(n);
            self.schedule_after(lasting, Due::End(n));
        }
        self.begin_effect(n, happening);
    }

    /// Whether a fault can take effect now.
    fn can_begin(&self, happening: &Happening) -> bool {
        if matches!(happening, Happening::IsolateLeader { .. }) {
            return self.leader().is_some();
        }
        let (Some(member), true) = (member(happening), happening.is_fault()) else { return true };
        let runs = self.members[member].is_up();
        match happening {
            Happening::Wipe { .. } => runs && self.can_do_without(member),
            Happening::Rot { lasting: 0, .. } if !self.members[member].keeps_power() => false,
            // A member whose disk may be damaged counts as gone until the disk is checked.
            Happening::Rot { .. } | Happening::Misdirect { .. } => {
                let known = self.configuration.1.contains(self.members[member].me);
                let sound = !self.members[member].doubtful && self.members[member].stalls == 0;
                runs && known && sound && self.can_do_without(member)
            }
            Happening::Kill { .. }
            | Happening::PowerCut { .. }
            | Happening::LightsOut { .. }
            | Happening::CutAtFiles { .. }
            | Happening::CutAtTerm { .. }
            | Happening::RestartLoop { .. }
            | Happening::SlowStart { .. }
            | Happening::FailSync { .. }
            | Happening::FailRead { .. }
            | Happening::Fill { .. } => runs && !self.members[member].doubtful,
            Happening::Pause { .. } | Happening::Stall { .. } => runs,
            _ => true,
        }
    }

    fn begin_effect(&mut self, n: usize, happening: Happening) {
        match happening {
            Happening::Cut { .. }
            | Happening::Part { .. }
            | Happening::HalfOpen { .. }
            | Happening::Flap { .. }
            | Happening::Slow { .. }
            | Happening::Lossy { .. }
            | Happening::Repeat { .. }
            | Happening::Reorder { .. }
            | Happening::Narrow { .. }
            | Happening::Isolate { .. }
            | Happening::IsolateLeader { .. }
            | Happening::IslandOff { .. } => self.change_links(n, &happening, Phase::Begin),
            Happening::NoRelay { .. } => self.network.no_relay += 1,
            Happening::Kill { member, .. } => {
                self.members[index(member)].held_down += 1;
                self.switch_off(index(member), Crash::Kill);
            }
            Happening::PowerCut { member, .. } => {
                self.members[index(member)].held_down += 1;
                self.switch_off(index(member), Crash::PowerCut);
            }
            Happening::LightsOut { member, operations, cuts } => {
                let seed = self.chance.at(index(member), self.now).next();
                let random = Random::new(seed, 4);
                self.members[index(member)].cut_power_within(operations, cuts.clamp(1, 30), random);
            }
            Happening::CutAtFiles { member, soon, cuts } => {
                self.members[index(member)].cut_power_at_files(soon, cuts.clamp(1, 30));
            }
            Happening::CutAtTerm { member, cuts } => {
                self.members[index(member)].cut_power_at_terms(cuts.clamp(1, 30));
            }
            Happening::Pause { member, .. } => self.members[index(member)].paused += 1,
            Happening::RestartLoop { member, times, period } => {
                for time in 0..times.min(20) {
                    self.schedule_after(time * period, Due::Bounce(index(member)));
                }
            }
            Happening::SlowStart { member, .. } => {
                self.restart(index(member));
                self.stall_disk(index(member));
            }
            Happening::Wipe { member, .. } => {
                self.members[index(member)].held_down += 1;
                self.record_down(index(member));
                self.wipe_disk(index(member));
            }
            Happening::FailSync { member } => self.members[index(member)].disk.fail_syncs(1),
            Happening::FailRead { member } => self.members[index(member)].disk.fail_reads(1),
            Happening::Fill { member, .. } => self.fill_disk(index(member)),
            Happening::Stall { member, .. } => self.stall_disk(index(member)),
            Happening::Rot { member, lasting: 0 } => self.corrupt_log(index(member)),
            Happening::Rot { member, .. } => self.flip_bit(index(member)),
            Happening::Misdirect { member, .. } => {
                self.members[index(member)].doubt(SYNCS_AFTER_MISDIRECTED);
                self.members[index(member)].disk.misdirect(1);
            }
            Happening::Rate { member, permille, .. } => {
                self.members[index(member)].clock.set_rate(self.now, permille);
            }
            Happening::Jump { member, millis } => {
                self.jumped += millis;
                self.members[index(member)].clock.jump(self.now, millis);
            }
            other => self.begin_action(other),
        }
    }

    fn begin_action(&mut self, happening: Happening) {
        match happening {
            Happening::Add { member } => self.request_change(MemberChange::Add(index(member))),
            Happening::Learn { member } => self.request_change(MemberChange::Learn(index(member))),
            Happening::Join { member } => self.request_change(MemberChange::Join(index(member))),
            Happening::Remove { member } => {
                self.request_change(MemberChange::Remove(index(member)))
            }
            Happening::RemoveLeader {} => self.request_change(MemberChange::RemoveLeader),
            Happening::Swap { member, leaves } => {
                self.request_change(MemberChange::Swap {
                    joins: index(member),
                    leaves: index(leaves),
                });
            }
            Happening::Transfer { member } => self.transfer(index(member)),
            Happening::Snapshot { member } => self.snapshot(index(member)),
            _ => {}
        }
    }

    /// A link goes up or down again.
    pub(super) fn repeat_happening(&mut self, n: usize) {
        if self.active.contains(&n)
            && let (_, happening @ Happening::Flap { period, .. }) = self.plan.happenings[n].clone()
        {
            let change = if self.flipped.contains(&n) { Phase::End } else { Phase::Begin };
            self.change_links(n, &happening, change);
            self.schedule_after(period.max(1_000), Due::Repeat(n));
        }
    }

    pub(super) fn end_happening(&mut self, n: usize) {
        if !self.active.contains(&n) {
            return;
        }
        let happening = self.plan.happenings[n].1.clone();
        if self.must_wait_for_proof(&happening) {
            // Until then, damage to the last batch can't be told from a torn write, and a crash
            // would cut it off.
            self.schedule_after(100_000, Due::End(n));
            return;
        }
        self.active.remove(&n);
        self.trace.say(self.now, || What::End { n: n as u64 + 1, what: happening.word() });
        match happening {
            Happening::NoRelay { .. } => {
                self.network.no_relay = self.network.no_relay.saturating_sub(1);
            }
            Happening::Kill { member, .. }
            | Happening::PowerCut { member, .. }
            | Happening::Wipe { member, .. } => {
                let member = index(member);
                self.members[member].held_down = self.members[member].held_down.saturating_sub(1);
                self.start(member);
            }
            Happening::Pause { member, .. } => self.resume(index(member)),
            Happening::SlowStart { member, .. } | Happening::Stall { member, .. } => {
                self.resume_disk(index(member));
            }
            Happening::Fill { member, .. } => {
                self.members[index(member)].disk.set_capacity(u64::MAX);
                self.members[index(member)].disk.set_faults(Faults::default());
                self.start(index(member));
            }
            Happening::Rot { member, .. } | Happening::Misdirect { member, .. } => {
                let at = index(member);
                self.members[at].disk.misdirect(0);
                if self.has_untrusted_disk(at) {
                    self.replace_disk(at);
                }
                self.restart(at);
            }
            Happening::Rate { member, .. } => {
                self.members[index(member)].clock.set_rate(self.now, 1_000);
            }
            other => self.change_links(n, &other, Phase::End),
        }
    }

    /// Whether a damaged disk stays in use until later writes prove that the damaged ones were
    /// complete. If the member can't write any more, its disk counts as lost instead.
    fn must_wait_for_proof(&self, happening: &Happening) -> bool {
        let (Happening::Rot { member, .. } | Happening::Misdirect { member, .. }) = happening
        else {
            return false;
        };
        let member = &self.members[index(*member)];
        !self.calm && self.configuration.1.contains(member.me) && member.is_unproven()
    }

    fn change_links(&mut self, n: usize, happening: &Happening, change: Phase) {
        let begins = change == Phase::Begin;
        let count = self.members.len();
        let pairs: Vec<(usize, usize)> = match *happening {
            Happening::Cut { from, to, .. }
            | Happening::Slow { from, to, .. }
            | Happening::Lossy { from, to, .. }
            | Happening::Repeat { from, to, .. }
            | Happening::Reorder { from, to, .. }
            | Happening::Narrow { from, to, .. } => vec![(index(from), index(to))],
            Happening::Part { a, b, .. }
            | Happening::HalfOpen { a, b, .. }
            | Happening::Flap { a, b, .. } => vec![(index(a), index(b)), (index(b), index(a))],
            Happening::Isolate { .. } | Happening::IsolateLeader { .. } => {
                let member = match happening {
                    Happening::Isolate { member, .. } => Some(index(*member)),
                    _ if begins => self.leader(),
                    _ => self.isolated.remove(&n),
                };
                let Some(member) = member else { return };
                if begins {
                    self.isolated.insert(n, member);
                }
                (0..count).flat_map(|other| [(member, other), (other, member)]).collect()
            }
            Happening::IslandOff { island, .. } => {
                let on = |at: usize| self.plan.islands[at] == island;
                let all = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
                all.filter(|(a, b)| on(*a) != on(*b)).collect()
            }
            _ => return,
        };
        if let Happening::Flap { period, .. } = happening {
            let flipped = self.flipped.contains(&n);
            if begins == flipped {
                return;
            }
            if begins {
                self.flipped.insert(n);
                if self.now == self.plan.happenings[n].0 {
                    self.schedule_after((*period).max(1_000), Due::Repeat(n));
                }
            } else {
                self.flipped.remove(&n);
            }
        }
        for (from, to) in pairs.into_iter().filter(|(from, to)| from != to) {
            alter(self.network.direction(from, to), happening, change);
        }
        self.network.changed();
    }

    /// Restarts a process at once, unless its disk may be damaged.
    pub(super) fn restart_unless_damaged(&mut self, at: usize) {
        if !self.members[at].doubtful {
            self.restart(at);
        }
    }

    /// Restarts a process at once.
    fn restart(&mut self, at: usize) {
        if self.members[at].running.is_some() {
            self.switch_off(at, Crash::Kill);
            self.schedule_after(1_000, Due::Start(at));
        }
    }

    /// Whether its disk may be damaged in a way that looks like a torn write. Operators are told
    /// not to trust such a disk.
    pub(super) fn has_untrusted_disk(&self, at: usize) -> bool {
        self.members[at].doubtful && self.members[at].is_unproven()
    }

    /// Treats its disk as lost, and replaces it.
    fn replace_disk(&mut self, at: usize) {
        self.record_down(at);
        self.wipe_disk(at);
        self.schedule_after(1_000, Due::Start(at));
    }

    /// Cuts a member's power. If its disk may be damaged, the disk is replaced.
    pub(super) fn lose_power(&mut self, at: usize) {
        if self.has_untrusted_disk(at) {
            self.replace_disk(at);
        } else {
            self.switch_off(at, Crash::PowerCut);
        }
    }

    pub(super) fn switch_off(&mut self, at: usize, crash: Crash) {
        match crash {
            Crash::Kill => self.members[at].kill(),
            Crash::PowerCut => self.cut_power(at),
        }
        self.record_down(at);
        let node = at as u64 + 1;
        self.trace.say(self.now, || What::Down { node, why: "switched off".to_owned() });
    }

    /// Cuts a member's power.
    pub(super) fn cut_power(&mut self, at: usize) {
        if self.members[at].shadow.mixes() {
            self.coverage.other("power cut in a mixed batch");
        }
        self.members[at].power_cut();
    }

    pub(super) fn resume(&mut self, at: usize) {
        self.members[at].paused = self.members[at].paused.saturating_sub(1);
        if self.members[at].paused > 0 {
            return;
        }
        for due in std::mem::take(&mut self.backlogs[at]) {
            self.schedule_after(0, due);
        }
        if self.members[at].running.is_some() {
            self.reset_timer(at);
        }
    }

    pub(super) fn wipe_disk(&mut self, at: usize) {
        let seed = self.chance.at(at, self.now).next();
        let settings = self.plan.settings.clone();
        let member = &self.members[at];
        self.lost_disks.push((member.me, member.shadow.clone()));
        self.members[at].wipe(&settings, seed);
        self.members[at].stalls = 0;
        let node = at as u64 + 1;
        self.trace.say(self.now, || What::Down { node, why: "its disk is lost".to_owned() });
    }

    fn stall_disk(&mut self, at: usize) {
        self.members[at].stalls += 1;
        self.members[at].disk.stall();
    }

    pub(super) fn resume_disk(&mut self, at: usize) {
        self.members[at].stalls = self.members[at].stalls.saturating_sub(1);
        if self.members[at].stalls == 0 {
            self.members[at].disk.resume();
            self.schedule_jobs(at);
        }
    }

    /// Limits the disk to its current size. Where each write takes new space, syncs fail as well.
    fn fill_disk(&mut self, at: usize) {
        let is_old = self.plan.settings.is_version_2();
        if !is_old && self.chance.at(at, self.now).one_in(2) {
            let faults = Faults { full_syncs: 700_000, ..Faults::default() };
            self.members[at].disk.set_faults(faults);
        }
        let disk = self.members[at].disk.attach();
        let size = |name: &String| disk.open(name).map_or(0, |file| file.len());
        let used: u64 = disk.list().unwrap_or_default().iter().map(size).sum();
        self.members[at].disk.set_capacity(used);
    }

    /// Kills a process, corrupts the newest segment of its log, and starts it again.
    fn corrupt_log(&mut self, at: usize) {
        self.switch_off(at, Crash::Kill);
        self.members[at].corrupt_log(self.chance.at(at, self.now));
        self.schedule_after(1_000, Due::Start(at));
    }

    /// Flips a bit in a full segment or a snapshot. It is checked after later batches prove that
    /// everything there was complete: other damage can't be told from a torn write.
    fn flip_bit(&mut self, at: usize) {
        let disk = self.members[at].disk.attach();
        let mut names = disk.list().unwrap_or_default();
        names.retain(|name| name.starts_with("segment-") || name.starts_with("snapshot-"));
        let newest = names.iter().filter(|name| name.starts_with("segment-")).max().cloned();
        names.retain(|name| Some(name) != newest.as_ref());
        if names.is_empty() {
            return;
        }
        let random = self.chance.at(at, self.now);
        let name = random.pick(&names.iter().map(String::as_str).collect::<Vec<_>>());
        let len = disk.open(name).map_or(0, |file| file.len());
        let offset = usize::try_from(random.below(len)).expect("a small file");
        let bit = random.below(8);
        self.members[at].disk.flip(name, offset, 1 << bit);
        self.members[at].doubt(SYNCS_AFTER_ROT);
    }
}

/// After this many syncs, a later write proves that the one before a misdirected write was
/// complete: one sync may be in progress, one is misdirected, one may hold earlier writes, and the
/// next one says that they were durable.
const SYNCS_AFTER_MISDIRECTED: u64 = 5;
/// The same for a flipped bit, which takes effect at once: the last batch may span several
/// segments.
const SYNCS_AFTER_ROT: u64 = 3;

/// Whether a fault begins or ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Begin,
    End,
}

fn alter(link: &mut Direction, happening: &Happening, change: Phase) {
    let begins = change == Phase::Begin;
    let count = |value: u32| if begins { value + 1 } else { value.saturating_sub(1) };
    let value = |on: u64, off: u64| if begins { on } else { off };
    match happening {
        Happening::HalfOpen { .. } => link.half_open = count(link.half_open),
        Happening::Slow { factor, .. } => link.factor = value((*factor).max(1), 1),
        Happening::Lossy { millionths, .. } => link.loss = value(*millionths, 0),
        Happening::Repeat { millionths, .. } => link.repeats = value(*millionths, 0),
        Happening::Reorder { millionths, .. } => link.reorders = value(*millionths, 0),
        Happening::Narrow { bytes, .. } => link.bytes = value(*bytes, 0),
        _ => link.cuts = count(link.cuts),
    }
}

/// The member that it affects, if it is a single one.
fn member(happening: &Happening) -> Option<usize> {
    let fields = happening.fields();
    let member = fields.iter().find(|(key, _)| *key == "member");
    member.map(|(_, member)| index(*member))
}
