//! The join server, which handles requests from nodes that are not known as members. The server
//! admits nodes that have a valid one-time join ticket, tells a node whether it was removed, and
//! exchanges credentials (proofs of membership) with members that the local log does not contain
//! yet. The witness forwards the first two kinds of request to a data member.
//!
//! Admission has three steps. The server consumes the ticket through the log on behalf of the
//! joining node, adds the member, and finally marks the ticket as spent. After a crash between the
//! steps, the same node can repeat its request and gets the same result. A spent ticket is refused,
//! so a removed member cannot use its ticket to rejoin.

mod access;

use super::{JOIN_PURPOSE, JoinFields, TicketKind, ticket_context, topology_from_admission};
use crate::cluster::error::Error;
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::members::{
    Change, IncarnationNumber, Members, MembershipError, NewMember, Promotion, Refusal,
};
use crate::cluster::topology::{Link, Member, Topology};
use crate::config::Config;
use crate::driver::{DriverRequest, IncomingCall, Service};
use crate::handle::read::{Consistency, ReadOptions};
use crate::handle::writes::tickets::Retries;
use crate::handle::writes::tickets::Ticket;
use crate::handle::{Handle, WeakHandle};
use crate::health::description::ClusterDescription;
use crate::health::route::Route;
use crate::messages::control::Call;
use crate::messages::endorsement::{Credential, Party, shared_secret};
use crate::messages::join_protocol::{
    Admission, JoinRequest, JoinResponse, NOT_IN_TOPOLOGY_FILE, OTHER_VERSION, Occupant,
    ResponseKey, consumer_id, decode, encode,
};
use crate::state::replica::ReplicaError;
use crate::state::system::tickets::RejectReason;
use holm_raft_core::{Incarnation, Index, MemberId, NodeId};
use holm_transport::{KeyPair, NonMemberRequest, PublicKey};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// How long the witness waits for the response to a forwarded request. The transport closes the
/// non-member's connection after 16 s.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of forwarded requests that a data member handles concurrently.
const FORWARDED_REQUESTS_MAX: usize = 64;

/// The settings with which a member responds to non-members.
pub(crate) struct JoinServer {
    links: Vec<Link>,
    key_pair: Option<KeyPair>,
}

/// The sender of a request.
struct Requester {
    from: MemberId,
    key: Option<PublicKey>,
    /// If set, `from` and `key` are the witness's claims, which no handshake has proved.
    is_forwarded: bool,
}

impl JoinServer {
    pub(crate) fn new(config: &Config) -> Arc<Self> {
        let key_pair = config.security.key_pair().cloned();
        Arc::new(Self { links: config.topology.links.clone(), key_pair })
    }

    /// Handles direct and forwarded requests, each in its own task, until the member stops.
    pub(crate) async fn spawn(
        self: Arc<Self>,
        node: &Handle,
        requests: mpsc::Receiver<NonMemberRequest>,
    ) {
        tokio::task::spawn(Arc::clone(&self).serve_direct(WeakHandle::downgrade(node), requests));

        let weak = WeakHandle::downgrade(node);
        let calls = node.serve(Service::NonMembers).await;
        tokio::task::spawn(self.serve_forwarded(weak, calls));
    }

    /// Serves the non-members that connect to this member.
    async fn serve_direct(
        self: Arc<Self>,
        weak: WeakHandle,
        mut requests: mpsc::Receiver<NonMemberRequest>,
    ) {
        while let Some(request) = requests.recv().await {
            let Some(node) = weak.upgrade() else { return };
            let server = Arc::clone(&self);
            let peer = Requester { from: request.from, key: request.key, is_forwarded: false };

            // The transport limits the number and the duration of non-member connections.
            tokio::task::spawn(async move {
                let response = server.respond(&node, &peer, &request.question).await;
                // A peer that has stopped waiting will send its request again.
                let _ = request.reply.send(encode(&response).into());
            });
        }
    }

    /// Serves the requests of non-members that the witness forwards to this member.
    async fn serve_forwarded(
        self: Arc<Self>,
        weak: WeakHandle,
        mut calls: mpsc::Receiver<IncomingCall>,
    ) {
        let permits = Arc::new(Semaphore::new(FORWARDED_REQUESTS_MAX));
        while let Some(call) = calls.recv().await {
            let permit = Arc::clone(&permits).acquire_owned().await;
            let Some(node) = weak.upgrade() else { return };
            let server = Arc::clone(&self);

            tokio::task::spawn(async move {
                let Some((sender, request)) = decode::<(Party, _)>(&call.request) else {
                    return;
                };
                let from = MemberId::new(NodeId(sender.node), Incarnation(sender.incarnation));
                let peer = Requester { from, key: Some(PublicKey(sender.key)), is_forwarded: true };

                let response = server.respond(&node, &peer, request).await;
                node.respond_to_call(call.id, encode(&response).into()).await;
                drop(permit);
            });
        }
    }

