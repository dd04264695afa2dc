//! Tracks the member whose code this thread is executing, so that a violation or a panic can name
//! the member. The event loops [`enter`] a member explicitly. Under madsim, the current task
//! identifies its machine.

use std::cell::Cell;

thread_local! {
    static ACTIVE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Restores the previously active member when it is dropped.
#[must_use]
pub struct Scope(Option<u64>);

impl Drop for Scope {
    fn drop(&mut self) {
        ACTIVE.set(self.0);
    }
}

/// Marks the member with this index as active until the scope ends.
pub fn enter(member_idx: usize) -> Scope {
    Scope(ACTIVE.replace(Some(member_idx as u64 + 1)))
}

/// Marks no member as active until the scope ends, as for a client's code.
pub(crate) fn leave() -> Scope {
    Scope(ACTIVE.take())
}

/// Returns the node id of the member that an event loop has entered.
pub fn id() -> Option<u64> {
    ACTIVE.get()
}

#[cfg(madsim)]
thread_local! {
    static MACHINE_NAMES: std::cell::RefCell<Vec<(madsim::task::NodeId, String)>> =
        const { std::cell::RefCell::new(Vec::new()) };
}

/// Records the name of a madsim machine of this thread's run.
#[cfg(madsim)]
pub fn name_machine(machine: madsim::task::NodeId, name: String) {
    MACHINE_NAMES.with_borrow_mut(|names| names.push((machine, name)));
}

/// Returns the name of the active member or machine, such as "member 2".
///
/// # Panics
/// Panics in madsim's executor, between two tasks.
pub fn name() -> Option<String> {
    #[cfg(madsim)]
    if madsim::runtime::Handle::try_current().is_ok() {
        let current = madsim::plugin::node();
        return MACHINE_NAMES.with_borrow(|names| {
            names.iter().find(|(machine, _)| *machine == current).map(|(_, name)| name.clone())
        });
    }
    id().map(|id| format!("member {id}"))
}
