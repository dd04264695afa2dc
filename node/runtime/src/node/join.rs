//! Joining a running cluster: any member can invite a new one ([`Node::invite`]), which gives a
//! [`JoinTicket`]. With the ticket, the cluster's secret and one address, the new member asks any
//! member to be admitted ([`join`]). It is a learner at first, and a voter once it has caught up.

pub(crate) mod removal_check;
pub(crate) mod server;

use crate::StateMachine;
use crate::cluster::join_protocol::{
    Admission, JoinAnswer, OTHER_VERSION, Question, decode, encode,
};
use crate::cluster::member_info::MemberInfo;
use crate::cluster::status::Extension;
use crate::cluster::topology::{Island, Member, Topology};
use crate::config::Config;
use crate::config::edges::Edges;
use crate::config::time::after;
use crate::driver::stranger;
use crate::node::Node;
use crate::node::tickets::{Made, MistypedTicket, Ticket, TicketError};
use crate::storage::open::{OpenError, find, restored};
use holm_raft_core::MemberId;
use holm_transport::{self as transport, Timing};
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use zeroize::Zeroizing;

/// The purpose of join tickets.
const PURPOSE: &str = "holm: join";
/// The purpose of tickets that reserve the number of an invited member.
const PURPOSE_OF_NUMBERS: &str = "holm: invited";
/// For how long after its expiry a ticket is refused as expired, not as unknown; in log time.
const REMEMBERED: Duration = Duration::from_secs(7 * 24 * 3600);
/// The pause after each attempt.
const PAUSE: Duration = Duration::from_millis(250);

/// Lets one member join, once. Its text has the cluster's name, the new member's number, and the
/// ticket:
/// `harbour/4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9`.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinTicket {
    /// The cluster's name.
    pub cluster: String,
    /// The new member's number.
    pub node: u64,
    ticket: Ticket,
}

/// Why a text is not a join ticket. The error does not repeat the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoJoinTicket {
    /// It does not have three parts.
    #[error("this is no ticket to join: it reads CLUSTER/ID/TICKET; copy it whole")]
    Parts,
    /// The last part is wrong.
    #[error(transparent)]
    Mistyped(#[from] MistypedTicket),
}

/// Why a member has not joined. It can try again with the same storage and ticket.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The storage or the settings can't be used.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The storage holds a member already.
    #[error(
        "this storage holds member {node}, which is part of a cluster already; start it, or \
         choose an empty one"
    )]
    Formed {
        /// That member's number.
        node: u64,
    },
    /// The cluster refused it. Nothing was changed there.
    #[error("the cluster does not admit this member: {why}")]
    Refused {
        /// The reason, and what to do.
        why: String,
    },
    /// No member has admitted it in time.
    #[error(
        "nobody has admitted this member within {waited:?}: {why}; see that a member runs at one of \
         the addresses, and join again with the same ticket"
    )]
    Unanswered {
        /// How long it tried.
        waited: Duration,
        /// The last reason.
        why: String,
    },
}

impl<S: StateMachine> Node<S> {
    /// A ticket that lets one member join within `ttl`, in log time: as member `node`, or with the
    /// next free number. If there is a member `node` already, the new one replaces it.
    ///
    /// The ticket is committed once this has returned; the log has only a hash of it. Anybody who
    /// has it and knows the cluster's secret can use it, once. If the future is dropped, a ticket
    /// may remain that nobody has.
    ///
    /// # Errors
    /// As for [`Tickets::issue`](crate::session::Tickets::issue).
    pub async fn invite(
        &self,
        node: Option<u64>,
        ttl: Duration,
    ) -> Result<JoinTicket, TicketError> {
        let tickets = self.tickets(PURPOSE);
        let node = match node {
            Some(node) => node,
            None => self.free_number(ttl).await?,
        };
        let payload = node.to_le_bytes();
        let ticket = tickets.issue_remembered(ttl, REMEMBERED, &payload).await?;
        let cluster = self.status().borrow().cluster.clone();
        Ok(JoinTicket { cluster, node, ticket })
    }