    /// Responds to a request to join, a query whether the sender was removed (`Occupant`), or a
    /// proof of the sender's membership (`Credential`).
    async fn respond(&self, node: &Handle, peer: &Requester, request: &[u8]) -> JoinResponse {
        let links = &self.links;
        let consumer = consumer_id(peer.from, peer.key);
        let forwards = node.is_witness() && !peer.is_forwarded;

        match decode(request) {
            // The witness has no tickets and serves no reads, so a data member must respond.
            Some(JoinRequest::JoinEncrypted { .. }) if forwards => {
                forward(node, peer, request, |id| id != peer.from.node.0).await
            }
            Some(JoinRequest::RelayedOccupant { responders, .. }) if forwards => {
                forward(node, peer, request, |id| responders.contains(&id)).await
            }

            // These responses may pass through the witness, so each is authenticated with a secret
            // that the witness lacks.
            Some(JoinRequest::JoinEncrypted { ticket, info, extension, version }) => {
                let fields = JoinFields { info: &info, extension, version };
                match decrypt_ticket(node, &ticket, &ticket_context(consumer, fields)).await {
                    Ok(Some(ticket)) => ResponseKey::new(&ticket.name().0, consumer, request)
                        .authenticate(&admit(node, peer, &ticket.reveal(), fields, links).await),
                    Ok(None) => {
                        JoinResponse::Refused(ticket_refusal_message(RejectReason::Unknown).into())
                    }
                    Err(response) => response,
                }
            }
            Some(JoinRequest::AccessRules { ticket, .. }) => {
                access::respond(node, peer, request, &ticket).await
            }
            Some(JoinRequest::RelayedOccupant { .. }) => {
                let keys = self.key_pair.as_ref().zip(peer.key);
                match keys.and_then(|(pair, key)| shared_secret(pair, key.0)) {
                    Some(secret) => ResponseKey::new(&secret, consumer, request)
                        .authenticate(&handle_removal_check(node, peer).await),
                    None => JoinResponse::Refused("the sender has no valid key".into()),
                }
            }

            // The remaining requests rely on the handshake to prove the sender's identity.
            Some(_) if peer.is_forwarded => {
                JoinResponse::Refused("this request needs a direct connection".into())
            }
            Some(JoinRequest::Join { .. } | JoinRequest::JoinWithExtension { .. }) => {
                let hint = "upgrade it, and join with a new ticket";
                JoinResponse::Refused(format!("the new member runs a release before 0.1.5; {hint}"))
            }
            Some(JoinRequest::Occupant) => handle_removal_check(node, peer).await,
            Some(JoinRequest::Credential(credential)) => {
                exchange_credentials(node, peer, credential).await
            }
            Some(JoinRequest::Describe(cluster)) => {
                exchange_descriptions(node, peer, cluster).await
            }
            None => JoinResponse::Refused(OTHER_VERSION.into()),
        }
    }
}

/// On the witness, forwards a request to an eligible, connected member: the leader if possible, or
/// else a random one.
async fn forward(
    node: &Handle,
    peer: &Requester,
    request: &[u8],
    is_eligible: impl Fn(u64) -> bool,
) -> JoinResponse {
    let status = node.status_now();
    let connected = status.members.iter().filter(|member| member.route().is_connected());
    let target = connected
        .map(|member| member.node)
        .filter(|id| *id != node.id() && is_eligible(*id))
        .max_by_key(|id| (Some(*id) == status.leader, node.entropy.draw()));
    let Some(target) = target else {
        return JoinResponse::Later("the witness is not connected to a data member".into());
    };

    forward_to(node, peer, request, target).await.unwrap_or_else(|| {
        JoinResponse::Later(format!("the witness got no response from member {target}"))
    })
}

/// Forwards a request to the member `target`, and returns its response, if any.
async fn forward_to(
    node: &Handle,
    peer: &Requester,
    request: &[u8],
    target: u64,
) -> Option<JoinResponse> {
    // Insecure links have no keys. A key of zeros gives the same `consumer_id`.
    let key = peer.key.unwrap_or(PublicKey(Default::default()));
    let call = Call::NonMember(encode(&(Party::new(peer.from, key), request)).into());
    decode(&node.send_call(call, target, FORWARD_TIMEOUT).await.ok()?)
}

