//! Limits the number of tests that use processes, files or many sockets at the same time.
//!
//! Without a limit, the descriptors and the disk space that the tests need would grow with the
//! number of test threads. With it, 256 descriptors are enough.

use std::cell::OnceCell;
use std::sync::{Condvar, Mutex};

/// The number of ordinary tests that may run at the same time.
const SLOTS: usize = 4;

static FREE_SLOTS: Mutex<usize> = Mutex::new(SLOTS);
static SLOTS_FREED: Condvar = Condvar::new();

thread_local! {
    /// Each test has a thread of its own, so its permit is returned when the test ends.
    static PERMIT: OnceCell<Permit> = const { OnceCell::new() };
}

/// Waits until the calling test may start processes. Further calls from that test do nothing.
pub fn admit() {
    hold(1);
}

/// Waits until no other test is admitted. A test that needs many descriptors calls this first.
pub fn admit_alone() {
    hold(SLOTS);
}

fn hold(slots: usize) {
    PERMIT.with(|permit| {
        permit.get_or_init(|| Permit::acquire(slots));
    });
}

struct Permit {
    slots: usize,
}

impl Permit {
    fn acquire(slots: usize) -> Self {
        let free = FREE_SLOTS.lock().expect("no holder panics");
        let mut free =
            SLOTS_FREED.wait_while(free, |free| *free < slots).expect("no holder panics");
        *free -= slots;
        Self { slots }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *FREE_SLOTS.lock().expect("no holder panics") += self.slots;
        SLOTS_FREED.notify_all();
    }
}