    /// The next number that neither a member nor an invitation has. It is reserved through the log,
    /// so that no two invitations get the same number: the second member would replace the first.
    async fn free_number(&self, ttl: Duration) -> Result<u64, TicketError> {
        let numbers = self.tickets(PURPOSE_OF_NUMBERS);
        let nonce = [self.entropy.draw().to_le_bytes(), self.entropy.draw().to_le_bytes()];
        let mut reserved = None;
        loop {
            let members = self.members().await?.members;
            let highest = members.last().map_or(0, |last| last.node);
            let members = members.iter().map(|member| member.node.to_le_bytes().to_vec());
            let mut taken: BTreeSet<Vec<u8>> = members.collect();
            let free = self.system.look(|state, _| {
                // Invitations with an explicit number have not reserved it.
                taken.extend(state.tickets.payloads(PURPOSE.as_bytes()).map(<[u8]>::to_vec));
                let is_free = |number: &u64| {
                    let name = numbers.reservation(&number.to_le_bytes());
                    let is_reserved = reserved != Some(*number) && state.tickets.knows(&name);
                    !is_reserved && !taken.contains(&number.to_le_bytes()[..])
                };
                (highest..u64::MAX).map(|last| last + 1).chain(1..highest).find(is_free)
            });
            let free = free.expect("there are more numbers than members and tickets");
            if reserved == Some(free) {
                return Ok(free);
            }
            let name = numbers.reservation(&free.to_le_bytes());
            let made = numbers.make(name, ttl, REMEMBERED, nonce.as_flattened()).await?;
            // Check again: an invitation with this explicit number may have come first.
            reserved = (made == Made::New).then_some(free);
        }
    }
}

/// Joins a cluster. Asks the members at these addresses (`host:port`, as for links between members)
/// in turn. `config` describes the new member: [`Config::cluster`] and [`Config::node`] are those
/// of the ticket, and [`Config::topology`] names only the new member itself; with the island `""`
/// it gets the island of the member that answers. Afterwards the topology names all members. Then
/// open the member in the same `edges`, with [`Start::Join`](crate::Start::Join), to receive the
/// log.
///
/// An empty storage gets its incarnation here. After a crash or a time-out, repeat the call: the
/// ticket stays valid for this incarnation until it is a member. After that it is used up, even if
/// the member is removed.
///
/// # Errors
/// [`JoinError::Refused`] if the cluster refuses the member; after any other error, try again.
pub async fn join(
    config: &mut Config,
    edges: &Edges,
    ticket: &JoinTicket,
    addresses: &[String],
    within: Duration,
) -> Result<(), JoinError> {
    let me = identity(config, edges)?;
    let own = config.topology.member(config.node).cloned();
    let own = own.unwrap_or_else(|| Member::new(config.node, "", None));
    let storage = edges.disk.lasts().into();
    let info = MemberInfo { storage, ..MemberInfo::from(&own) };
    let (ticket, info) = (|| ticket.ticket.reveal().to_string(), || info.encode().into());
    let extension = Extension::NEWEST as u8;
    let [question, for_older] = [
        Question::JoinWithExtension { ticket: ticket(), info: info(), extension },
        Question::Join { ticket: ticket(), info: info() },
    ]
    .map(|question| Zeroizing::new(encode(&question)));
    let until = after(within);
    let mut last = "there is no address to ask".to_owned();
    for address in addresses.iter().cycle() {
        let mut answer = Ok(None);
        for question in [&question, &for_older] {
            let (caller, timing) = (stranger(config, edges, me), Timing::default());
            let asked = transport::ask(&*edges.network, address, caller, question, timing).await;
            answer = asked.map(|answered| decode(&answered.answer));
            if !matches!(&answer, Ok(Some(JoinAnswer::Refused(why))) if why == OTHER_VERSION) {
                break;
            }
        }
        last = match answer {
            Err(error) => error.to_string(),
            Ok(None) => format!("{address} runs another version of holm"),
            Ok(Some(JoinAnswer::Refused(why))) => return Err(JoinError::Refused { why }),
            Ok(Some(JoinAnswer::Later(why))) => why,
            Ok(Some(JoinAnswer::Occupant(_) | JoinAnswer::Credential(_))) => {
                format!("{address} answered another question")
            }
            Ok(Some(JoinAnswer::Admitted(known))) => {
                config.topology = topology(known, address)?;
                return Ok(());
            }
        };
        tracing::info!(node = config.node, why = last, "not admitted yet");
        if Instant::now() + PAUSE >= until {
            break;
        }
        sleep(PAUSE).await;
    }
    Err(JoinError::Unanswered { waited: within, why: last })
}

