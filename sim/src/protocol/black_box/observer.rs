//! Checks and measures what the members of any protocol show to the outside: commits and leaders.

use crate::checkers::describe;
use crate::common::violation::Violation;
use std::collections::BTreeMap;

/// A command or a read that a member has received.
struct Attempt {
    member: usize,
    /// The size of a command, or 0 for a read.
    bytes: usize,
    /// The number of commands that a read must observe.
    acknowledged: usize,
}

/// The history of one run. Members are identified by their index.
pub(crate) struct Observer {
    /// All commands and reads by their number. The first eight bytes of a command hold its number.
    attempts: Vec<Attempt>,
    /// The numbers of the attempts that the receiving process has committed or served.
    pub(crate) responses: Vec<usize>,
    /// The length of the log up to the last command that has had a response.
    acknowledged: usize,
    /// The numbers of the committed commands, each with the member that committed it first.
    log: Vec<(u64, usize)>,
    /// The number of commands that each member's current process has committed.
    positions: Vec<usize>,
    /// The number of attempts before each member's current process started.
    attempts_at_start: Vec<usize>,
    /// The term in which each member considers itself the leader.
    claims: Vec<Option<u64>>,
    /// The leader of each term, and the time of its election.
    pub(crate) elections: BTreeMap<u64, (usize, u64)>,
    /// The beginning and the end of each period without a leader in the newest term.
    pub(crate) leaderless: Vec<(u64, u64)>,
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
            attempts_at_start: vec![0; members],
            claims: vec![None; members],
            elections: BTreeMap::new(),
            leaderless: vec![(0, u64::MAX)],
            bytes_to: vec![0; members],
        }
    }

    pub(crate) const fn commits(&self) -> u64 {
        self.log.len() as u64
    }

    /// Returns the id of a member that has committed at most `commits` commands.
    pub(super) fn member_without_more_than(&self, commits: u64) -> Option<usize> {
        self.positions.iter().position(|count| *count as u64 <= commits).map(|member| member + 1)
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
    pub(super) fn violation(&self, checker: &'static str, message: &str) -> Violation {
        let voters = describe::list(1..=self.claims.len());
        let claims = (1..).zip(&self.claims);
        let leaders = claims.filter_map(|(id, term)| Some(format!("{id} in term {}", (*term)?)));
        let leaders = describe::members(leaders);
        let says = format!("{message}; the voters are {voters}, led by {leaders}");
        Violation { checker, says }
    }

    /// Returns a new command for `member`: a unique number, padded with zeros to `bytes` bytes.
    pub(super) fn new_command(&mut self, member: usize, bytes: u64) -> Vec<u8> {
        let mut command = (self.attempts.len() as u64).to_le_bytes().to_vec();
        let bytes = usize::try_from(bytes).expect("the size is limited").max(command.len());
        command.resize(bytes, 0);

        self.attempts.push(Attempt { member, bytes, acknowledged: self.acknowledged });
        command
    }

    /// Returns the number of a new read at `member`.
    pub(super) fn new_read(&mut self, member: usize) -> u64 {
        self.attempts.push(Attempt { member, bytes: 0, acknowledged: self.acknowledged });
        self.attempts.len() as u64 - 1
    }

    /// Checks that a read observes every command that was acknowledged before the read began.
    pub(super) fn on_read(&mut self, member: usize, number: u64) -> Result<(), Violation> {
        let number = usize::try_from(number).unwrap_or(usize::MAX);
        // Commands and reads share one numbering, and only a read has no bytes.
        let read = self.attempts.get(number).filter(|attempt| attempt.bytes == 0);
        let required = read.expect("the number belongs to a read").acknowledged;

        let id = member + 1;
        let observed = self.positions[member];
        if observed < required {
            let says = format!("member {id} reads {observed} of {required} acknowledged commands");
            return Err(self.violation("linearizability", &says));
        }

        self.responses.push(number);
        Ok(())
    }

    /// Checks and records a member's next committed command.
    pub(super) fn on_commit(&mut self, member: usize, command: &[u8]) -> Result<(), Violation> {
        let id = member + 1;
        let position = self.positions[member];

        // A command begins with the number of its proposal.
        let number = command.first_chunk().map_or(u64::MAX, |bytes| u64::from_le_bytes(*bytes));
        let index = usize::try_from(number).unwrap_or(usize::MAX);
        let proposal = self.attempts.get(index).filter(|attempt| attempt.bytes == command.len());
        let Some(proposal) = proposal else {
            let says =
                format!("member {id} commits {} bytes that no client has proposed", command.len());
            return Err(self.violation("validity", &says));
        };

        // Only the process that has received the command responds to its client.
        if proposal.member == member && index >= self.attempts_at_start[member] {
            self.responses.push(index);
            self.acknowledged = self.acknowledged.max(position + 1);
        }

        // The first member to reach a position sets the command that all others must commit there.
        self.positions[member] += 1;
        match self.log.get(position) {
            None => self.log.push((number, member)),
            Some((expected, _)) if *expected == number => {}
            Some((expected, first)) => {
                let says = format!(
                    "member {id} commits command {number} at position {}, where member {} has \
                     committed command {expected}",
                    position + 1,
                    first + 1
                );
                return Err(self.violation("agreement", &says));
            }
        }
        Ok(())
    }

    /// Checks and records the term in which a member considers itself the leader.
    pub(super) fn on_leadership(
        &mut self,
        now: u64,
        member: usize,
        term: Option<u64>,
    ) -> Result<(), Violation> {
        if std::mem::replace(&mut self.claims[member], term) == term {
            return Ok(());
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
        Ok(())
    }

    /// Records that a member's process has ended. Its next process commits the log again from the
    /// start, and owes no response to earlier requests.
    pub(super) fn on_stop(&mut self, now: u64, member: usize) {
        self.positions[member] = 0;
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
