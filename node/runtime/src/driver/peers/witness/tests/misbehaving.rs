//! Tests with a scripted witness, which records all that it receives and sends what it likes.

use super::{MARKER, WITNESS, files, find, has_key, key, open_log, two_sites, write};
use crate::cluster::member_info::{MemberInfo, epoch_of};
use crate::cluster::members::{Attempt, Change, LeaderRequest};
use crate::cluster::topology::Member;
use crate::handle::join::{JoinTicket, join};
use crate::messages::control::{Call, CallNumber, ControlMessage, RepairOffer, RpcResponse};
use crate::messages::endorsement::{Chain, Credential, Party};
use crate::messages::join_protocol::{JoinRequest, JoinResponse, OTHER_VERSION, decode, encode};
use crate::storage::links::non_member_identity;
use crate::storage::links::{peers_from_file, transport_config};
use crate::testing::{Cluster, Medium, TIMEOUT, key_pair, wait_for_status, wait_until};
use crate::{Node, Role};
use bytes::{Buf, Bytes};
use holm_raft_core::{
    self as raft, Ballot, Body, Boot, Configuration, Entry, EntryId, Incarnation, Index, MemberId,
    Message, NodeId, RequestNumber, Term,
};
use holm_store::store::{Command, Store};
use holm_transport::{Epoch, Inbound, Timing, Transport, request_as_non_member};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const ME: MemberId = MemberId::new(NodeId(WITNESS), Incarnation(33));

/// What the scripted witness has received, after decryption.
#[derive(Default)]
struct Record {
    /// The data of all entries, snapshot chunks, proposals and control messages.
    payloads: Vec<Bytes>,
    entries: BTreeMap<Index, Entry>,
    /// The lengths of the snapshots.
    snapshots: Vec<u64>,
    messages: Vec<Message>,
    notes: Vec<ControlMessage>,
    configuration: Configuration,
    /// Whether the witness pretends to have an empty log until it gets a snapshot.
    wants_snapshot: bool,
    is_silent: bool,
    /// The control message for each member that connects.
    greeting: Option<ControlMessage>,
    greeted: u32,
    /// The response to the latest forwarded request.
    response: Option<JoinResponse>,
}

struct Script {
    transport: Transport,
    record: Mutex<Record>,
}

impl Script {
    async fn start(sites: &Cluster<Store>) -> Arc<Self> {
        let (mut config, env) = (sites.config(WITNESS), sites.env(WITNESS));
        let peers = peers_from_file(&config);
        let settings = transport_config(&mut config, &env, ME, Epoch::UNASSIGNED, peers).await;
        let (transport, mut inbound) = Transport::start(settings.unwrap()).unwrap();
        let script = Arc::new(Self { transport, record: Mutex::default() });
        let running = Arc::clone(&script);
        tokio::spawn(async move {
            while let Some(event) = inbound.recv().await {
                running.handle(event);
            }
        });
        script
    }

    fn send(&self, to: MemberId, term: Term, body: Body) {
        // A member may have stopped.
        let _ = self.transport.send(Message { from: ME, to, term, body });
    }

    fn send_control(&self, to: NodeId, message: &ControlMessage) {
        let _ = self.transport.send_control(to, message.encode());
    }

    /// Forwards a non-member's request to member 1, and returns the response.
    async fn forward(&self, request: Vec<u8>) -> JoinResponse {
        let call = ControlMessage::Call(CallNumber::default(), Call::NonMember(request.into()));
        self.send_control(NodeId(1), &call);
        wait_until(async || self.record.lock().unwrap().response.is_some()).await;
        self.record.lock().unwrap().response.take().unwrap()
    }

    /// Acts as a follower that acknowledges everything.
    fn handle(&self, event: Inbound) {
        let record = &mut *self.record.lock().unwrap();
        match event {
            Inbound::Up { peer } => {
                if let Some(greeting) = &record.greeting {
                    self.send_control(peer.node, greeting);
                    record.greeted += 1;
                }
            }
            Inbound::Down { .. } => {}
            Inbound::Note { from, note } => {
                record.payloads.push(note.clone());
                match ControlMessage::decode(note).unwrap() {
                    ready @ ControlMessage::Ready(_) => self.send_control(from.node, &ready),
                    ControlMessage::Members(_, members) => record.configuration = members,
                    ControlMessage::Report(epoch, report) => {
                        if let Some(response) = pass_rollback_check(&report) {
                            self.send_control(from.node, &ControlMessage::Report(epoch, response));
                        }
                    }
                    ControlMessage::Response(number, RpcResponse::Service(Ok(bytes)))
                        if number == CallNumber::default() =>
                    {
                        record.response = decode(&bytes)
                    }
                    other => record.notes.push(other),
                }
            }
            Inbound::Message(message) => {
                if let Some(response) = record.respond(&message.body) {
                    self.send(message.from, message.term, response);
                }
                record.messages.push(message);
            }
        }
    }

