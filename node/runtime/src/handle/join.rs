//! Adding a member to a running cluster with a ticket.
//!
//! Call [`Node::invite`](crate::Node::invite) on any member to get a [`JoinTicket`]. The new member
//! needs that ticket, the cluster's secret and the address of one member, and calls [`join`] to
//! request admission. The new member starts as a learner and is promoted to voter once it has
//! caught up, unless the ticket is of another [`TicketKind`].

pub(super) mod access;
mod directory;
pub(crate) mod server;

pub use directory::JoinOptions;

use crate::StateMachine;
use crate::cluster::member_info::MemberInfo;
use crate::cluster::members::Members;
use crate::cluster::topology::{FileError, Member, Topology};
use crate::config::Config;
use crate::config::environment::Environment;
use crate::config::mark::MARK;
use crate::config::time::deadline_after;
use crate::handle::writes::tickets::{CreateOutcome, MistypedTicket, Ticket, TicketError, Tickets};
use crate::handle::{Handle, Untyped};
use crate::health::error_cause::describe_too_old;
use crate::messages::join_protocol::{
    Admission, JoinRequest, JoinResponse, OTHER_VERSION, ResponseKey, consumer_id, decode, encode,
};
use crate::state::system::records::RESERVATION_PURPOSE;
use crate::storage::links::non_member_identity;
use crate::storage::open::{OpenError, durable_state, open_or_create};
use crate::storage::{joined, mark};
use holm_raft_core::{Backoff, MemberId, bug};
use holm_state::extension::Extension;
use holm_transport::{self as transport, KeyPair, Timing};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

/// The purpose label that distinguishes join tickets from other one-time tickets.
const JOIN_PURPOSE: &str = "holm: join";
/// How long the cluster remembers an expired ticket, in log time. During that time, the ticket is
/// reported as expired rather than unknown.
const EXPIRED_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);
/// The shortest pause between two attempts to join.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// The length of the member id with which the payload of a join ticket begins.
const ID_BYTES: usize = size_of::<u64>();

/// A one-time ticket that lets a new member join a cluster. The text form consists of the cluster's
/// name, the new member's id and the secret part: `harbour/4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTicket {
    /// The cluster's name.
    pub cluster: String,
    /// The id of the new member.
    pub node: u64,
    ticket: Ticket,
}

/// The error from parsing a [`JoinTicket`]. The message does not include the input, which may be
/// secret.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseJoinTicketError {
    /// The text does not have the form `CLUSTER/ID/TICKET`.
    #[error("not a join ticket: expected CLUSTER/ID/TICKET; copy the whole ticket")]
    Parts,
    /// The secret part of the ticket is mistyped.
    #[error(transparent)]
    Mistyped(#[from] MistypedTicket),
}

holm_state::debug_with_message!(ParseJoinTicketError: Parts, Mistyped);

/// The error of [`join`]. The call can be repeated with the same storage and ticket.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The storage or the configuration is unusable.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The storage already belongs to a member of a cluster.
    #[error(
        "this storage holds member {node}, which already belongs to a cluster; start that \
         member, or choose an empty storage"
    )]
    Formed {
        /// The id of the member in the storage.
        node: u64,
    },
    /// The cluster refused to admit the new member. The membership is unchanged.
    #[error("the cluster refused to admit this member: {why}")]
    Refused {
        /// The reason, with a hint.
        why: String,
    },
    /// No member admitted the new member before the timeout.
    #[error(
        "this member was not admitted within {waited:?}: {why}; check that a member is \
         running at one of the addresses, with its peer port (7600 by default) and not its HTTP \
         port, and join again with the same ticket"
    )]
    Unanswered {
        /// The timeout.
        waited: Duration,
        /// The error of the last attempt.
        why: String,
    },
    /// An option is invalid, or a file of the member's directory can't be read or written.
    #[error(transparent)]
    File(#[from] FileError),
}

holm_state::debug_with_message!(JoinError: Formed, Refused, Unanswered; wrappers: Open, File);

impl Handle {
    /// Issues a ticket for a member of this `kind`, with the id `node` or else the next free id.
    pub async fn invite_as(
        &self,
        mut kind: TicketKind,
        node: Option<u64>,
        ttl: Duration,
    ) -> Result<JoinTicket, TicketError> {
        bug!(LearnerTicketGrantsVote => if kind == TicketKind::Learner {
            kind = TicketKind::Voter;
        });

        let tickets = self.tickets(JOIN_PURPOSE);
        let mut ticket = Ticket::generate(&*self.entropy);
        ticket.require_encryption();

        let node = match node {
            Some(node) => node,
            None => self.reserve_member_id(ttl).await?,
        };
        let payload = kind.payload(node);
        let ticket = tickets.issue_with_retention(ticket, ttl, EXPIRED_RETENTION, &payload).await?;

        let cluster = self.status().borrow().cluster.clone();
        Ok(JoinTicket { cluster, node, ticket })
    }

