//! Recognizes the moments at which a fault may matter, from what any protocol shows: who sends to
//! whom, who leads, who writes and who commits.

/// Something that a member has done, as the outside sees it. Members are given by their index.
#[derive(Clone, Copy)]
pub(in crate::protocol) enum Sign {
    Restarted(usize),
    Wrote(usize),
    Sent {
        from: usize,
        to: usize,
    },
    Won(usize),
    /// The member is the first to commit a command.
    Committed(usize),
    Restored(usize),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A member that does not lead has sent to several others at once.
    Campaigns,
    /// A member has sent to one other, and neither of them leads.
    Votes,
    Wins,
    /// A member has sent to a leader for the first time since it wrote.
    Acknowledges,
    Commits,
    Restarts,
    Restores,
    /// Any time.
    Random,
}

pub(super) const KINDS: [Kind; 8] = [
    Kind::Campaigns,
    Kind::Votes,
    Kind::Wins,
    Kind::Acknowledges,
    Kind::Commits,
    Kind::Restarts,
    Kind::Restores,
    Kind::Random,
];

/// A moment in the life of a member. Members are given by their ids.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) kind: Kind,
    pub(super) member: u64,
    /// The leader or the candidate that relies on what the member has done, if one is known.
    pub(super) head: Option<u64>,
}

/// Turns signs into moments.
#[derive(Default)]
pub(super) struct Watcher {
    /// The members that have written since they last sent to a leader.
    writers: Vec<usize>,
}

impl Watcher {
    /// Returns the moments that the signs of one event reveal. `leaders` claim to lead.
    pub(super) fn classify(&mut self, signs: &[Sign], leaders: &[u64]) -> Vec<Moment> {
        let id = |member: usize| member as u64 + 1;
        let leads = |member| leaders.contains(&id(member));
        let is_broadcast = |sender, receiver| {
            let mut receivers = signs.iter().filter_map(|sign| match *sign {
                Sign::Sent { from, to } if from == sender => Some(to),
                _ => None,
            });
            receivers.any(|to| to != receiver)
        };

        let mut moments = Vec::new();
        for sign in signs {
            let (kind, member, head) = match *sign {
                Sign::Wrote(member) => {
                    self.writers.retain(|writer| *writer != member);
                    self.writers.push(member);
                    continue;
                }
                Sign::Restarted(member) => (Kind::Restarts, member, None),
                Sign::Restored(member) => (Kind::Restores, member, None),
                Sign::Won(member) => (Kind::Wins, member, Some(member)),
                Sign::Committed(member) => (Kind::Commits, member, Some(member)),
                Sign::Sent { from, .. } if leads(from) => continue,
                Sign::Sent { from, to } if is_broadcast(from, to) => {
                    (Kind::Campaigns, from, Some(from))
                }
                Sign::Sent { from, to } if !leads(to) => (Kind::Votes, from, Some(to)),
                Sign::Sent { from, to } if self.writers.contains(&from) => {
                    self.writers.retain(|writer| *writer != from);
                    (Kind::Acknowledges, from, Some(to))
                }
                Sign::Sent { .. } => continue,
            };

            let moment = Moment { kind, member: id(member), head: head.map(id) };
            if !moments.contains(&moment) {
                moments.push(moment);
            }
        }
        moments
    }
}
