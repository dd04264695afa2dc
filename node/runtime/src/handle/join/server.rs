//! The join server, which handles requests from nodes that are not known as members. The server
//! admits nodes that have a valid one-time join ticket, tells a node whether it was removed, and
//! exchanges credentials (proofs of membership) with members that the local log does not contain
//! yet.
//!
//! Admission has three steps. The server consumes the ticket through the log on behalf of the
//! joining node, adds the member, and finally marks the ticket as spent. After a crash between the
//! steps, the same node can repeat its request and gets the same result. A spent ticket is refused,
//! so a removed member cannot use its ticket to rejoin.

use super::{AT_WITNESS, JOIN_PURPOSE, TicketKind, consumer_id, topology_from_admission};
use crate::StateMachine;
use crate::cluster::capabilities::{Capabilities, Capability};
use crate::cluster::endorsement::Credential;
use crate::cluster::error::Error;
use crate::cluster::join_protocol::{
    Admission, JoinRequest, JoinResponse, OTHER_VERSION, Occupant, decode, encode,
};
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::members::{
    Change, IncarnationNumber, Members, MembershipError, NewMember, Promotion, Refusal,
};
use crate::cluster::route::Route;
use crate::cluster::topology::{Link, Member, Topology};
use crate::compat::capabilities::Outdated;
use crate::compat::join_requests::{UNSTATED_EXTENSION, WRONG_MEMBER};
use crate::driver::DriverRequest;
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::tickets::Ticket;
use crate::handle::{Node, WeakNode};
use crate::state::replica::ReplicaError;
use crate::state::system::tickets::RejectReason;
use holm_raft_core::{Index, NodeId};
use holm_transport::NonMemberRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use zeroize::Zeroizing;

/// The witness's response to a plaintext ticket. The witness knows the cluster's secret, so it
/// could use the ticket itself.
const JOIN_AT_WITNESS: &str = "the contacted member is the witness, which must not be sent tickets; \
                               join through a data member now, which uses up this ticket";

/// Handles requests from non-members, each in its own task, until the member stops. A request asks
/// to join, asks whether the sender was removed, or presents a proof of membership.
pub(crate) async fn serve_non_members<S: StateMachine>(
    mut requests: mpsc::Receiver<NonMemberRequest>,
    node: WeakNode<S>,
    links: Arc<[Link]>,
) {
    while let Some(peer) = requests.recv().await {
        let Some(node) = node.upgrade() else { return };
        let links = Arc::clone(&links);
        // The transport limits the number and the duration of non-member connections.
        tokio::task::spawn(async move {
            let response = match decode(&peer.question) {
                Some(JoinRequest::Join { ticket, info }) => {
                    admit(&node, &peer, &ticket, (&info, UNSTATED_EXTENSION, Some(0)), &links).await
                }
                Some(JoinRequest::JoinWithExtension { ticket, info, extension, version }) => {
                    admit(&node, &peer, &ticket, (&info, extension, version), &links).await
                }
                Some(JoinRequest::JoinEncrypted { ticket, info, extension, version }) => {
                    match decrypt_ticket(&node, &peer, &ticket).await {
                        Ok(ticket) => {
                            admit(&node, &peer, &ticket, (&info, extension, version), &links).await
                        }
                        Err(response) => response,
                    }
                }
                // The peer asks which storage occupies its member id, to learn whether it was
                // removed.
                Some(JoinRequest::Occupant) => handle_removal_check(&node, &peer).await,
                Some(JoinRequest::Credential(credential)) => {
                    exchange_credentials(&node, &peer, credential).await
                }
                None => JoinResponse::Refused(OTHER_VERSION.into()),
            };
            // A peer that has stopped waiting will send its request again.
            let _ = peer.reply.send(encode(&response).into());
        });
    }
}

