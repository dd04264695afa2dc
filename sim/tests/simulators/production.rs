//! Tests that users' simulations try what production does: commands share entries, and log time
//! reaches what is due.

use holm::{Map, Position, StateMachine};
use holm_sim::{Build, Sweep, Workload, check, check_upgrade};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Mistake {
    TakesIdFromIndex,
    KeepsExpiredSeat,
}

#[derive(Clone, Serialize, Deserialize)]
struct Seats {
    mistake: Option<Mistake>,
    /// The position of the current entry, and the number of its commands so far. No snapshot needs
    /// them.
    #[serde(skip)]
    entry: (Position, u64),
    taken: usize,
    seats: Map<(u64, u64), ()>,
}

impl StateMachine for Seats {
    type Command = ();
    type Reply = (u64, u64);
    type Snapshot = Self;

    fn advance(&mut self, to: Position) {
        self.entry = (to, 0);
        let expired = self.seats.expire(to.time).len();
        if self.mistake != Some(Mistake::KeepsExpiredSeat) {
            self.taken -= expired;
        }
    }

    fn due(&self) -> Option<Duration> {
        self.seats.due()
    }

    fn apply(&mut self, (): ()) -> (u64, u64) {
        let (position, count) = &mut self.entry;
        *count += u64::from(self.mistake != Some(Mistake::TakesIdFromIndex));

        let id = (position.index.0, *count);
        self.seats.insert_until(id, (), position.time + Duration::from_hours(24));
        self.taken += 1;
        id
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

fn workload() -> Workload<Seats> {
    Workload::new(|_| ()).with_invariant(|state: &Seats| {
        if state.taken == state.seats.len() { Ok(()) } else { Err("a seat is lost".into()) }
    })
}

#[test]
fn only_mistakes_with_shared_entries_or_late_expiries_fail() {
    for mistake in [None, Some(Mistake::TakesIdFromIndex), Some(Mistake::KeepsExpiredSeat)] {
        let initial =
            move || Seats { mistake, entry: Default::default(), taken: 0, seats: Map::new() };
        let build = || Build::in_memory(initial, workload());

        let in_cluster = check(initial(), workload(), Sweep::seeds(0..4));
        let in_upgrade = check_upgrade(build(), build(), Sweep::seeds(0..4));
        let checkers = [
            in_cluster.err().map(|failed| failed.violation.checker),
            in_upgrade.err().map(|failed| failed.violation.checker),
        ];
        assert_eq!(checkers, [mistake.map(|_| "invariant"); 2], "{mistake:?}");
    }
}