    fn assert_no_data(&self) {
        let record = self.record.lock().unwrap();
        assert!(record.entries.values().any(|entry| entry.data.is_empty()), "entries have arrived");
        assert!(record.payloads.iter().all(|payload| find(payload, MARKER).is_none()));
        assert!(record.snapshots.iter().all(|length| *length == 1), "{:?}", record.snapshots);
    }
}

impl Record {
    fn respond(&mut self, body: &Body) -> Option<Body> {
        let own_last = self.entries.values().map(|entry| entry.id).max().unwrap_or(EntryId::ZERO);
        Some(match body {
            _ if self.is_silent => return None,
            Body::PreVote { last } if *last >= own_last => Body::PreVoted(Ballot::Granted),
            Body::Vote { last, .. } if *last >= own_last => Body::Voted(Ballot::Granted),
            Body::Heartbeat { round, .. } => Body::HeartbeatAck { round: *round },
            Body::Append { prev, entries, .. } => {
                self.payloads.extend(entries.iter().map(|entry| entry.data.clone()));
                self.entries.extend(entries.iter().map(|entry| (entry.id.index, entry.clone())));
                if self.wants_snapshot {
                    return Some(Body::Rejected { prev: prev.index, hint: EntryId::ZERO });
                }
                Body::Appended { matched: entries.last().map_or(*prev, |last| last.id).index }
            }
            Body::Snapshot(chunk) => {
                self.payloads.push(chunk.data.clone());
                self.snapshots.push(chunk.length);
                self.wants_snapshot = false;
                Body::Appended { matched: chunk.meta.last.index }
            }
            Body::Propose { data, .. } => {
                self.payloads.push(data.clone());
                return None;
            }
            _ => return None,
        })
    }
}

/// If `report` requests a response, returns one whose log is ahead of every bound.
fn pass_rollback_check(mut report: &[u8]) -> Option<Bytes> {
    const REQUEST: u64 = 1;
    const RESPONSE: u64 = 2;
    const FAR: u64 = 1 << 40;

    let [version, kind, _sender, boot, round] = std::array::from_fn(|_| report.get_u64_le());
    let header = [version, RESPONSE, ME.incarnation.0, boot, round, 0];
    let position = [FAR, FAR, FAR, 0, FAR, FAR];

    // The response has no committed entry, no bounds and no history.
    let numbers = header.into_iter().chain(position).chain([0; 4]);
    (kind == REQUEST).then(|| numbers.flat_map(u64::to_le_bytes).collect())
}

async fn start(sites: &mut Cluster<Store>) -> (Arc<Script>, Node<Store>, Node<Store>) {
    (Script::start(sites).await, sites.open(1).await, sites.open(2).await)
}

fn member_id(node: &Node<Store>) -> MemberId {
    MemberId::new(NodeId(node.id()), Incarnation(node.status_now().incarnation.0))
}

#[tokio::test(start_paused = true)]
async fn join_hides_ticket_from_witness() {
    let mut sites = two_sites();
    let (script, north, _south) = start(&mut sites).await;
    let mut requests = script.transport.accept_non_member_requests();
    let addresses = [sites.address(WITNESS)];
    sites.add_machine(9, Medium::Memory).address = None;
    let old_ticket: JoinTicket = "local/9/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9".parse().unwrap();
    let new_ticket = north.invite(Some(9), TIMEOUT).await.unwrap();

    // The witness poses as a member that knows only plaintext tickets.
    for ticket in [&old_ticket, &new_ticket] {
        let (mut config, env, mut received) = (sites.config(9), sites.env(9), vec![]);
        let respond = async {
            while let Some(request) = requests.recv().await {
                received.extend_from_slice(&request.question);
                let refusal = JoinResponse::Refused(OTHER_VERSION.into());
                let _ = request.reply.send(encode(&refusal).into());
            }
        };
        tokio::select! {
            biased;
            result = join(&mut config, &env, ticket, &addresses, Duration::ZERO) => {
                assert!(result.is_err());
            }
            () = respond => unreachable!("the transport is running"),
        }
        assert!(!received.is_empty());
        assert_eq!(find(&received, &ticket.reveal()["local/9/".len()..]), None);
    }
}

