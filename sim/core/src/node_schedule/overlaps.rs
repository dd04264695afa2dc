//! The public methods that the node simulator calls, and the faults that overlap those calls.

use crate::common::coverage::Coverage;
use crate::common::schedule::Class;

pub const REQUESTS_PLANNED: &str = "requests planned";
pub const REQUESTS_SENT: &str = "requests sent";
/// The beginning of the events that count the cells of the matrix.
pub(crate) const PREFIX: &str = "overlap: ";

/// The methods that end by the request timeout of their handle, and don't time out earlier.
pub const TIMED_METHODS: &str = "\
    Node::propose Node::propose_with Node::propose_batch Node::propose_batch_with Node::read \
    Node::read_lease Node::read_from Node::read_local Node::read_with Node::epoch Node::members \
    Node::members_with Node::version Node::invite Node::invite_as Node::revoke_sessions \
    Node::claim Node::propose_fenced Node::change_keys Node::transact Node::renew_key \
    Node::delete_counter Node::delete_counters Node::read_bounded \
    Client::propose Client::propose_within Client::propose_batch \
    Batcher::propose Batcher::propose_within Leadership::propose Leadership::propose_with \
    Leadership::propose_batch Leadership::propose_batch_with Claim::propose Claim::renew \
    Claim::renew_for Claim::release Tickets::issue Tickets::consume Tickets::withdraw \
    Tickets::count_valid Keys::rotate Keys::list Keys::revoke \
    Opener::open_linearizable";

/// The methods that have no timeout, or one of their own.
pub const OTHER_METHODS: &str = "\
    Node::stopped Node::shutdown Node::lead Node::change_members Node::change_members_with \
    Node::transfer Node::change_secrets Node::cluster_report Node::diagnose Node::backup \
    Node::backup_to Node::snapshot Node::verify Node::versions Node::raise_version Node::sessions \
    Node::call Node::serve_calls Node::respond_to_call Leadership::ended Claim::keep_alive \
    Opener::open Watch::next Subscription::next";

/// The columns of the matrix.
pub const CLASSES: [(Class, &str); 5] = [
    (Class::Link, "link"),
    (Class::Process, "process"),
    (Class::Disk, "disk"),
    (Class::Clock, "clock"),
    (Class::Operator, "operator"),
];

#[cfg(feature = "cli")]
const UNSENT_PERCENT_MAX: u64 = 5;

fn methods() -> impl Iterator<Item = &'static str> {
    TIMED_METHODS.split(' ').chain(OTHER_METHODS.split(' '))
}

/// Returns the event that counts the calls of `method` during a fault of the class in `column`.
#[must_use]
pub fn event(method: &str, column: &str) -> String {
    format!("{PREFIX}{method} during a fault of class {column}")
}

impl Coverage {
    fn count_of(&self, event: &str) -> u64 {
        self.others.get(event).copied().unwrap_or(0)
    }

    /// Returns the numbers of unsent and of planned requests, if any are planned.
    fn unsent_requests(&self) -> Option<(u64, u64)> {
        let planned = self.count_of(REQUESTS_PLANNED);
        (planned > 0).then(|| (planned - self.count_of(REQUESTS_SENT), planned))
    }

    /// Returns the empty cells of the matrix, and says so if too many requests were never sent.
    #[cfg(feature = "cli")]
    pub(crate) fn missing_overlaps(&self) -> Vec<String> {
        let Some((unsent, planned)) = self.unsent_requests() else { return Vec::new() };

        let cells = methods().flat_map(|method| CLASSES.map(|(_, column)| event(method, column)));
        let mut missing: Vec<_> = cells.filter(|cell| self.count_of(cell) == 0).collect();
        if 100 * unsent >= UNSENT_PERCENT_MAX * planned {
            missing.push(format!("{unsent} of {planned} planned requests"));
        }
        missing
    }

    /// Formats the number of calls of each method that have overlapped each class of fault.
    pub(crate) fn overlap_table(&self) -> String {
        let Some((unsent, planned)) = self.unsent_requests() else { return String::new() };

        let columns = CLASSES.map(|(_, column)| format!("{column:>10}")).concat();
        let mut out = format!("\n{:<31}{columns}\n", "calls during a fault");
        for method in methods() {
            let count = |column| self.count_of(&event(method, column));
            let cells = CLASSES.map(|(_, column)| format!("{:>10}", count(column))).concat();
            out.push_str(&format!("{method:<31}{cells}\n"));
        }
        out + &format!("{unsent} of {planned} planned requests were never sent\n")
    }
}
