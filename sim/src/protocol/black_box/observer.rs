//! Checks and measures what the members of any protocol show to the outside: commits and leaders.

use super::payloads;
use crate::checkers::describe;
use crate::common::violation::Violation;
use std::collections::BTreeMap;
use std::num::NonZeroUsize;

/// A command or a read that a member has received.
struct Attempt {
    member: usize,
    /// The size of a command, or 0 for a read.
    bytes: usize,
    /// The number of commands that a read must observe.
    acknowledged: usize,
    /// The command's position in the log, from 1, once it is committed.
    position: Option<NonZeroUsize>,
}

/// The history of one run. Members are identified by their index.
pub(crate) struct Observer {
    /// All commands and reads by their number.
    attempts: Vec<Attempt>,
    /// The numbers of the attempts that the receiving process has committed or served.
    pub(crate) responses: Vec<usize>,
    /// The length of the log that a client has seen, in the response to a command or a read.
    acknowledged: usize,
    /// The numbers of the committed commands, each with the member that committed it first.
    log: Vec<(usize, usize)>,
    /// The number of commands that each member's current process has committed.
    positions: Vec<usize>,
    /// The same at its latest commit, and so without any snapshot that it has restored since.
    commit_positions: Vec<usize>,
    /// The number of attempts before each member's current process started.
    attempts_at_start: Vec<usize>,
    /// The term in which each member considers itself the leader.
    claims: Vec<Option<u64>>,
    /// The leader of each term, and the time of its election.
    pub(crate) elections: BTreeMap<u64, (usize, u64)>,
    /// The beginning and the end of each period without a leader in the newest term.
    pub(crate) leaderless: Vec<(u64, u64)>,
    /// The number of snapshots that members have restored.
    pub(super) restores: u64,
    /// The bytes that were sent to each member.
    pub(crate) bytes_to: Vec<u64>,
}

impl Observer {
    pub(super) fn new(members: usize) -> Self {
        Self {
            attempts: Vec::new(),
            responses: Vec::new(),
            acknowledged: 0,
            log: Vec::new(),
            positions: vec![0; members],
            commit_positions: vec![0; members],
            attempts_at_start: vec![0; members],
            claims: vec![None; members],
            elections: BTreeMap::new(),
            leaderless: vec![(0, u64::MAX)],
            restores: 0,
            bytes_to: vec![0; members],
        }
    }

    pub(crate) const fn commits(&self) -> u64 {
        self.log.len() as u64
    }

    /// Returns the number of commands in a member's state.
    pub(super) fn position(&self, member: usize) -> usize {
        self.positions[member]
    }

    /// Returns the position of the latest command that a member's current process has committed.
    pub(super) fn commit_position(&self, member: usize) -> usize {
        self.commit_positions[member]
    }

    /// Returns the number that the next command or read gets.
    pub(super) const fn next_number(&self) -> usize {
        self.attempts.len()
    }

    /// Returns the ids of the members that claim to lead, in the order of their terms.
    pub(super) fn claimants(&self) -> Vec<u64> {
        let mut claims: Vec<_> =
            self.claims.iter().zip(1..).filter(|(term, _)| term.is_some()).collect();
        claims.sort_unstable();
        claims.into_iter().map(|(_, id)| id).collect()
    }

    pub(super) fn is_leader(&self, member: usize) -> bool {
        self.claims[member].is_some()
    }

    /// Returns the id of the member that leads in the newest term that has had a leader.
    pub(crate) fn leader(&self) -> Option<u64> {
        let (term, (member, _)) = self.elections.last_key_value()?;
        (self.claims[*member] == Some(*term)).then_some(*member as u64 + 1)
    }

    /// Returns a violation that also names the voters, and the members that claim to lead.
    #[track_caller]
    pub(super) fn violation(&self, checker: &'static str, message: &str) -> Violation {
        let voters = describe::list(1..=self.claims.len());
        let claims = (1..).zip(&self.claims);
        let leaders = claims.filter_map(|(id, term)| Some(format!("{id} in term {}", (*term)?)));
        let leaders = describe::members(leaders);
        let says = format!("{message}; the voters are {voters}, led by {leaders}");
        Violation::found(checker, says)
    }

    /// Returns a new command of at least `bytes` bytes for `member`.
    pub(super) fn new_command(&mut self, member: usize, bytes: u64) -> Vec<u8> {
        let bytes = usize::try_from(bytes).expect("the size is limited");
        let command = payloads::command(self.attempts.len(), bytes);
        self.add_attempt(member, command.len());
        command
    }

    /// Returns the number of a new read at `member`.
    pub(super) fn new_read(&mut self, member: usize) -> u64 {
        self.add_attempt(member, 0);
        self.attempts.len() as u64 - 1
    }

    fn add_attempt(&mut self, member: usize, bytes: usize) {
        let acknowledged = self.acknowledged;
        self.attempts.push(Attempt { member, bytes, acknowledged, position: None });
    }

    pub(super) fn is_read(&self, number: usize) -> bool {
        self.attempts.get(number).is_some_and(|attempt| attempt.bytes == 0)
    }