    /// Reserves and returns the next member id that no member and no open invitation (join ticket)
    /// uses. The reservation is an entry in the replicated ticket table, so that concurrent
    /// invitations get different ids. With equal ids, the second new member would replace the
    /// first.
    async fn reserve_member_id(&self, ttl: Duration) -> Result<u64, TicketError> {
        let reservations = self.tickets(RESERVATION_PURPOSE);
        // The reservation's payload is random, so that `create` can tell this call's reservation
        // from a concurrent one.
        let nonce = [self.entropy.draw().to_le_bytes(), self.entropy.draw().to_le_bytes()];

        // The id that the previous iteration reserved, if any.
        let mut reserved = None;
        loop {
            let members = self.members().await?;
            let candidate = self.next_free_id(&members, &reservations, reserved);

            // This call has reserved the id, and the id is still free.
            if reserved == Some(candidate) {
                return Ok(candidate);
            }

            let name = reservations.reservation_name(&candidate.to_le_bytes());
            let outcome =
                reservations.create(name, ttl, EXPIRED_RETENTION, nonce.as_flattened()).await?;
            // Check the id again in the next iteration: a concurrent invitation with the same,
            // caller-chosen id may have been committed before the reservation.
            reserved = (outcome == CreateOutcome::Created).then_some(candidate);
        }
    }

    /// Returns an id that no member, join ticket or reservation uses. The caller's own reservation,
    /// `reserved`, counts as free.
    fn next_free_id(
        &self,
        members: &Members,
        reservations: &Tickets<Untyped>,
        reserved: Option<u64>,
    ) -> u64 {
        let highest = members.members.last().map_or(0, |last| last.node);
        let member_ids = members.members.iter().map(|member| member.node.to_le_bytes().to_vec());
        let mut used_ids: BTreeSet<Vec<u8>> = member_ids.collect();

        let free_id = self.system.with_state(|state, _| {
            // An invitation with a caller-chosen id has no reservation, but its payload begins with
            // that id.
            let payloads = state.tickets.payloads(JOIN_PURPOSE.as_bytes());
            used_ids.extend(payloads.filter_map(<[u8]>::first_chunk::<ID_BYTES>).map(Vec::from));

            let is_free = |id: &u64| {
                let name = reservations.reservation_name(&id.to_le_bytes());
                let is_reserved = reserved != Some(*id) && state.tickets.contains(&name);
                !is_reserved && !used_ids.contains(&id.to_le_bytes()[..])
            };
            // Prefer ids above the highest member id, then wrap around.
            (highest..u64::MAX).map(|last| last + 1).chain(1..highest).find(is_free)
        });
        free_id.expect("there are more ids than members and tickets")
    }
}

/// The kind of member that a join ticket admits. See [`Node::invite_as`](crate::Node::invite_as).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TicketKind {
    /// A member that holds data, and is promoted to voter once it has caught up.
    Voter,
    /// A member that stays a learner until it is [promoted](crate::members::Change::Promote). A
    /// learner serves reads and forwards writes like any member, but does not count towards a
    /// quorum, so it may be offline for any time. If the new member replaces a voter, that voter is
    /// demoted first.
    Learner,
    /// The cluster's witness, which relays and votes, and never receives a command. The ticket
    /// can't admit a member that holds data. To replace the witness, invite its id. The join is
    /// refused if the id is that of a data member, if another member is the witness, or if it would
    /// change the key of the only relay between the sites.
    Witness,
}

impl TicketKind {
    /// Returns the payload of a join ticket: the member id, followed by the byte 1 for a permanent
    /// learner or 2 for a witness.
    fn payload(self, node: u64) -> Vec<u8> {
        let marker = match self {
            Self::Voter => None,
            Self::Learner => Some(1),
            Self::Witness => Some(2),
        };
        node.to_le_bytes().into_iter().chain(marker).collect()
    }

    /// Returns the kind of a ticket, or `None` if the ticket is not for the member `node`.
    fn from_payload(payload: &[u8], node: u64) -> Option<Self> {
        let kinds = [Self::Voter, Self::Learner, Self::Witness];
        kinds.into_iter().find(|kind| kind.payload(node) == payload)
    }
}

