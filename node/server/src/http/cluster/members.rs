//! The handlers of `/v1/members` and `/v1/transfer`, which list and change the membership and
//! transfer leadership.

use crate::http::headers::CommonHeaders;
use crate::http::idempotency::{Attempt, IdempotencyKey, IdempotentOperation};
use crate::http::input::{BodyInput, Query};
use crate::http::{App, conditions, input};
use crate::json::from_json;
use crate::web::response::{Problem, json_response};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Response;
use holm_raft_core::Index;
use holm_runtime::cluster::members::{
    Change, ChangeOptions, IncarnationNumber, Members, MembershipError, NewMember, Promotion,
    Refusal, StorageKind,
};
use holm_runtime::cluster::topology::Link;
use holm_runtime::cluster::topology::Member;
use holm_runtime::handle::read::{Consistency, ReadOptions};
use holm_runtime::join::TicketKind;
use holm_runtime::session::TicketError;
use holm_runtime::{FaultTolerance, WitnessStatus};
use serde::{Deserialize, Serialize};
use serde_json::json;

/// The id that stands for no known leader in the record of a transfer. Member ids start at 1.
const NO_LEADER: u64 = 0;

/// The response to `GET /v1/members`.
#[derive(Serialize, Deserialize)]
pub struct MemberList {
    /// The members, and the log index of their configuration.
    #[serde(flatten)]
    pub members: Members,
    /// The state of the witness, or `None` if the cluster has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witness: Option<WitnessStatus>,
    /// The losses of a member or a site that the cluster would survive, or `None` while the
    /// responding member knows no leader.
    pub fault_tolerance: Option<FaultTolerance>,
}

/// The whole response: the [`MemberList`] that `holm members list` prints, and the links.
#[derive(Serialize, Deserialize)]
pub struct MembersAndLinks {
    /// The other fields.
    #[serde(flatten)]
    pub list: MemberList,
    /// The dialing rules of the responding member.
    pub links: Vec<Link>,
}

/// The JSON body of a membership change.
#[derive(Deserialize)]
#[serde(tag = "change", rename_all = "lowercase", deny_unknown_fields)]
enum ChangeBody {
    Add {
        incarnation: IncarnationNumber,
        member: Member,
        #[serde(default)]
        storage: StorageKind,
        #[serde(default)]
        votes: Promotion,
    },
    Promote {
        node: u64,
    },
    Demote {
        node: u64,
    },
    Remove {
        node: u64,
    },
    Replace {
        incarnation: IncarnationNumber,
        member: Member,
        #[serde(default)]
        storage: StorageKind,
    },
    Readmit {
        node: u64,
    },
}

impl From<ChangeBody> for Change {
    fn from(body: ChangeBody) -> Self {
        match body {
            ChangeBody::Add { incarnation, member, storage, votes } => {
                Self::Add { new: NewMember { incarnation, member, storage }, votes }
            }
            ChangeBody::Promote { node } => Self::Promote { node },
            ChangeBody::Demote { node } => Self::Demote { node },
            ChangeBody::Remove { node } => Self::Remove { node },
            ChangeBody::Replace { incarnation, member, storage } => {
                Self::Replace { new: NewMember { incarnation, member, storage } }
            }
            ChangeBody::Readmit { node } => Self::Readmit { node },
        }
    }
}

/// Handles `GET /v1/members`: returns the membership at the requested consistency level.
pub(crate) async fn list(
    State(app): State<App>,
    RawQuery(query): RawQuery,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["consistency", "max_staleness_ms", "timeout_ms"])?;
    let options = query.read_options()?;

    let members =
        app.node.members_with(options).await.map_err(|error| Problem::from_read_error(&error))?;
    let witness = app.node.witness();
    let fault_tolerance = app.node.fault_tolerance();
    let list = MemberList { members, witness, fault_tolerance };
    Ok(json_response(StatusCode::OK, &MembersAndLinks { list, links: app.node.links.clone() }))
}