#[tokio::test(start_paused = true)]
async fn altered_join_fails() {
    let mut sites = two_sites();
    let (script, north, _south) = start(&mut sites).await;
    let ticket = north.invite(Some(9), TIMEOUT).await.unwrap();
    let mut requests = script.transport.accept_non_member_requests();
    sites.add_machine(9, Medium::Simulated).address = None;
    let (addresses, env) = ([sites.address(WITNESS)], sites.env(9));
    for (altered, members) in [("key", 3), ("info", 3), ("admission", 4), ("mac", 4), ("", 4)] {
        let forward = async {
            let received = requests.recv().await.unwrap();
            let key = key_pair(if altered == "key" { 8 } else { 9 }).public();
            let mut request = decode(&received.question).unwrap();
            if let ("info", JoinRequest::JoinEncrypted { info, .. }) = (altered, &mut request) {
                *info = MemberInfo::from(&Member::new(9, "south", None)).encode().into();
            }
            let call = encode(&(Party::new(received.from, key), encode(&request)));
            let response = match (altered, script.forward(call).await) {
                ("admission", JoinResponse::Authenticated { response, .. }) => response,
                ("mac", JoinResponse::Authenticated { response, .. }) => {
                    encode(&JoinResponse::Authenticated { response, mac: [0; 32] })
                }
                (_, response) => encode(&response),
            };
            received.reply.send(response.into()).unwrap();
        };
        let mut config = sites.config(9);
        let joined = join(&mut config, &env, &ticket, &addresses, Duration::ZERO);
        let (result, ()) = tokio::join!(joined, forward);
        assert_eq!(result.is_ok(), altered.is_empty(), "{altered}: {result:?}");
        assert_eq!(sites[1].members().await.unwrap().members.len(), members, "{altered}");
    }
    let unauthenticated = (Party::new(ME, key_pair(9).public()), encode(&JoinRequest::Occupant));
    assert!(matches!(script.forward(encode(&unauthenticated)).await, JoinResponse::Refused(_)));
}

#[tokio::test(start_paused = true)]
async fn decrypted_traffic_has_no_data() {
    let mut sites = two_sites();
    let (script, north, south) = start(&mut sites).await;
    write(&north, 1).await;
    write(&south, 2).await;
    north.snapshot().await.unwrap();
    // A new leader probes the witness, which then seems to need a snapshot. It is also active.
    north.shutdown().await;
    south.shutdown().await;
    script.record.lock().unwrap().wants_snapshot = true;
    let north = sites.open(1).await;
    write(&north, 3).await;
    assert!(!script.record.lock().unwrap().snapshots.is_empty());
    script.assert_no_data();
}

/// Returns control messages that ask for data or change the membership. `forged` is a
/// configuration with another member.
fn forbidden_control_messages(forged: Configuration) -> Vec<ControlMessage> {
    let call = |number, call| ControlMessage::Call(CallNumber { boot: Boot(1), number }, call);
    let change = Change::Remove { node: 2 };
    let removal =
        LeaderRequest::Change { change, expect: 1, allow: Vec::new(), attempt: Attempt::First };
    vec![
        ControlMessage::RepairRequest(Index(1)..=Index(1_000)),
        // Forwarded HTTP requests, including those for backups, are calls to the application.
        call(1, Call::Service("GET /v1/backup".into())),
        // The request for a snapshot.
        call(2, Call::Maintenance(vec![0].into())),
        call(3, Call::Leader(removal)),
        ControlMessage::ChainRequest([1, 2].into()),
        ControlMessage::Members(Index(1_000), forged.clone()),
        ControlMessage::Formed(forged),
        ControlMessage::Version(u32::MAX),
    ]
}

#[tokio::test(start_paused = true)]
async fn forbidden_requests_are_refused() {
    let mut sites = two_sites();
    let (script, north, south) = start(&mut sites).await;
    write(&north, 1).await;
    wait_until(async || !script.record.lock().unwrap().configuration.is_empty()).await;
    let configuration = script.record.lock().unwrap().configuration.clone();
    let info = MemberInfo::from(&Member::new(9, "local", None).with_key(key_pair(9).public()));
    let accomplice =
        raft::Member { id: MemberId::new(NodeId(9), Incarnation(9)), info: info.encode() };
    let members = configuration.members().map(|(member, _)| member.clone());
    let notes = forbidden_control_messages(Configuration::new(members.chain([accomplice])));

    for node in [&north, &south] {
        let mut calls = node.serve_calls().await;
        let (to, term) = (member_id(node), Term(node.status_now().term));
        let (boot, number) = (Boot(1), RequestNumber(1));
        // As the leader of a later term, the witness would be sent the followers' proposals.
        let later = Term(term.0 + 1_000);
        let messages = [
            (term, Body::Propose { boot, number, data: "undecodable".into() }),
            (term, Body::Read { boot, number }),
            (later, Body::Heartbeat { round: 1, commit: Index(0) }),
            (later, Body::TimeoutNow),
        ];
        let total = (notes.len() + messages.len()) as u64;
        notes.iter().for_each(|note| script.send_control(to.node, note));
        messages.into_iter().for_each(|(term, body)| script.send(to, term, body));
        wait_until(async || node.status_now().refused.get("witness") == Some(&total)).await;

        write(node, 1 + node.id()).await;
        assert!(calls.try_recv().is_err());
        assert_eq!(node.members().await.unwrap().index, 1);
        assert!(node.status_now().term < later.0);
    }
    script.assert_no_data();
    let record = script.record.lock().unwrap();
    let is_response = |note: &&ControlMessage| {
        use ControlMessage::{Chain, RepairOffer, Response};
        matches!(note, RepairOffer(_) | Chain(_) | Response(..))
    };
    assert_eq!(record.notes.iter().find(is_response), None);
    let is_response =
        |it: &&Message| matches!(it.body, Body::Proposed { .. } | Body::ReadAt { .. });
    assert_eq!(record.messages.iter().find(is_response), None);
}