/// Passes a peer's credential (its proof of membership, for members whose log does not contain the
/// peer yet) to the driver, and responds with this member's own credential.
async fn exchange_credentials<S: StateMachine>(
    node: &Node<S>,
    peer: &NonMemberRequest,
    credential: Credential,
) -> JoinResponse {
    let (from, key, (reply, own_credential)) = (peer.from.node, peer.key, oneshot::channel());
    // If sending fails, `reply` is dropped and the peer is told to retry.
    let _ = node.send_request(DriverRequest::Introduce {
        from,
        key,
        credential: credential.into(),
        reply,
    });
    let retry_later = || JoinResponse::Later("this member does not know the sender".into());
    own_credential.await.ok().flatten().map_or_else(retry_later, JoinResponse::Credential)
}

/// Returns the text of the join ticket that `peer` has encrypted. The text is empty if no ticket
/// matches, which [`admit`] treats like any unknown ticket.
async fn decrypt_ticket<S: StateMachine>(
    node: &Node<S>,
    peer: &NonMemberRequest,
    bytes: &[u8; 16],
) -> Result<Zeroizing<String>, JoinResponse> {
    if node.is_witness() {
        return Err(JoinResponse::Refused(AT_WITNESS.into()));
    }
    joined_members(node).await?;
    let consumer = consumer_id(peer.from, peer.key);
    let read = node.read_system(Consistency::Linearizable, |state, _| {
        let mut names = state.tickets.names(JOIN_PURPOSE.as_bytes());
        names.find_map(|name| Ticket::decrypt(bytes, name, &consumer))
    });
    let ticket = read.await.map_err(|error| JoinResponse::Later(error.to_string()))?.value;
    Ok(ticket.map(|ticket| ticket.reveal()).unwrap_or_default())
}

/// Returns the local list of members, or fails if this member belongs to no cluster yet.
async fn joined_members<S: StateMachine>(node: &Node<S>) -> Result<Members, JoinResponse> {
    match node.members_local().await {
        // A configuration index of 0 means that this member has no configuration.
        Ok(members) if members.index > 0 => Ok(members),
        Ok(_) => Err(JoinResponse::Later("this member has not joined a cluster yet".into())),
        Err(error) => Err(JoinResponse::Later(error.to_string())),
    }
}

/// Handles a join request: consumes the one-time join ticket, adds the peer to the cluster, and
/// marks the ticket as spent. If a member with the peer's id exists, the peer replaces that member.
/// The request is idempotent, so the peer can repeat it after a lost response.
///
/// `info` is the peer's encoded `MemberInfo`, and `extension` is the newest level of store commands
/// that the peer can decode. `version` is the newest version of the state that the peer supports.
async fn admit<S: StateMachine>(
    node: &Node<S>,
    peer: &NonMemberRequest,
    ticket: &str,
    (info, extension, version): (&[u8], u8, Option<u32>),
    links: &[Link],
) -> JoinResponse {
    if node.is_witness() {
        return JoinResponse::Refused(JOIN_AT_WITNESS.into());
    }
    let from = peer.from;
    let (id, incarnation) = (from.node.0, IncarnationNumber(from.incarnation.0));
    let Ok(mut info) = MemberInfo::decode(info) else {
        return JoinResponse::Refused(OTHER_VERSION.into());
    };
    info.key = peer.key;
    let members = match joined_members(node).await {
        Ok(members) => members,
        Err(response) => return response,
    };
    if let Err(response) = check_build(node, extension, version).await {
        return response;
    }
    let existing = members.members.iter().find(|member| member.node == id);
    let tickets = node.tickets(JOIN_PURPOSE);
    let consumer = consumer_id(from, peer.key);
    // The peer is already a member, and repeats its request after a lost response.
    if existing.is_some_and(|member| member.incarnation == incarnation && member.key == info.key) {
        return match tickets.spend(ticket, &consumer).await {
            Ok(()) => JoinResponse::Admitted(build_admission(&members, links)),
            Err(error) => JoinResponse::Later(error.to_string()),
        };
    }
    let payload = match tickets.consume_with_reason(ticket, &consumer).await {
        Ok(Ok(payload)) => payload,
        Ok(Err(reason)) => return JoinResponse::Refused(ticket_refusal_message(reason).into()),
        Err(error) => return JoinResponse::Later(error.to_string()),
    };
    let Some(kind) = TicketKind::from_payload(&payload, id) else {
        let hint = "request a new ticket";
        return JoinResponse::Refused(format!("{WRONG_MEMBER} {id}, and is now used up; {hint}"));
    };
    let storage = info.storage;
    let entry = apply_ticket(kind, info.into_topology_member(id), &members);
    let new = match entry.and_then(|entry| check_relay_remains(entry, &members, links)) {
        Ok(member) => NewMember { incarnation, storage, member },
        Err(reason) => return JoinResponse::Refused(reason),
    };
    let votes =
        if kind == TicketKind::Learner { Promotion::WhenPromoted } else { Promotion::OnceCaughtUp };
    let result = match existing {
        Some(_) => replace_member(node, new, votes).await,
        None => node.change_members(Change::Add { new, votes }, None).await,
    };
    let index = match result {
        Ok(index) => index,
        Err(error) => return failed_change_response(&error),
    };
    match tickets.spend(ticket, &consumer).await {
        Ok(()) => admission_at(node, index, links).await,
        Err(error) => JoinResponse::Later(error.to_string()),
    }
}

