//! [`Moment`]: the state of a cluster at one time of a JSON trace.

use serde::Deserialize;
use std::collections::BTreeMap;

const MICROS_PER_MILLI: u64 = 1_000;

#[derive(Default)]
pub(super) struct Moment {
    pub(super) members: BTreeMap<u64, Member>,
    /// For each member, the first index of each term in its log, with the term.
    terms: BTreeMap<u64, Vec<(u64, u64)>>,
    /// The keyword and the keys of each active fault, by its number.
    faults: BTreeMap<u64, (String, BTreeMap<String, u64>)>,
    /// The latest responses to candidates since the previous frame.
    pub(super) ballots: Vec<Ballot>,
    /// The outcome of the latest heartbeat, by its sender and its receiver.
    pub(super) heartbeats: BTreeMap<(u64, u64), Heartbeat>,
    pub(super) request: Option<Request>,
}

#[derive(Deserialize)]
pub(super) struct Member {
    node: u64,
    pub(super) role: String,
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) last: u64,
    pub(super) commit: u64,
    pub(super) voters: Vec<u64>,
    pub(super) outgoing: Vec<u64>,
}

pub(super) struct Ballot {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) is_granted: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Heartbeat {
    Acknowledged,
    /// It was acknowledged before the previous frame.
    Old,
    Lost,
}

/// The client's latest request.
#[derive(Deserialize)]
pub(super) struct Request {
    what: String,
    value: u64,
    at: u64,
    response: Option<u64>,
}

#[derive(Deserialize)]
struct Line {
    t: u64,
    #[serde(flatten)]
    event: Event,
}

#[derive(Deserialize)]
#[serde(tag = "e", rename_all = "lowercase")]
enum Event {
    Member(Member),
    Log {
        node: u64,
        terms: Vec<(u64, u64)>,
    },
    Down {
        node: u64,
    },
    Begin {
        n: u64,
        what: String,
        with: BTreeMap<String, u64>,
    },
    End {
        n: u64,
    },
    Sent {
        kind: String,
        from: u64,
        to: u64,
        says: String,
    },
    Lost {
        kind: String,
        from: u64,
        to: u64,
    },
    Asks(Request),
    Answered {
        value: u64,
    },
    #[serde(other)]
    Other,
}

impl Moment {
    /// Returns the state at `at_ms`, with the ballots after `previous_ms`.
    pub(super) fn read(trace: &str, previous_ms: u64, at_ms: u64) -> serde_json::Result<Self> {
        let mut moment = Self::default();
        for line in trace.lines() {
            let Line { t, event } = serde_json::from_str(line)?;
            let millis = t.div_ceil(MICROS_PER_MILLI);
            if millis > at_ms {
                break;
            }

            moment.apply(event);
            if millis <= previous_ms {
                moment.leave_previous_frame();
            }
        }
        Ok(moment)
    }

    fn leave_previous_frame(&mut self) {
        self.ballots.clear();
        for heartbeat in self.heartbeats.values_mut() {
            if *heartbeat == Heartbeat::Acknowledged {
                *heartbeat = Heartbeat::Old;
            }
        }
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Member(member) => {
                self.members.insert(member.node, member);
            }
            Event::Log { node, terms } => {
                self.terms.insert(node, terms);
            }
            Event::Down { node } if let Some(member) = self.members.get_mut(&node) => {
                member.role = "down".to_owned();
            }

            Event::Begin { n, what, with } => {
                self.faults.insert(n, (what, with));
            }
            Event::End { n } => {
                self.faults.remove(&n);
            }

            Event::Sent { kind, from, to, says } if kind == "voted" => {
                self.ballots.retain(|earlier| (earlier.from, earlier.to) != (from, to));
                self.ballots.push(Ballot {
                    from,
                    to,
                    is_granted: says.to_lowercase().contains("granted"),
                });
            }
            Event::Sent { kind, from, to, .. } if kind == "heartbeat-ack" => {
                self.heartbeats.insert((to, from), Heartbeat::Acknowledged);
            }
            Event::Lost { kind, from, to } if kind == "heartbeat" => {
                self.heartbeats.insert((from, to), Heartbeat::Lost);
            }

            Event::Asks(request) => self.request = Some(request),
            Event::Answered { value } if let Some(request) = &mut self.request => {
                request.response = Some(value);
            }
            _ => {}
        }
    }

    pub(super) fn term_at(&self, member: u64, index: u64) -> u64 {
        let run = self.terms[&member].iter().rfind(|(first, _)| *first <= index);
        run.map_or(0, |(_, term)| *term)
    }

    /// Whether the link between two members is cut in both directions.
    pub(super) fn is_cut(&self, one: u64, other: u64) -> bool {
        self.faults.values().any(|(what, keys)| {
            let is_end = |key| [one, other].contains(&keys[key]);
            (what == "isolate" && is_end("member"))
                || (what == "part" && is_end("a") && is_end("b"))
        })
    }
}

impl Request {
    pub(super) fn describe(&self) -> String {
        let Self { value, at, .. } = self;
        match (self.what.as_str(), self.response) {
            ("read", Some(value)) => format!("Client: reads x={value} from member {at}"),
            ("read", None) => format!("Client: waits for a read from member {at}"),
            (_, Some(_)) => format!("Client: the write x={value} is acknowledged"),
            (_, None) => format!("Client: the write x={value} has no response"),
        }
    }
}