/// Handles `POST /v1/members`: applies one membership change. With an idempotency key, a retry
/// detects whether an earlier attempt has already changed the membership.
pub(crate) async fn change(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["expect", "allow", "timeout_ms"])?;
    let key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    let options = ChangeOptions {
        expect: query.expected_index()?,
        allow: query.allowed_risks()?,
        timeout: query.timeout()?,
    };

    let body = input::read_body(body)?;
    let change: ChangeBody = from_json(&body).map_err(|error| {
        let hint = "send one change as JSON, such as {\"change\":\"promote\",\"node\":4}";
        Problem::bad_request(format!("the body is not a valid membership change: {error}"), hint)
    })?;

    // `request` describes this request, so that reuse of the idempotency key for a different
    // request is detected. The first attempt records the membership's log index, from which a retry
    // can tell whether the membership has changed since.
    let node = app.node_with_timeout(options.timeout);
    let fingerprint = query.fingerprint();
    let request = [&b"change members"[..], fingerprint.as_bytes(), &body];
    let membership_index = async {
        let local_read = ReadOptions { consistency: Consistency::Local, timeout: None };
        node.members_with(local_read).await.map(|members| members.index)
    };
    let operation = IdempotentOperation::begin(&node, key, &request, membership_index).await?;

    let result = match &operation.attempt {
        Attempt::Completed(response_body) => {
            return Ok(json_response(StatusCode::OK, response_body));
        }
        Attempt::Retry { baseline: initial_index } => {
            node.retry_change_members(change.into(), options, Index(*initial_index)).await
        }
        Attempt::First => node.change_members_with(change.into(), options).await,
    };
    let index = result.map_err(|error| Problem::from_membership_error(&error))?;
    Ok(operation.complete(&json!({ "index": index.0 })).await)
}

/// Handles `POST /v1/members/invite`: creates a single-use join ticket for a voter, a learner or a
/// witness (a voter without data).
pub(crate) async fn invite(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let params = ["node", "learner", "witness", "ttl_s", "timeout_ms"];
    let query = Query::parse(query.as_deref(), &params)?;
    let key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    let node = app.node_with_timeout(query.timeout()?);
    input::require_empty_body(body)?;

    let ttl = query.ttl()?;
    let member = query.member("node")?;
    let kind = match (query.flag("learner")?, query.flag("witness")?) {
        (false, false) => TicketKind::Voter,
        (true, false) => TicketKind::Learner,
        (false, true) => TicketKind::Witness,
        (true, true) => {
            let hint = "specify either learner or witness";
            return Err(Problem::bad_request("a witness votes, so it can't stay a learner", hint));
        }
    };

    // `request` describes this request, so that reuse of the idempotency key for a different
    // request is detected.
    let fingerprint = query.fingerprint();
    let request = [&b"invite"[..], fingerprint.as_bytes()];

    // A retry of an invitation has no earlier state to compare with, so 0 is recorded in its place.
    let no_state = async { Ok(0) };
    let operation = IdempotentOperation::begin(&node, key, &request, no_state).await?;
    if let Attempt::Completed(response_body) = &operation.attempt {
        return Ok(json_response(StatusCode::OK, response_body));
    }

    // A cluster has at most one witness, and no member changes between witness and data member.
    // The join would be refused too, but only after the operator has set up the new machine.
    let members = node.members_local().await.unwrap_or_default();
    if kind == TicketKind::Witness {
        check_witness_invitation(&members, member)?;
    } else if let Some(id) = witness_id(&members)
        && member == Some(id)
    {
        return Err(witness_exists_error(id));
    }

    // If an earlier attempt created a ticket but did not store its response, no client holds that
    // ticket, so creating another one is safe.
    let ticket = node.invite_as(kind, member, ttl).await.map_err(|error| match error {
        TicketError::Node(error) => Problem::from_write_error(&error),
        error => Problem::unavailable(error.to_string(), "wait until some tickets expire"),
    })?;

    let response_body = json!({ "ticket": *ticket.reveal(), "node": ticket.node,
        "ttl_s": ttl.as_secs() });
    Ok(operation.complete(&response_body).await)
}