/// Requests admission to a cluster from the members at `addresses` (`host:port` of their member
/// ports), trying the addresses in turn until `timeout`. A witness forwards the request to a data
/// member, and can't read the ticket, alter the request or forge an admission.
///
/// `config` describes the new member. [`Config::cluster`] and [`Config::node`] must match the
/// ticket, and [`Config::topology`] needs to list only the new member. If the name of the new
/// member's island (its network) is `""`, the new member is placed on the island of the member that
/// responds. Through the witness, it gets the island of the replaced member, or `island-ID`.
///
/// On success, `config.topology` lists all members. Then open the member in the same
/// `env` with [`Start::Join`](crate::Start::Join) or `form_if_new`, and the leader replicates the
/// log to the member.
///
/// Unlike `NodeBuilder::join`, this function does not copy the cluster's access rules. If the new
/// member serves HTTP, give it the cluster's tokens and client CAs yourself.
///
/// The ticket determines whether the new member is the witness, whose default island is that of the
/// witness it replaces, or [`Topology::WITNESS_ISLAND`]. If the new member's entry is
/// [marked as a witness](Member::witness), a ticket for a data member is refused.
///
/// Behind a [proxy](Config::proxy), name an island other than that of the members at
/// `addresses`, because members of one island dial each other directly.
///
/// If the storage is empty, this function assigns it an incarnation, a number that distinguishes it
/// from earlier storages with the same member id. After a crash or a timeout, repeat the call with
/// the same storage: the ticket remains valid for that storage until the member has been added.
/// After that, the ticket cannot be used again, even if the member is removed.
///
/// # Errors
/// [`JoinError::Refused`] if the cluster refuses the member. After any other error, try again.
pub async fn join(
    config: &mut Config,
    env: &Environment,
    ticket: &JoinTicket,
    addresses: &[String],
    timeout: Duration,
) -> Result<(), JoinError> {
    request_admission(config, env, ticket, addresses, timeout, None).await
}

/// Like [`join`], for a member that will run the state machine `S`. If this build is too old for
/// the cluster's [version](crate::Node::version), the cluster refuses the member, and the ticket
/// remains valid. After a plain `join`, such a member would be added, and would stop when it
/// connects.
///
/// # Errors
/// As for [`join`].
pub async fn join_as<S: StateMachine>(
    config: &mut Config,
    env: &Environment,
    ticket: &JoinTicket,
    addresses: &[String],
    timeout: Duration,
) -> Result<(), JoinError> {
    request_admission(config, env, ticket, addresses, timeout, Some(S::STATE_VERSION)).await
}

/// Asks the members at `addresses` in turn to admit this member, until one admits or refuses it.
/// `version` is the newest version of the state that this build supports, if known.
async fn request_admission(
    config: &mut Config,
    env: &Environment,
    ticket: &JoinTicket,
    addresses: &[String],
    timeout: Duration,
    version: Option<u32>,
) -> Result<(), JoinError> {
    let env = &env.with_proxy_of(config);

    // The ticket is bound to this node's identity and key, so that no other node can reuse it.
    let member_id = load_or_create_identity(config, env)?;
    let consumer = consumer_id(member_id, config.security.key_pair().map(KeyPair::public));

    let request = encode_request(config, env, &ticket.ticket, consumer, version);
    let response_key = ResponseKey::new(&ticket.ticket.name().0, consumer, &request);

    let deadline = deadline_after(timeout);
    let mut last_error = "no address was given".to_owned();
    let mut logged_errors = BTreeSet::new();
    let mut backoff = Backoff::NEW;
    for (attempt, address) in addresses.iter().cycle().enumerate() {
        let round = attempt / addresses.len();
        let caller = non_member_identity(config, env, member_id);
        let result = send_request(env, address, caller, &request, round, deadline).await;

        let error = match result.map(|reply| decode_response(&reply.answer, &response_key)) {
            Err(error) => error.to_string(),
            Ok(None) => format!("{address} runs another version of holm"),
            // The ticket remains valid for this storage at the other members.
            Ok(Some(JoinResponse::Refused(why))) if why == OTHER_VERSION => {
                format!("{address} {}", describe_too_old())
            }
            Ok(Some(JoinResponse::Refused(why))) => return Err(JoinError::Refused { why }),
            Ok(Some(JoinResponse::Later(why))) => why,
            Ok(Some(JoinResponse::Admitted(admission))) => {
                config.topology = topology_from_admission(admission, address)?;
                return record_admission(env);
            }
            Ok(Some(_)) => format!("{address} sent an unexpected response"),
        };

        if logged_errors.insert(error.clone()) {
            tracing::info!(node = config.node, "not admitted yet: {error}");
        }
        last_error = error;

        // Only a whole round is followed by a pause, so a member that is down delays no other.
        let ends_round = (attempt + 1).is_multiple_of(addresses.len());
        if Instant::now() >= deadline
            || ends_round && !pause_before_retry(&mut backoff, deadline).await
        {
            break;
        }
    }

    Err(JoinError::Unanswered { waited: timeout, why: last_error })
}

