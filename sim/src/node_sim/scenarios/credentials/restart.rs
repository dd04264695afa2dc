//! Cuts a member's power just after it has revoked a session, and restarts it without its peers.
//!
//! Invariant: the member still refuses the session, although it may not have saved that the
//! revocation is committed.

use super::process::{Process, wait_for_node};
use crate::common::excuse::Excuse;
use crate::node_sim::context::findings::{ensure, may_be_corrupt};
use crate::node_sim::context::{cluster, wait_until};
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::tokens::{MONOTONIC, tolerate_in_session};
use crate::node_sim::world::member::{Member, configured};
use crate::node_sim::world::requests::request;
use std::time::Duration;

const SUBJECT: &[u8] = b"leaver";
/// This must be far shorter than the time after which a member saves its commit index.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(super) async fn check(nemesis: &Nemesis) {
    let data_members = configured(&nemesis.members).filter(|member| member.running().is_some());
    let Some(member) = nemesis.pick(data_members) else { return Excuse::MemberStopped.count() };
    let Some(token) = revoke_durably(nemesis, member).await else { return };

    for (from, to) in nemesis.links_of(|node| node == member.node) {
        nemesis.net.cut(from, to);
    }
    member.power_cut();
    member.host.restart();

    if let Some(process) = Process::of(nemesis, member).await {
        let opens = process.sessions.opener().open_local::<u8>(&token).is_ok();
        ensure(!opens || Excuse::LostEntries.applies_if(may_be_corrupt()), MONOTONIC, || {
            format!("member {} restarts, and opens a session that it has revoked", member.node)
        });
    }
    nemesis.heal_links();
}

/// Returns a token whose revocation is on the member's own disk, or `None` with an excuse.
async fn revoke_durably(nemesis: &Nemesis, member: &Member) -> Option<String> {
    let id = member.node;
    let token = Process::of(nemesis, member).await?.seal(Some(SUBJECT))?;
    let node = wait_for_node(nemesis, member).await?;
    tolerate_in_session(id, request!(patient node.revoke_sessions(SUBJECT)).await)?;

    // The others may have committed the entry without this member.
    let commit = cluster::state(id).map_or(u64::MAX, |core| core.commit);
    let is_durable = || cluster::state(id).is_some_and(|core| core.durable >= commit);
    let is_durable = wait_until(nemesis.recovery_timeout(), POLL_INTERVAL, is_durable).await;
    (!Excuse::MemberStopped.applies_if(!is_durable)).then_some(token)
}