#[tokio::test(start_paused = true)]
async fn endorsement_by_witness_is_ignored() {
    let mut sites = two_sites();
    let address = "north.test:7600";
    sites.member(1).address = Some(address.into());
    let (script, north, south) = start(&mut sites).await;
    write(&north, 1).await;
    wait_until(async || !script.record.lock().unwrap().configuration.is_empty()).await;
    let epoch = epoch_of(&script.record.lock().unwrap().configuration);
    // Only a member without a leader admits unknown members.
    south.shutdown().await;
    script.record.lock().unwrap().is_silent = true;
    wait_for_status(&north, |status| status.role() == Role::PreCandidate).await;

    let (accomplice, recipient) = (MemberId::new(NodeId(9), Incarnation(9)), member_id(&north));
    sites.add_machine(9, Medium::Memory).address = None;
    let (config, env) = (sites.config(9), sites.env(9));
    let mut admitted = Vec::new();
    for endorser in [WITNESS, 2] {
        let chain = Chain::direct(Party::new(recipient, key_pair(1).public()));
        let subject = Party::new(accomplice, key_pair(9).public());
        let request = encode(&JoinRequest::Credential(Credential {
            incarnation: 9,
            info: MemberInfo::from(config.topology.member(9).unwrap()).encode().into(),
            epoch: epoch.0,
            index: 1_000,
            recipient: Some(recipient.incarnation.0),
            chain: chain.extended(&key_pair(endorser), subject, epoch, Index(1_000)),
        }));
        let caller = non_member_identity(&config, &env, accomplice);
        let timing = Timing::default().after_failures(4);
        let response =
            request_as_non_member(&*env.network, address, caller, &request, timing).await;
        admitted
            .push(matches!(decode(&response.unwrap().answer), Some(JoinResponse::Credential(_))));
    }
    assert_eq!(admitted, [false, true]);
}

/// Returns an offer of member 1's entry at `index` with another key. The size stays the same, so
/// the entry fits into the log.
fn forged_offer(sites: &Cluster<Store>, index: Index) -> RepairOffer {
    let wal = open_log(sites, 1);
    let mut entry = wal.entry(index).unwrap();
    let mut data = entry.data.to_vec();
    data[find(&entry.data, MARKER).unwrap()] ^= 1;
    entry.data = data.into();
    RepairOffer {
        committed: true,
        before: wal.entry(index.prev()).unwrap().id,
        entries: vec![entry],
    }
}

#[tokio::test(start_paused = true)]
async fn repair_offer_of_witness_is_ignored() {
    let mut sites = two_sites();
    let (script, north, south) = start(&mut sites).await;
    let put = Command::Put { key: key(1), value: "the only such value".into(), expect: None };
    north.read(|_| ()).await.unwrap();
    let index = north.client().propose(put).await.unwrap().index;
    write(&north, 2).await;
    assert!(has_key(&south, 2).await);
    north.shutdown().await;
    south.shutdown().await;
    let offer = forged_offer(&sites, index);
    let found = |(path, bytes): (_, Vec<u8>)| Some((path, find(&bytes, "the only such")?, bytes));
    let (path, offset, mut bytes) =
        files(&sites.path(1, "log")).into_iter().find_map(found).unwrap();
    bytes[offset] ^= 1;
    std::fs::write(path, bytes).unwrap();

    script.record.lock().unwrap().greeting = Some(ControlMessage::RepairOffer(offer));
    let repairing = tokio::spawn(sites.builder(1).open(Store::default()));
    wait_until(async || script.record.lock().unwrap().greeted > 0).await;
    let _south = sites.open(2).await;
    let north = tokio::time::timeout(TIMEOUT, repairing).await.unwrap().unwrap().unwrap();
    assert!(has_key(&north, 1).await);
}