/// Checks that a witness (a voter without data) may join under the id `invited`, or under a new id
/// if that is `None`. A cluster has at most one witness, and a data member can't become one.
fn check_witness_invitation(members: &Members, invited: Option<u64>) -> Result<(), Problem> {
    let exists = |id| members.members.iter().any(|member| member.node == id);
    match (witness_id(members), invited) {
        (Some(id), _) if invited != Some(id) => Err(witness_exists_error(id)),
        (None, Some(id)) if exists(id) => {
            let detail = format!("member {id} holds data, and can't become a witness");
            let hint = "invite the witness under a new id, and then remove this member";
            Err(Problem::new(StatusCode::CONFLICT, "refused", detail, hint))
        }
        _ => Ok(()),
    }
}

fn witness_id(members: &Members) -> Option<u64> {
    members.members.iter().find(|member| member.is_witness()).map(|witness| witness.node)
}

fn witness_exists_error(id: u64) -> Problem {
    let detail = format!("member {id} is already the witness");
    let hint = format!("to replace it, invite a witness with its id (--witness --id {id})");
    Problem::new(StatusCode::CONFLICT, "refused", detail, hint)
}

/// Handles `POST /v1/transfer`: transfers leadership to the member `to`, or to a member that the
/// leader chooses.
pub(crate) async fn transfer(
    State(app): State<App>,
    RawQuery(query): RawQuery,
    headers: CommonHeaders,
    body: BodyInput,
) -> Result<Response, Problem> {
    let query = Query::parse(query.as_deref(), &["to", "timeout_ms"])?;
    let key = IdempotencyKey::from_headers(&headers)?;
    conditions::reject_conditional_headers(&headers)?;
    let node = app.node_with_timeout(query.timeout()?);
    input::require_empty_body(body)?;
    let to = query.member("to")?;

    // The first attempt records the leader, so that a retry can tell whether leadership has moved.
    let initial_leader = async { Ok(node.status().borrow().leader.unwrap_or(NO_LEADER)) };

    // `request` describes this request, so that reuse of the idempotency key for a different
    // request is detected.
    let fingerprint = query.fingerprint();
    let request = [&b"transfer"[..], fingerprint.as_bytes()];
    let operation = IdempotentOperation::begin(&node, key, &request, initial_leader).await?;

    let current_leader = node.status().borrow().leader;
    let leader = match (&operation.attempt, current_leader) {
        (Attempt::Completed(response_body), _) => {
            return Ok(json_response(StatusCode::OK, response_body));
        }
        // The client did not name a target, and the leader has changed since the first attempt, so
        // the transfer is complete.
        (Attempt::Retry { baseline: first_leader }, Some(leader))
            if to.is_none() && leader != *first_leader =>
        {
            leader
        }
        _ => node.transfer(to).await.map_err(|error| Problem::from_membership_error(&error))?,
    };
    Ok(operation.complete(&json!({ "leader": leader })).await)
}

impl Problem {
    /// Converts a failed or rejected membership change into an HTTP error.
    fn from_membership_error(error: &MembershipError) -> Self {
        let refusal = match error {
            MembershipError::Failed(error) => return Self::from_write_error(error),
            MembershipError::Refused(refusal) => refusal,
        };

        let detail = refusal.detail();
        let hint = refusal.hint().unwrap_or_else(|| "list the members".into());
        match refusal {
            Refusal::Unknown { .. } => {
                Self::new(StatusCode::NOT_FOUND, "no such member", detail, hint)
            }
            // The request expected another membership index. `now` is the current index.
            Refusal::Moved { now } => {
                Self::new(StatusCode::CONFLICT, "conflict", detail, hint).with_field("index", *now)
            }
            _ => Self::new(StatusCode::CONFLICT, "refused", detail, hint),
        }
    }
}