/// Waits before the next request. Returns `false` if that would come too late for the `deadline`.
async fn pause_before_retry(backoff: &mut Backoff, deadline: Instant) -> bool {
    let remaining = deadline.saturating_duration_since(Instant::now());
    if remaining <= RETRY_PAUSE {
        return false;
    }

    // The pauses shrink again towards the deadline, so that the last attempt comes close to it.
    sleep(backoff.next_pause(RETRY_PAUSE).min(remaining / 2).max(RETRY_PAUSE)).await;
    true
}

/// Decodes the response to a join request. An admission counts only if it is authenticated.
fn decode_response(bytes: &[u8], key: &ResponseKey) -> Option<JoinResponse> {
    if let Some(response) = key.verify(bytes) {
        return decode(&response);
    }

    Some(match decode(bytes)? {
        JoinResponse::Admitted(_) => {
            JoinResponse::Later("the responding member does not know the ticket".into())
        }
        response => response,
    })
}

/// Returns the request to join. `consumer` identifies the joining node, and `version` is the newest
/// version of the state that the node supports.
fn encode_request(
    config: &Config,
    env: &Environment,
    ticket: &Ticket,
    consumer: [u8; 32],
    version: Option<u32>,
) -> Vec<u8> {
    let own_entry = config.topology.member(config.node).cloned();
    // An empty island name selects the island (network) of the responding member.
    let own_entry = own_entry.unwrap_or_else(|| Member::new(config.node, "", None));

    // Tell the cluster whether this member's storage survives a restart.
    let storage = env.disk.lasts().into();
    let info = MemberInfo { storage, ..MemberInfo::from(&own_entry) };
    let info = info.encode().to_vec();

    let extension = Extension::NEWEST as u8;
    let fields = JoinFields { info: &info, extension, version };
    let ticket = ticket.encrypt(&ticket_context(consumer, fields));
    encode(&JoinRequest::JoinEncrypted { ticket, info, extension, version })
}

/// The fields of a join request that describe the new member.
#[derive(Clone, Copy)]
struct JoinFields<'a> {
    /// The member's encoded [`MemberInfo`].
    info: &'a [u8],
    /// The newest level of store commands that the member can decode.
    extension: u8,
    /// The newest version of the state that the member supports.
    version: Option<u32>,
}

/// Returns the context for which a ticket is encrypted: the sender, and all other fields of its
/// request. If the witness alters any of them, the ticket can't be decrypted.
fn ticket_context(consumer: [u8; 32], fields: JoinFields<'_>) -> Vec<u8> {
    encode(&(consumer, (fields.info, fields.extension, fields.version)))
}

/// Returns the joining member's id and incarnation (the number that identifies its storage). The
/// first call on an empty storage generates the incarnation. Fails if the storage already belongs
/// to a cluster.
fn load_or_create_identity(config: &Config, env: &Environment) -> Result<MemberId, JoinError> {
    let stored = open_or_create(config, env)?;
    let member = stored.wal.identity().member;
    if stored.snapshot.is_some() || !durable_state(&stored)?.configurations.is_empty() {
        return Err(JoinError::Formed { node: member.node.0 });
    }

    // The cluster may admit this storage even if the response is lost.
    mark::remove(&*env.disk).map_err(|error| OpenError::of_disk("removing", MARK, error))?;
    Ok(member)
}

/// Records that the storage has a cluster, although its log stays empty until the leader reaches
/// it.
fn record_admission(env: &Environment) -> Result<(), JoinError> {
    let failure = |error| OpenError::of_disk("writing", joined::MARKER, error);
    Ok(joined::save(&*env.disk).map_err(failure)?)
}

