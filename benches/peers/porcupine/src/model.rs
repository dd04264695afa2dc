//! The sequential specification of one key or counter, according to the manual's HTTP reference.

use porcupine_rs::Model;

/// The model for porcupine-rs.
#[derive(Clone, Debug)]
pub(crate) struct Store;

/// The contents of a key or a counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Contents {
    #[default]
    Absent,
    Text(String),
    Number(i64),
}

/// A request, and its reply if the outcome is known.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    pub(crate) request: Request,
    pub(crate) reply: Option<Reply>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    GetKey,
    PutKey(String),
    DeleteKey,
    GetCounter,
    AddToCounter(i64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    NotFound,
    Text(String),
    Number(i64),
}

impl Exchange {
    pub(crate) fn is_unanswered_read(&self) -> bool {
        self.reply.is_none() && matches!(self.request, Request::GetKey | Request::GetCounter)
    }
}

impl Model for Store {
    type State = Contents;
    type Op = Exchange;
    type Metadata = ();

    fn init() -> Contents {
        Contents::Absent
    }

    fn step(contents: &Contents, exchange: &Exchange) -> (bool, Contents) {
        let mut contents = contents.clone();
        let expected = execute(&mut contents, &exchange.request);

        let is_allowed = exchange.reply.as_ref().is_none_or(|reply| *reply == expected);
        (is_allowed, contents)
    }

    fn describe_operation(exchange: &Exchange) -> String {
        match &exchange.reply {
            Some(reply) => format!("{:?} -> {reply:?}", exchange.request),
            None => format!("{:?} -> unknown", exchange.request),
        }
    }
}

/// Executes a request as a single server would.
fn execute(contents: &mut Contents, request: &Request) -> Reply {
    // A counter that does not exist reads as 0.
    let count = if let Contents::Number(count) = contents { *count } else { 0 };

    match request {
        Request::GetKey => match contents {
            Contents::Text(text) => Reply::Text(text.clone()),
            _ => Reply::NotFound,
        },
        Request::PutKey(text) => {
            *contents = Contents::Text(text.clone());
            Reply::Done
        }
        Request::DeleteKey => match std::mem::take(contents) {
            Contents::Absent => Reply::NotFound,
            _ => Reply::Done,
        },
        Request::GetCounter => Reply::Number(count),
        Request::AddToCounter(amount) => {
            *contents = Contents::Number(count + amount);
            Reply::Number(count + amount)
        }
    }
}