/// Passes a peer's credential (its proof of membership, for members whose log does not contain the
/// peer yet) to the driver, and responds with this member's own credential.
async fn exchange_credentials(
    node: &Handle,
    peer: &Requester,
    credential: Credential,
) -> JoinResponse {
    let (reply, own_credential) = oneshot::channel();
    // If sending fails, `reply` is dropped and the peer is told to retry.
    let _ = node.send_request(DriverRequest::Introduce {
        from: peer.from.node,
        key: peer.key,
        credential: credential.into(),
        reply,
    });

    let is_formed = node.status().borrow().formed;
    let why = if is_formed { "this member does not know the sender" } else { NOT_IN_TOPOLOGY_FILE };
    let retry_later = || JoinResponse::Later(why.into());
    own_credential.await.ok().flatten().map_or_else(retry_later, JoinResponse::Credential)
}

/// Passes the description of a peer's cluster to the driver, and responds with this member's own.
async fn exchange_descriptions(
    node: &Handle,
    peer: &Requester,
    cluster: ClusterDescription,
) -> JoinResponse {
    let (reply, own_cluster) = oneshot::channel();
    let from = peer.from.node;
    // If sending fails, `reply` is dropped and the peer is told to retry.
    let _ = node.send_request(DriverRequest::Describe { from, cluster: cluster.into(), reply });

    match own_cluster.await {
        Ok(description) => JoinResponse::Description(description),
        Err(_) => JoinResponse::Later("this member is busy or stopping".into()),
    }
}

/// Returns the join ticket, if any, whose encryption for `context` is `bytes`.
async fn decrypt_ticket(
    node: &Handle,
    bytes: &[u8; 16],
    context: &[u8],
) -> Result<Option<Ticket>, JoinResponse> {
    // A member outside a cluster would only wait for the read to time out.
    joined_members(node).await?;

    // The key of the encryption derives from the ticket's hash (its name), so try each stored hash.
    let read = node.read_system(Consistency::Linearizable, |state, _| {
        let mut names = state.tickets.names(JOIN_PURPOSE.as_bytes());
        names.find_map(|name| Ticket::decrypt(bytes, name, context))
    });
    Ok(read.await.map_err(|error| JoinResponse::Later(error.to_string()))?.value)
}

/// Returns the local list of members, or fails if this member belongs to no cluster yet.
async fn joined_members(node: &Handle) -> Result<Members, JoinResponse> {
    match node.members_local().await {
        // A configuration index of 0 means that this member has no configuration.
        Ok(members) if members.index > 0 => Ok(members),
        Ok(_) => Err(JoinResponse::Later("this member has not joined a cluster yet".into())),
        Err(error) => Err(JoinResponse::Later(error.to_string())),
    }
}

/// Handles a join request: consumes the one-time join ticket, adds the peer to the cluster, and
/// marks the ticket as spent. If a member with the peer's id exists, the peer replaces that member.
/// The request is idempotent, so the peer can repeat it after a lost response. `links` are the
/// dialing rules between islands.
async fn admit(
    node: &Handle,
    peer: &Requester,
    ticket: &str,
    fields: JoinFields<'_>,
    links: &[Link],
) -> JoinResponse {
    let id = peer.from.node.0;
    let incarnation = IncarnationNumber(peer.from.incarnation.0);
    let Ok(mut info) = MemberInfo::decode(fields.info) else {
        return JoinResponse::Refused(OTHER_VERSION.into());
    };
    info.key = peer.key;

    let members = match joined_members(node).await {
        Ok(members) => members,
        Err(response) => return response,
    };
    if let Err(response) = check_build(node, fields.version).await {
        return response;
    }

    let existing = members.members.iter().find(|member| member.node == id);
    let tickets = node.tickets(JOIN_PURPOSE);
    let consumer = consumer_id(peer.from, peer.key);
    // The peer is already a member, and repeats its request after a lost response.
    if existing.is_some_and(|member| member.incarnation == incarnation && member.key == info.key) {
        return match tickets.spend(ticket, &consumer).await {
            Ok(()) => JoinResponse::Admitted(build_admission(&members, links)),
            Err(error) => JoinResponse::Later(error.to_string()),
        };
    }

    let payload = match tickets.consume_with_reason(ticket, &consumer, Retries::UntilSpent).await {
        Ok(Ok(payload)) => payload,
        Ok(Err(reason)) => return JoinResponse::Refused(ticket_refusal_message(reason).into()),
        Err(error) => return JoinResponse::Later(error.to_string()),
    };
    let Some(kind) = TicketKind::from_payload(&payload, id) else {
        let hint = "request a new ticket";
        return JoinResponse::Refused(format!(
            "the ticket is not for member {id}, and is now used up; {hint}"
        ));
    };

    // The node need not be at the site of the member that the witness has chosen.
    if peer.is_forwarded && info.island.is_empty() && kind != TicketKind::Witness {
        info.island = existing.map_or_else(|| format!("island-{id}"), |old| old.island.clone());
    }
    let storage = info.storage;
    let entry = apply_ticket(kind, info.into_topology_member(id), &members);
    let new = match entry.and_then(|entry| check_relay_remains(entry, &members, links)) {
        Ok(member) => NewMember { incarnation, storage, member },
        Err(reason) => return JoinResponse::Refused(reason),
    };

    let index = match add_or_replace_member(node, new, kind, &members).await {
        Ok(index) => index,
        Err(error) => return failed_change_response(&error),
    };

    // A consumed ticket stays valid for its consumer, who could use it to rejoin after a removal.
    match tickets.spend(ticket, &consumer).await {
        Ok(()) => admission_at(node, index, links).await,
        Err(error) => JoinResponse::Later(error.to_string()),
    }
}