/// Completes the entry that a joining node has sent with the ticket's kind and the default island.
/// Fails if the kind contradicts the entry, or the existing member with the same id.
fn apply_ticket(kind: TicketKind, mut entry: Member, members: &Members) -> Result<Member, String> {
    let (id, is_witness) = (entry.id, kind == TicketKind::Witness);
    if entry.is_witness() && !is_witness {
        let hint = "request a ticket for a witness (`holm members invite --witness`)";
        return Err(format!("the ticket is for a member that holds data; {hint}"));
    }
    let find = |id| members.members.iter().find(|member| member.node == id);
    if find(id).is_some_and(|existing| existing.is_witness() != is_witness) {
        let hint = "remove that member first, or request a ticket for another id";
        return Err(format!(
            "member {id} can't change between a witness and a data member; {hint}"
        ));
    }
    if entry.island.is_empty() {
        // On the island of a site, the witness would be closed to the other sites.
        entry.island = if is_witness {
            find(id).map_or(Topology::WITNESS_ISLAND, |old| old.island.as_str()).into()
        } else {
            // In the list, `reached == "self"` marks the local member.
            let this_member = members.members.iter().find(|member| member.route() == Route::Local);
            this_member.map(|member| member.island.clone()).unwrap_or_default()
        };
    }
    Ok(if is_witness { entry.witness() } else { entry })
}

/// Refuses a new key for a witness that is the only connection between the sites. The members would
/// disconnect from the old witness, so the join could not be committed, and the new witness could
/// never start.
fn check_relay_remains(entry: Member, members: &Members, links: &[Link]) -> Result<Member, String> {
    let id = entry.id;
    let is_new_key = members.members.iter().any(|old| old.node == id && old.key != entry.key);
    let mut others = build_admission(members, links);
    others.members.retain(|(node, _)| *node != id);
    let is_connected = topology_from_admission(others, "").is_ok_and(|rest| rest.check().is_ok());
    if entry.is_witness() && is_new_key && !is_connected {
        return Err(format!(
            "the sites reach each other only through member {id}, so a join can't change its key; \
             start the new witness first, and run `holm members replace {id} --witness --key KEY`"
        ));
    }
    Ok(entry)
}

/// Replaces the member that has the id of `new`. The new incarnation inherits the role of the old
/// one, so a ticket for a learner first demotes the old one.
async fn replace_member<S: StateMachine>(
    node: &Node<S>,
    new: NewMember,
    votes: Promotion,
) -> Result<Index, MembershipError> {
    if votes == Promotion::WhenPromoted {
        match node.change_members(Change::Demote { node: new.member.id }, None).await {
            Ok(_) | Err(MembershipError::Refused(Refusal::Nothing { .. })) => {}
            Err(error) => return Err(error),
        }
    }
    node.change_members(Change::Replace { new }, None).await
}