/// The new member's id. The first call draws its incarnation.
fn identity(config: &Config, edges: &Edges) -> Result<MemberId, JoinError> {
    let found = find(config, edges)?;
    let member = found.wal.identity().member;
    if found.snapshot.is_some() || !restored(&found)?.configurations.is_empty() {
        return Err(JoinError::Formed { node: member.node.0 });
    }
    Ok(member)
}

/// The topology by the answer of a member.
fn topology(known: Admission, from: &str) -> Result<Topology, JoinError> {
    let mut topology = Topology { links: known.links, ..Topology::default() };
    for (node, info) in known.members {
        let info = MemberInfo::decode(&info).map_err(|error| JoinError::Refused {
            why: format!("{from} says of a member: {error}"),
        })?;
        topology.members.push(info.placed(node));
    }
    let on_members = topology.members.iter().map(|member| &member.island);
    let of_links = topology.links.iter().flat_map(|link| [&link.from, &link.to]);
    let names: BTreeSet<_> = on_members.chain(of_links).cloned().collect();
    topology.islands = names.into_iter().map(|name| Island { name }).collect();
    Ok(topology)
}

impl JoinTicket {
    /// Its text, for the new member.
    #[must_use]
    pub fn reveal(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}/{}/{}", self.cluster, self.node, *self.ticket.reveal()))
    }
}

impl FromStr for JoinTicket {
    type Err = NoJoinTicket;

    fn from_str(text: &str) -> Result<Self, NoJoinTicket> {
        // A file may begin with a byte-order mark.
        let text = text.trim_start_matches('\u{feff}').trim();
        let mut parts = text.rsplitn(3, '/');
        let mut part = || parts.next().ok_or(NoJoinTicket::Parts);
        let (ticket, node, cluster) = (part()?, part()?, part()?);
        let node = node.parse().ok().filter(|node| *node > 0).ok_or(NoJoinTicket::Parts)?;
        Ok(Self { cluster: cluster.to_owned(), node, ticket: ticket.parse()? })
    }
}

/// Does not show the ticket.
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
    fn a_ticket_survives_its_text_and_does_not_print_itself() {
        let ticket: JoinTicket = TEXT.parse().unwrap();
        assert_eq!((ticket.cluster.as_str(), ticket.node), ("a/b", 4));
        assert_eq!(*ticket.reveal(), TEXT);
        assert_eq!(format!("{ticket:?}"), "JoinTicket(a/b/4/..)");
    }

    #[test]
    fn what_is_no_ticket_is_refused() {
        for text in ["", "a", "4/60rk-4csm-6mv3-ee1s-c5h6-6s35-cst9", "a/0/x", "a/x/y"] {
            assert_eq!(text.parse::<JoinTicket>(), Err(NoJoinTicket::Parts), "{text}");
        }
        let mistyped = TEXT.replace("60rk", "60rr");
        assert_eq!(mistyped.parse::<JoinTicket>(), Err(NoJoinTicket::Mistyped(MistypedTicket)));
    }
}
