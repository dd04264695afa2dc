//! Sending a snapshot to one follower (paper §7): [`Sending`]. The first piece goes alone; its
//! answer says how much of the snapshot the follower already has, and a window of pieces continues
//! from there. Without news for an election time-out, one piece is sent again. Where pieces have
//! been slower than that, twice their time is waited for, and without any answer at all, the
//! repeats become rarer.

use crate::interface::Outbound;
use crate::raft::Core;
use crate::snapshot::SnapshotId;
use crate::types::{Index, MemberId};

/// The longest wait between repeats, as a multiple of the first.
const PATIENCE_GROWS_TO: u32 = 16;

/// The state of a transfer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Sending {
    state: Phase,
    window: PieceWindow,
    /// Ticks since the last news, the last repeat, or the last piece left this member.
    waited: u32,
    /// Ticks without news after which a piece is sent again; 0: the shortest wait.
    patience: u32,
    /// Ticks since the follower answered anything.
    silent: u32,
    /// Ticks without news, repeats or not, while the follower answered other messages.
    quiet: u32,
    /// The longest such time of late: pieces can be slow in a relay, or on the follower's disk.
    slowest: u32,
    began: Baseline,
}

/// Where a leader's log is at some moment. A transfer is judged by where it was when it began.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Baseline {
    /// Bytes of entries appended since the leader started.
    pub(crate) appended_bytes: u64,
    /// The log begins after this entry. No snapshot on offer ends before it.
    pub(crate) log_start: Index,
}

/// How many pieces may be under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum PieceWindow {
    Open,
    /// One: the earlier pieces may be lost, or only late.
    One,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Phase {
    /// Offers the newest snapshot. The follower has not said which one it takes.
    Offer { sent: bool },
    /// The follower has `stored` bytes of this snapshot; the next piece begins at `next`.
    Transfer { snapshot: SnapshotId, stored: u64, next: u64 },
}

/// The size of pieces, and how many bytes may be under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pieces {
    pub(crate) bytes_max: u64,
    pub(crate) inflight_max: u64,
}

impl Sending {
    pub(crate) const fn new(began: Baseline) -> Self {
        let state = Phase::Offer { sent: false };
        let window = PieceWindow::Open;
        Self { state, window, waited: 0, patience: 0, silent: 0, quiet: 0, slowest: 0, began }
    }

    /// The next piece, if one may be sent: of which snapshot, and from which offset.
    pub(crate) fn next_piece(&mut self, pieces: Pieces) -> Option<(Option<SnapshotId>, u64)> {
        match &mut self.state {
            Phase::Offer { sent: true } => None,
            Phase::Offer { sent } => {
                *sent = true;
                Some((None, 0))
            }
            Phase::Transfer { snapshot, stored, next } => {
                let offset = *next;
                let end = snapshot.length.min(offset.saturating_add(pieces.bytes_max));
                let alone = offset <= *stored;
                let one = self.window == PieceWindow::One;
                let inflight_max = if one { 0 } else { pieces.inflight_max };
                if offset == snapshot.length || (!alone && end - *stored > inflight_max) {
                    return None;
                }
                *next = end;
                Some((Some(*snapshot), offset))
            }
        }
    }

    /// The follower has `has` bytes of a snapshot. Returns whether that changes anything.
    pub(crate) fn received(&mut self, snapshot: SnapshotId, has: u64) -> bool {
        self.answered();
        // An empty snapshot has no next piece: its offer is repeated until it is installed.
        if snapshot.length == 0 {
            return false;
        }
        match &mut self.state {
            Phase::Transfer { snapshot: under_way, stored, next } if *under_way == snapshot => {
                if has == *stored {
                    return false;
                }
                // It may have lost some. If this answer is only late, a few pieces are sent twice.
                *next = if has < *stored { has } else { has.max(*next) };
                *stored = has;
            }
            // Of the same entry it may have other bytes: those of another leader at first, and then
            // ours.
            Phase::Transfer { snapshot: under_way, .. } if snapshot.last < under_way.last => {
                return false;
            }
            Phase::Offer { .. } | Phase::Transfer { .. } => {
                self.state = Phase::Transfer { snapshot, stored: has, next: has };
            }
        }
        self.slowest = self.quiet.max(self.slowest - self.slowest / 4);
        (self.window, self.waited, self.quiet) = (PieceWindow::Open, 0, 0);
        true
    }

    /// The follower answered something, a heartbeat for instance.
    pub(crate) const fn answered(&mut self) {
        (self.patience, self.silent) = (0, 0);
    }

    /// Pieces still wait to leave this member, so they are neither lost nor late.
    pub(crate) const fn held_back(&mut self) {
        (self.waited, self.quiet) = (0, 0);
    }