/// Converts the error of a joining node's membership change into the response.
fn failed_change_response(error: &MembershipError) -> JoinResponse {
    match error {
        // Another change interfered. On a slow link, that is often the node's own earlier request.
        MembershipError::Refused(
            Refusal::Pending
            | Refusal::Moved { .. }
            | Refusal::Already { .. }
            | Refusal::Unknown { .. }
            | Refusal::Nothing { .. },
        )
        | MembershipError::Failed(_) => JoinResponse::Later(error.to_string()),
        MembershipError::Refused(refusal) => JoinResponse::Refused(refusal.to_string()),
    }
}

/// Refuses a joining node whose build is too old for the replicated state. The check runs before
/// the node's ticket is consumed, so the ticket remains usable after an upgrade.
pub(crate) async fn check_build<S: StateMachine>(
    node: &Node<S>,
    extension: u8,
    version: Option<u32>,
) -> Result<(), JoinResponse> {
    let version = version.unwrap_or(S::STATE_VERSION);
    if extension >= Capabilities::CURRENT.extension && version >= S::STATE_VERSION {
        return Ok(());
    }
    let cluster = node.version().await.map_err(|it| JoinResponse::Later(it.to_string()))?;
    let result = ReplicaError::check_version(cluster, version);
    result.map_err(|error| JoinResponse::Refused(error.to_string()))?;
    let build =
        Capabilities::from_extension(extension).union(Capability::AutomaticVersion(version));
    if build.includes(node.system.in_use()) {
        return Ok(());
    }
    let (reason, version) = (Outdated::REASON, env!("CARGO_PKG_VERSION"));
    let hint = format!("upgrade it to holm {version}, and join with the same ticket");
    Err(JoinResponse::Refused(format!("{reason}; {hint}")))
}

/// Explains why a join ticket was refused. The peer has proved that it knows the cluster's secret,
/// so revealing the reason is safe.
const fn ticket_refusal_message(reason: RejectReason) -> &'static str {
    let [unknown, expired, used] = crate::cluster::error::TICKET_REFUSALS;
    match reason {
        RejectReason::Unknown => unknown,
        RejectReason::Expired => expired,
        RejectReason::Used => used,
    }
}

/// Builds the response for a node whose admission was committed at `index`. Waits until this member
/// has applied that index.
async fn admission_at<S: StateMachine>(
    node: &Node<S>,
    index: Index,
    links: &[Link],
) -> JoinResponse {
    let options = ReadOptions { consistency: Consistency::From(index), timeout: None };
    match node.members_with(options).await {
        Ok(members) => JoinResponse::Admitted(build_admission(&members, links)),
        Err(error) => JoinResponse::Later(error.to_string()),
    }
}

/// Lists the members and links that a newly admitted member needs for its topology.
fn build_admission(members: &Members, links: &[Link]) -> Admission {
    let member =
        |member: &crate::cluster::members::Member| (member.node, member.info().encode().into());
    Admission { members: members.members.iter().map(member).collect(), links: links.to_vec() }
}

/// Tells a peer whether the peer is still a member: the response names the incarnation (storage
/// identity), if any, that holds the peer's id in the committed configuration. A member that was
/// removed while it was down has to learn of its removal this way, because the remaining members
/// refuse its Raft connections.
///
/// A quorum must confirm the configuration first. Otherwise this member could wrongly report a
/// removal while it is lagging, partitioned or itself removed.
async fn handle_removal_check<S: StateMachine>(
    node: &Node<S>,
    peer: &NonMemberRequest,
) -> JoinResponse {
    match find_occupant(node, peer.from.node).await {
        Ok(Some(occupant)) => JoinResponse::Occupant(occupant),
        Ok(None) => {
            JoinResponse::Later("the responding member does not belong to the cluster".into())
        }
        Err(error) => JoinResponse::Later(error.to_string()),
    }
}