/// Completes the entry that a joining node has sent with the ticket's kind and the default island.
/// Fails if the kind contradicts the entry, or the existing member with the same id.
fn apply_ticket(kind: TicketKind, mut entry: Member, members: &Members) -> Result<Member, String> {
    let id = entry.id;
    let is_witness = kind == TicketKind::Witness;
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

    // A topology is valid only if all members reach each other. The address is only for errors.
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

/// Adds `new` in the role that its ticket grants, or replaces the one of `members` that has the
/// same id. Returns the log index of the new configuration.
async fn add_or_replace_member(
    node: &Handle,
    new: NewMember,
    kind: TicketKind,
    members: &Members,
) -> Result<Index, MembershipError> {
    let votes =
        if kind == TicketKind::Learner { Promotion::WhenPromoted } else { Promotion::OnceCaughtUp };
    let is_id_taken = members.members.iter().any(|member| member.node == new.member.id);
    if !is_id_taken {
        return node.change_members(Change::Add { new, votes }, None).await;
    }

    // A replacement inherits the old member's role, so a ticket for a learner demotes that member
    // first. `Nothing` means that it is a learner already.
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
///
/// `version` is the newest version of the state that the node supports, if it has stated one.
async fn check_build(node: &Handle, version: Option<u32>) -> Result<(), JoinResponse> {
    // This member can apply the state, so a build that is at least as new can too.
    let Some(version) = version.filter(|version| *version < node.machine.state_version) else {
        return Ok(());
    };

    let cluster_version =
        node.version().await.map_err(|error| JoinResponse::Later(error.to_string()))?;
    let result = ReplicaError::check_version(cluster_version, version);
    result.map_err(|error| JoinResponse::Refused(error.to_string()))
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
async fn admission_at(node: &Handle, index: Index, links: &[Link]) -> JoinResponse {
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
async fn handle_removal_check(node: &Handle, peer: &Requester) -> JoinResponse {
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
async fn find_occupant(node: &Handle, node_id: NodeId) -> Result<Option<Occupant>, Error> {
    // One attempt is shorter than the time for which the transport keeps the peer's request open.
    let timeout = Some(Duration::from_millis(node.timeouts().attempt_timeout_ms));
    let options = ReadOptions { timeout, ..ReadOptions::default() };
    // The empty linearizable read brings this member's configuration up to date.
    node.read_barrier(options).await?;

    let (reply, response) = oneshot::channel();
    node.send_request(DriverRequest::Committed { reply })?;
    let (own_id, index, members) = response.await.map_err(|_| node.stopped_error())?;

    if !members.contains(own_id) {
        return Ok(None);
    }
    let incarnation = members.member(node_id).map(|member| member.id.incarnation.0);
    Ok(Some(Occupant::new(index.0, epoch_of(&members), incarnation)))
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
            let occupant =
                find_occupant(&node.handle, NodeId(3)).await.unwrap().expect("it is a member");
            assert_eq!((occupant.index, occupant.incarnation), (members.index, Some(third)));
            assert_eq!(Some(occupant.epoch()), node.handle.system.history().map(Epoch));
        }
        let index = cluster[1].change_members(Change::Remove { node: 3 }, None).await.unwrap();
        let occupant =
            find_occupant(&cluster[2].handle, NodeId(3)).await.unwrap().expect("it is a member");
        assert_eq!((occupant.index, occupant.incarnation), (index.0, None));
        cluster[2].shutdown().await;
        let without_quorum = find_occupant(&cluster[1].handle, NodeId(3)).await;
        assert!(matches!(without_quorum, Err(Error::Unavailable { .. })), "{without_quorum:?}");
    }
}