    /// A tick passed. `patience` is the shortest election time-out.
    pub(crate) fn tick(&mut self, patience: u32, pieces: Pieces) {
        self.silent = self.silent.saturating_add(1);
        self.quiet = if self.silent > patience { 0 } else { self.quiet + 1 };
        self.waited += 1;
        let longest = patience.saturating_mul(PATIENCE_GROWS_TO);
        let slow = self.slowest.saturating_mul(2).min(longest);
        if self.waited < self.patience.max(patience).max(slow) {
            return;
        }
        (self.window, self.waited) = (PieceWindow::One, 0);
        self.patience = self.patience.max(patience).saturating_mul(2).min(longest);
        match &mut self.state {
            Phase::Offer { sent } => *sent = false,
            Phase::Transfer { snapshot, stored, next } => {
                // Even a follower that has everything gets the last piece again: the answer says
                // what became of the snapshot.
                let last = snapshot.length.saturating_sub(pieces.bytes_max);
                *next = (*stored).min(last);
            }
        }
    }

    /// Whether a follower that matches up to `matched` has installed the snapshot.
    pub(crate) fn is_done(&self, matched: Index) -> bool {
        matches!(self.state, Phase::Transfer { snapshot, .. } if snapshot.last.index <= matched)
    }

    /// The entry after which the follower will need the log once it has installed the snapshot.
    /// `None` if it has been silent for long, or if the leader has appended more than `kept_max`
    /// bytes since the transfer began: then the follower must start over.
    pub(crate) fn needs_log_after(
        &self,
        patience: u32,
        appended_bytes: u64,
        kept_max: u64,
    ) -> Option<Index> {
        let silent_max = patience.saturating_mul(PATIENCE_GROWS_TO);
        let kept = appended_bytes - self.began.appended_bytes <= kept_max;
        (kept && self.silent <= silent_max).then_some(match self.state {
            Phase::Transfer { snapshot, .. } => snapshot.last.index,
            Phase::Offer { .. } => self.began.log_start,
        })
    }
}

impl Core {
    /// Where this member's log is now.
    pub(crate) fn baseline(&self) -> Baseline {
        Baseline { appended_bytes: self.weights.total(), log_start: self.log.start().index }
    }

