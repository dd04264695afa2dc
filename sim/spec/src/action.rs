//! The actions, and the transition function.

use crate::{Bound, Check, Cluster, Configuration, Entry, Id, Index, Record};
use crate::{Term, Time, WitnessMode};

/// Declares each action with its parameters, the function that defines it, and a description.
macro_rules! actions {
    ($($name:ident $(($($field:ident: $type:ty),*))? => $function:ident, $text:literal;)*) => {
        /// One step of one member.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Action {
            $(#[doc = concat!("The member ", $text, ".")] $name $(($($type),*))?,)*
        }

        impl Cluster {
            /// Lets the member `me` take a step.
            ///
            /// # Errors
            /// Returns the rule that forbids the step, and then leaves the state unchanged.
            pub fn step(&mut self, me: Id, action: &Action) -> Check {
                match action {
                    $(Action::$name $(($($field),*))? =>
                        self.$function(me $($(, $field.clone())*)?),)*
                }
            }
        }

        impl Action {
            /// The names of all actions, for coverage tables.
            pub const NAMES: &[&str] = &[$(concat!("step ", stringify!($name))),*];

            /// Returns this action's position in [`NAMES`](Self::NAMES).
            #[must_use]
            pub const fn ordinal(&self) -> usize {
                enum Ordinal { $($name),* }
                match self { $(Self::$name { .. } => Ordinal::$name as usize,)* }
            }

            /// Describes the step, without its subject. `#2` stands for the member with id 2.
            #[must_use]
            #[expect(unused_variables, reason = "some descriptions omit a parameter")]
            pub fn describe(&self) -> String {
                match self { $(Self::$name $(($($field),*))? => format!($text),)* }
            }
        }
    };
}

actions! {
    // election.rs
    EnterTerm(term: Term) => enter_term, "enters term {term}";
    PreVote(to: Id, log: Entry) => pre_vote, "grants #{to} a pre-vote for a log up to {log}";
    Campaign => campaign, "campaigns";
    Grant(candidate: Id) => grant, "votes for #{candidate}";
    SendVote(term: Term, to: Id) => send_vote, "sends its vote of term {term} for #{to}";
    CountVote(voter: Id) => count_vote, "counts the vote of #{voter}";
    Lead => lead, "becomes the leader";
    StepDown => step_down, "steps down";
    Transfer(to: Id) => transfer, "transfers leadership to #{to}";
    HandOver(voter: Id, delay: Time, other: Time) => hand_over, "yields to the quorum of #{voter}";
    // replication.rs
    Bootstrap(first: Entry, voters: Configuration) => bootstrap, "begins its log with {first}";
    Append => append, "appends a command";
    Reconfigure(next: Configuration) => reconfigure, "appends a configuration";
    Send(to: Id, index: Index) => send, "sends the entries up to {index} to #{to}";
    Accept(last: Entry) => accept, "accepts the entries up to {last}";
    Acknowledge(term: Term, index: Index) => acknowledge, "acknowledges {index} in term {term}";
    Commit(index: Index) => commit, "commits index {index}";
    SendCommit(term: Term, to: Id, index: Index) => send_commit, "lets #{to} commit {index}";
    LearnCommit(index: Index) => learn_commit, "adopts the commit index {index}";
    Install(last: Entry) => install, "installs a snapshot that ends with {last}";
    Apply(index: Index) => apply, "applies the entries up to {index}";
    SetWitnessMode(mode: WitnessMode) => set_witness_mode, "changes the witness's mode";
    ReportRedundancy => report_redundancy, "reports redundancy";
    // storage.rs
    Write(record: Record) => write, "writes {record}";
    Sync(count: usize) => sync, "syncs {count} writes";
    Restart(record: Record, commit: Index) => restart, "recovers {record}, committed to {commit}";
    Corrupt(log: Entry, lost: Entry) => corrupt, "salvages its log up to {log} of {lost}";
    Withdraw(index: Index) => withdraw, "withdraws its acknowledgements beyond {index}";
    FinishRepair => finish_repair, "finishes its repair";
    // reads.rs
    Heartbeat(clock: Time) => heartbeat, "starts a heartbeat round";
    Promise(round: usize, duration: Time) => promise, "acknowledges heartbeat round {round}";
    RecordPromise(duration: Time) => record_promise, "changes the record of its promises";
    Read(arrival: (usize, Index), index: Index) => read, "confirms a read at index {index}";
    LeaseRead(clock: Time, index: Index) => lease_read, "serves a lease read at index {index}";
    // rollback.rs
    Remember(peer: Id, bound: Bound) => remember, "raises its bound for #{peer}";
    Connect(peer: Id) => connect, "connects to #{peer}";
    Disconnect(peer: Id) => disconnect, "disconnects from #{peer}";
    ReceiveReport(from: Id, peer: Id) => receive_report, "gets the report of #{from} on #{peer}";
    Follow => follow, "begins to accept a leader's messages";
    PollTimeout(from: Id, peer: Id) => poll_timeout, "stops waiting for #{from}";
    Revert(copy: Record) => revert, "is reverted to {copy}";
}
