//! [`Queryable`], the reads that a state offers to clients outside the members.

use crate::durable::Durable;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Typed reads for clients that are not members, and so can't pass a closure to `Node::read`.
/// Implement it for your [`StateMachine`](crate::StateMachine) or
/// [`DurableStateMachine`](crate::DurableStateMachine).
///
/// Queries are linearizable, and are not written to the log. Like commands, queries and answers are
/// encoded with postcard, so add new variants only at the end of an enum.
pub trait Queryable {
    /// A request for a part of the state.
    type Query: Serialize + DeserializeOwned + Send + 'static;
    /// The result of a query. Use a `Result` if a query can fail.
    type Answer: Serialize + DeserializeOwned + Send + 'static;

    /// Answers a query. The member applies no commands meanwhile, so keep it short. A panic fails
    /// only this query.
    fn query(&self, query: Self::Query) -> Self::Answer;
}

impl<D: Queryable> Queryable for Durable<D> {
    type Query = D::Query;
    type Answer = D::Answer;

    fn query(&self, query: D::Query) -> D::Answer {
        D::query(self, query)
    }
}