    /// Sends the next piece, if one may be sent. Returns whether it did.
    pub(crate) fn send_piece(&mut self, to: MemberId, sending: &mut Sending) -> bool {
        let pieces = self.config.pieces();
        let Some((snapshot, offset)) = sending.next_piece(pieces) else { return false };
        let (term, bytes_max) = (self.term, pieces.bytes_max);
        self.out.send.push(Outbound::Snapshot { to, term, snapshot, offset, bytes_max });
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{EntryId, Term};

    const PIECES: Pieces = Pieces { bytes_max: 10, inflight_max: 30 };
    const START: Baseline = Baseline { appended_bytes: 7, log_start: Index(2) };

    fn id(index: u64, length: u64) -> SnapshotId {
        SnapshotId { last: EntryId::new(Term(1), Index(index)), length, checksum: 7 }
    }

    fn offsets(sending: &mut Sending) -> [Option<u64>; 4] {
        [(); 4].map(|()| sending.next_piece(PIECES).map(|(_, offset)| offset))
    }

    #[test]
    fn the_first_piece_goes_alone_and_a_window_follows_its_answer() {
        let mut sending = Sending::new(START);
        assert_eq!(sending.next_piece(PIECES), Some((None, 0)));
        assert_eq!(sending.next_piece(PIECES), None, "one question");
        let snapshot = id(5, 100);
        assert!(sending.received(snapshot, 10));
        assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
        assert!(sending.received(snapshot, 25), "its pieces were cut otherwise");
        assert_eq!(offsets(&mut sending), [Some(40), None, None, None]);
        assert!(sending.received(snapshot, 96));
        assert_eq!(offsets(&mut sending), [Some(96), None, None, None]);
    }

    #[test]
    fn a_follower_gets_only_the_part_it_lacks() {
        let mut sending = Sending::new(START);
        sending.next_piece(PIECES);
        sending.received(id(5, 100), 95);
        assert_eq!(sending.next_piece(PIECES), Some((Some(id(5, 100)), 95)));
        assert_eq!(sending.next_piece(PIECES), None);
    }

    #[test]
    fn repeats_to_a_silent_follower_become_rarer() {
        let mut sending = Sending::new(START);
        let mut sent = [0; 6];
        for place in &mut sent {
            while sending.next_piece(PIECES).is_none() {
                sending.tick(3, PIECES);
                *place += 1;
            }
        }
        assert_eq!(sent, [0, 3, 6, 12, 24, 48]);
    }

    #[test]
    fn the_wait_between_repeats_does_not_grow_while_the_follower_answers() {
        let mut sending = Sending::new(START);
        sending.received(id(5, 100), 10);
        assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
        for _ in 0..9 {
            sending.answered();
            (0..2).for_each(|_| sending.tick(3, PIECES));
            assert_eq!(sending.next_piece(PIECES), None, "too early");
            sending.tick(3, PIECES);
            assert_eq!(offsets(&mut sending), [Some(10), None, None, None], "one, and not all");
        }
        sending.received(id(5, 100), 20);
        assert_eq!(offsets(&mut sending), [Some(20), Some(30), Some(40), None]);
    }

    #[test]
    fn a_follower_that_is_slow_gets_few_pieces_twice() {
        let mut sending = Sending::new(START);
        sending.next_piece(PIECES);
        let mut repeats = 0;
        for has in (0..100).step_by(10) {
            sending.received(id(5, 100), has);
            let mut sent = offsets(&mut sending);
            // Each piece takes more than two election time-outs, and heartbeats are answered.
            for _ in 0..7 {
                sending.answered();
                sending.tick(3, PIECES);
                sent = offsets(&mut sending);
                repeats += usize::from(sent[0].is_some());
            }
            assert_eq!(sent, [None; 4]);
        }
        assert_eq!(repeats, 2, "only until its time is known");
    }

    #[test]
    fn after_a_cut_a_lost_piece_is_soon_repeated() {
        let mut sending = Sending::new(START);
        sending.received(id(5, 100), 10);
        (0..100).for_each(|_| sending.tick(3, PIECES));
        sending.received(id(5, 100), 20);
        assert_eq!(offsets(&mut sending)[0], Some(20));
        (0..8).for_each(|_| sending.tick(3, PIECES));
        assert_eq!(offsets(&mut sending)[0], Some(20), "a cut does not count as slowness");
    }

    #[test]
    fn a_piece_held_back_here_is_not_repeated() {
        let mut sending = Sending::new(START);
        sending.received(id(5, 100), 10);
        assert_eq!(offsets(&mut sending), [Some(10), Some(20), Some(30), None]);
        for _ in 0..50 {
            sending.held_back();
            sending.tick(3, PIECES);
            assert_eq!(sending.next_piece(PIECES), None);
        }
        (0..2).for_each(|_| sending.tick(3, PIECES));
        assert_eq!(sending.next_piece(PIECES), Some((Some(id(5, 100)), 10)), "it may be lost");
    }

    #[test]
    fn a_follower_that_lost_pieces_gets_them_again() {
        let mut sending = Sending::new(START);
        sending.received(id(5, 100), 90);
        assert_eq!(offsets(&mut sending), [Some(90), None, None, None]);
        assert!(sending.received(id(5, 100), 0));
        assert_eq!(offsets(&mut sending)[0], Some(0));
        assert!(!sending.received(id(4, 80), 80), "of an older snapshot");
        assert!(sending.received(id(6, 50), 0), "of a newer one, since the older is gone");
        assert_eq!(sending.next_piece(PIECES), Some((Some(id(6, 50)), 0)));
    }

    #[test]
    fn a_follower_may_change_from_another_leaders_bytes_to_ours() {
        let mut sending = Sending::new(START);
        sending.next_piece(PIECES);
        assert!(sending.received(id(5, 100), 10), "what it had of the last leader's");
        assert!(sending.received(id(5, 90), 20), "it has begun anew, with ours");
        assert_eq!(sending.next_piece(PIECES), Some((Some(id(5, 90)), 20)));
    }

    #[test]
    fn a_follower_that_has_everything_gets_the_last_piece_again() {
        let mut sending = Sending::new(START);
        sending.received(id(5, 95), 95);
        assert_eq!(sending.next_piece(PIECES), None);
        (0..3).for_each(|_| sending.tick(3, PIECES));
        assert_eq!(sending.next_piece(PIECES), Some((Some(id(5, 95)), 85)));
        assert_eq!(sending.next_piece(PIECES), None);
    }

    #[test]
    fn an_empty_snapshot_is_offered_until_it_is_installed() {
        let mut sending = Sending::new(START);
        for _ in 0..3 {
            let offered = (0..50).any(|_| {
                sending.tick(3, PIECES);
                sending.next_piece(PIECES) == Some((None, 0))
            });
            assert!(offered);
            assert!(!sending.received(id(5, 0), 0), "there is nothing to go on with");
        }
    }

    #[test]
    fn the_log_is_kept_while_the_follower_answers_within_a_bound() {
        let mut sending = Sending::new(START);
        let needs = |sending: &Sending| sending.needs_log_after(3, 107, 100);
        assert_eq!(needs(&sending), Some(Index(2)), "whichever snapshot it will take");
        sending.received(id(5, 95), 10);
        for _ in 0..3 {
            (0..48).for_each(|_| sending.tick(3, PIECES));
            assert_eq!(needs(&sending), Some(Index(5)));
            sending.answered();
        }
        assert_eq!(sending.needs_log_after(3, 108, 100), None, "too much was appended");
        (0..49).for_each(|_| sending.tick(3, PIECES));
        assert_eq!(needs(&sending), None, "it is silent");
    }
}