/// Sends a join request. The link or the name lookup may be slow, so the timeout for connecting
/// doubles with each `round` through all addresses. The request is abandoned at the `deadline` of
/// the join, but gets at least the time that a fast link needs.
async fn send_request(
    env: &Environment,
    address: &str,
    caller: transport::Caller,
    request: &[u8],
    round: usize,
    deadline: Instant,
) -> Result<transport::NonMemberResponse, transport::NonMemberError> {
    let timing = Timing::default();
    let remaining = deadline.saturating_duration_since(Instant::now());
    let limit = remaining.max(timing.connect_timeout + timing.hello_timeout);
    let timing = timing.after_failures(u32::try_from(round).unwrap_or(u32::MAX));

    let response =
        transport::request_as_non_member(&*env.network, address, caller, request, timing);
    tokio::time::timeout(limit, response).await.unwrap_or_else(|_| {
        let why = format!("the request timed out after {limit:.0?}");
        Err(transport::NonMemberError { address: address.to_owned(), why, is_refusal: false })
    })
}

/// Checks that the cluster's `topology` has the member as it was `requested`.
///
/// # Errors
/// If an earlier attempt with other settings was admitted, which a repetition does not change.
pub fn check_admitted_entry(requested: &Member, topology: &Topology) -> Result<(), FileError> {
    let Some(admitted) = topology.member(requested.id) else { return Ok(()) };
    let (setting, value) = if admitted.address != requested.address {
        ("address", admitted.address.as_deref().unwrap_or("none").to_owned())
    } else if admitted.island != requested.island && !requested.island.is_empty() {
        ("island", admitted.island.clone())
    } else if admitted.relay != requested.relay && !admitted.is_witness() {
        ("relay", admitted.relay.to_string())
    } else if requested.is_witness() && !admitted.is_witness() {
        ("witness", false.to_string())
    } else {
        return Ok(());
    };

    let problem = format!("member {} was already admitted with `{value}`", requested.id);
    let hint = "join again with that value, or first change it with `holm members update`";
    Err(FileError::new(setting, problem, hint))
}

/// Builds the cluster's topology from the admission response that the member at `address` sent.
fn topology_from_admission(admission: Admission, address: &str) -> Result<Topology, JoinError> {
    let mut members = Vec::new();
    for (node, info) in admission.members {
        let info = MemberInfo::decode(&info).map_err(|error| JoinError::Refused {
            why: format!("{address} sent invalid member information: {error}"),
        })?;
        members.push(info.into_topology_member(node));
    }

    Ok(Topology::from_parts(members, admission.links))
}

impl JoinTicket {
    /// Returns the ticket's text, to be passed to the new member. The text is secret.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}/{}/{}", self.cluster, self.node, *self.ticket.reveal()))
    }
}

impl FromStr for JoinTicket {
    type Err = ParseJoinTicketError;

    /// Parses `CLUSTER/ID/TICKET`. The text is split from the right, because a cluster's name may
    /// contain slashes.
    fn from_str(text: &str) -> Result<Self, ParseJoinTicketError> {
        // The caller may have read the ticket from a file without decoding it.
        let text = holm_text::decode(text.as_bytes()).map_err(|_| ParseJoinTicketError::Parts)?;
        let text = Zeroizing::new(text);

        let mut parts = text.trim().rsplitn(3, '/');
        let mut part = || parts.next().ok_or(ParseJoinTicketError::Parts);
        let ticket = part()?;
        let node = part()?;
        let cluster = part()?;

        let node = node.parse().ok().filter(|node| *node > 0).ok_or(ParseJoinTicketError::Parts)?;
        Ok(Self { cluster: cluster.to_owned(), node, ticket: ticket.parse()? })
    }
}

/// Omits the secret part of the ticket.
impl fmt::Debug for JoinTicket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JoinTicket({}/{}/..)", self.cluster, self.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a/b/4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9";

    #[test]
    fn join_ticket_round_trips_and_hides_secret() {
        let ticket: JoinTicket = TEXT.parse().unwrap();
        assert_eq!((ticket.cluster.as_str(), ticket.node), ("a/b", 4));
        assert_eq!(*ticket.reveal(), TEXT);
        assert_eq!(format!("{ticket:?}"), "JoinTicket(a/b/4/..)");
    }

    #[test]
    fn malformed_join_ticket_is_rejected() {
        for text in ["", "a", "4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9", "a/0/x", "a/x/y"] {
            assert_eq!(text.parse::<JoinTicket>(), Err(ParseJoinTicketError::Parts), "{text}");
        }
        let mistyped = TEXT.replace("60rk", "60rr");
        assert_eq!(
            mistyped.parse::<JoinTicket>(),
            Err(ParseJoinTicketError::Mistyped(MistypedTicket))
        );
    }
}