/// Looks up which incarnation (storage identity), if any, holds `node_id` in the committed
/// configuration, after a linearizable read. The result includes the configuration's log index and
/// cluster epoch. Returns `None` if this member is not in that configuration itself.
async fn find_occupant<S: StateMachine>(
    node: &Node<S>,
    node_id: NodeId,
) -> Result<Option<Occupant>, Error> {
    // One attempt is shorter than the time for which the transport keeps the peer's request open.
    let timeout = Some(Duration::from_millis(node.timeouts().attempt_timeout_ms));
    let options = ReadOptions { timeout, ..ReadOptions::default() };
    // The empty linearizable read brings this member's configuration up to date.
    node.read_with(options, |_| ()).await?;
    let (reply, response) = oneshot::channel();
    node.send_request(DriverRequest::Committed { reply })?;
    let (own_id, index, members) = response.await.map_err(|_| node.stopped_error())?;
    Ok(members.contains(own_id).then(|| {
        let incarnation = members.member(node_id).map(|member| member.id.incarnation.0);
        Occupant::new(index.0, epoch_of(&members), incarnation)
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Cluster;
    use holm_store::store::Store;
    use holm_transport::Epoch;

    #[test]
    fn concurrent_change_is_retried() {
        let response = |refusal: Refusal| failed_change_response(&refusal.into());
        for refusal in [Refusal::Pending, Refusal::Already { node: 4 }] {
            assert!(matches!(response(refusal), JoinResponse::Later(_)));
        }
        assert!(matches!(response(Refusal::LastVoter { node: 1 }), JoinResponse::Refused(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn ticket_alone_determines_member_kind() {
        use TicketKind::{Learner, Voter, Witness};
        let node = Cluster::<Store>::start(1).await.take(1);
        let mut members = node.members().await.unwrap();
        let mut witness = members.members[0].clone();
        (witness.node, witness.island, witness.reached) = (3, "cloud".into(), "direct".into());
        witness.weight = Member::new(3, "", None).witness().weight;
        members.members.push(witness);
        let admit = |kind: TicketKind, entry: Member| {
            let kind = TicketKind::from_payload(&kind.payload(entry.id), entry.id).unwrap();
            let member = apply_ticket(kind, entry, &members).ok()?;
            Some((member.is_witness(), member.island))
        };
        let entry = |id| Member::new(id, "", None);
        assert_eq!(admit(Voter, entry(4)), Some((false, "local".into())));
        assert_eq!(admit(Witness, entry(4)), Some((true, "witness".into())));
        assert_eq!(admit(Witness, entry(3)), Some((true, "cloud".into())));
        assert_eq!(admit(Witness, entry(1)), None);
        for kind in [Voter, Learner] {
            assert_eq!((admit(kind, entry(3)), admit(kind, entry(4).witness())), (None, None));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn removal_check_requires_quorum() {
        let cluster = Cluster::<Store>::start(3).await;
        let members = cluster[1].members().await.unwrap();
        let third = members.members[2].incarnation.0;
        for node in cluster.nodes() {
            let occupant = find_occupant(node, NodeId(3)).await.unwrap().expect("it is a member");
            assert_eq!((occupant.index, occupant.incarnation), (members.index, Some(third)));
            assert_eq!(Some(occupant.epoch()), node.system.history().map(Epoch));
        }
        let index = cluster[1].change_members(Change::Remove { node: 3 }, None).await.unwrap();
        let occupant =
            find_occupant(&cluster[2], NodeId(3)).await.unwrap().expect("it is a member");
        assert_eq!((occupant.index, occupant.incarnation), (index.0, None));
        cluster[2].shutdown().await;
        let without_quorum = find_occupant(&cluster[1], NodeId(3)).await;
        assert!(matches!(without_quorum, Err(Error::Unavailable { .. })), "{without_quorum:?}");
    }
}