    /// Checks that a read observes every command that a client had seen before the read began.
    pub(super) fn on_read(&mut self, member: usize, number: u64) -> Result<(), Violation> {
        let id = member + 1;
        let Some(number) = usize::try_from(number).ok().filter(|number| self.is_read(*number))
        else {
            let says = format!("member {id} finishes read {number}, which no client has started");
            return Err(self.violation("validity", &says));
        };

        let required = self.attempts[number].acknowledged;
        let observed = self.positions[member];
        if observed < required {
            let says = format!("member {id} reads {observed} of {required} acknowledged commands");
            return Err(self.violation("linearizability", &says));
        }

        self.acknowledged = self.acknowledged.max(observed);
        self.responses.push(number);
        Ok(())
    }

    /// Checks and records a member's next committed command.
    pub(super) fn on_commit(&mut self, member: usize, command: &[u8]) -> Result<(), Violation> {
        let number = self.identify(member, command)?;
        let position = self.positions[member];
        self.check_position(member, number, position)?;

        // The first member to reach a position sets the command that all others must commit there.
        self.positions[member] += 1;
        self.commit_positions[member] = position + 1;
        if position == self.log.len() {
            self.log.push((number, member));
            self.attempts[number].position = NonZeroUsize::new(position + 1);
        }

        // Only the process that has received the command responds to its client.
        if self.attempts[number].member == member && number >= self.attempts_at_start[member] {
            self.responses.push(number);
            self.acknowledged = self.acknowledged.max(position + 1);
        }
        Ok(())
    }

    /// Returns the number of the proposal that has exactly the bytes of `command`.
    fn identify(&self, member: usize, command: &[u8]) -> Result<usize, Violation> {
        let is_intact = |number: &usize| {
            let proposal = self.attempts.get(*number).filter(|attempt| attempt.bytes > 0);
            proposal.is_some_and(|proposal| command == payloads::command(*number, proposal.bytes))
        };

        payloads::command_number(command).filter(is_intact).ok_or_else(|| {
            let command = payloads::describe(command);
            let says =
                format!("member {} commits {command}, which no client has proposed", member + 1);
            self.violation("validity", &says)
        })
    }

    /// Checks that the command with this number belongs at this index of the log.
    fn check_position(&self, member: usize, number: usize, index: usize) -> Result<(), Violation> {
        let commit = || format!("member {} commits command {number}", member + 1);

        match (self.log.get(index), self.attempts[number].position) {
            (Some((expected, first)), _) if *expected != number => {
                let first = first + 1;
                let says = format!(
                    "{} in place of command {expected}, which member {first} has committed at \
                     position {} among the commands",
                    commit(),
                    index + 1
                );
                Err(self.violation("agreement", &says))
            }
            (None, Some(earlier)) => {
                let says =
                    format!("{} again, although it is already at position {earlier}", commit());
                Err(self.violation("validity", &says))
            }
            _ => Ok(()),
        }
    }

    /// Returns the snapshot of a member's state.
    pub(super) fn snapshot_of(&self, member: usize) -> Vec<u8> {
        payloads::snapshot(self.positions[member])
    }

    /// Checks and records that a member has replaced its state by a snapshot.
    pub(super) fn on_restore(&mut self, member: usize, snapshot: &[u8]) -> Result<(), Violation> {
        let id = member + 1;
        let commands = payloads::snapshot_commands(snapshot);
        let Some(commands) = commands.filter(|commands| *commands <= self.log.len()) else {
            let snapshot = payloads::describe(snapshot);
            let says = format!("member {id} restores {snapshot}, which is no member's snapshot");
            return Err(self.violation("snapshots", &says));
        };

        let applied = self.positions[member];
        if commands < applied {
            let says = format!(
                "member {id} restores a snapshot of {commands} commands, although it has \
                 committed {applied}"
            );
            return Err(self.violation("snapshots", &says));
        }

        self.positions[member] = commands;
        self.restores += 1;
        Ok(())
    }

    /// Checks and records the term in which a member considers itself the leader. Returns whether
    /// it has just been elected.
    pub(super) fn on_leadership(
        &mut self,
        now: u64,
        member: usize,
        term: Option<u64>,
    ) -> Result<bool, Violation> {
        if std::mem::replace(&mut self.claims[member], term) == term {
            return Ok(false);
        }

        if let Some(term) = term {
            let (first, _) = *self.elections.entry(term).or_insert((member, now));
            if first != member {
                let says =
                    format!("members {} and {} both lead in term {term}", first + 1, member + 1);
                return Err(self.violation("election safety", &says));
            }
        }

        self.track_leaderless(now);
        Ok(term.is_some())
    }

    /// Records that a member's process has ended. Its next process commits the log again from the
    /// start, and owes no response to earlier requests.
    pub(super) fn on_stop(&mut self, now: u64, member: usize) {
        self.positions[member] = 0;
        self.commit_positions[member] = 0;
        self.claims[member] = None;
        self.attempts_at_start[member] = self.attempts.len();
        self.track_leaderless(now);
    }

    /// Begins or ends a period without a leader. A period that is still open ends at `u64::MAX`.
    fn track_leaderless(&mut self, now: u64) {
        let has_leader = self.leader().is_some();
        match self.leaderless.last_mut() {
            Some((_, end @ u64::MAX)) if has_leader => *end = now,
            Some((_, u64::MAX)) => {}
            _ if has_leader => {}
            _ => self.leaderless.push((now, u64::MAX)),
        }
    }
}
