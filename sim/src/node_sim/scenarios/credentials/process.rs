//! [`Process`], through which the scenario seals and opens sessions at a member.

use super::LIFE;
use crate::common::excuse::Excuse;
use crate::node_sim::context::disturbances::{Disturbances, SAMPLE_INTERVAL};
use crate::node_sim::context::findings::{ensure, report};
use crate::node_sim::context::wait_until;
use crate::node_sim::faults::Nemesis;
use crate::node_sim::workloads::clients::tolerate;
use crate::node_sim::workloads::tokens::{self, VALID_ACCEPTED, tolerate_in_session};
use crate::node_sim::world::member::Member;
use crate::node_sim::world::register::Register;
use crate::node_sim::world::requests::{may_time_out, request};
use holm_runtime::Node;
use holm_runtime::session::{SessionOptions, Sessions};

/// One process of a member, which may stop at any time because its database crashes.
pub(super) struct Process<'a> {
    nemesis: &'a Nemesis,
    pub(super) member: &'a Member,
    node: Node<Register>,
    /// These have the default isolation limit.
    pub(super) sessions: Sessions<Register>,
}

impl<'a> Process<'a> {
    /// Waits until a member has replayed its log. Returns `None` only with an excuse.
    pub(super) async fn of(nemesis: &'a Nemesis, member: &'a Member) -> Option<Self> {
        let node = wait_for_node(nemesis, member).await?;
        tolerate(member.node, request!(patient node.read_local(|_| ())).await)?;

        // Other values for the keys would replace those of the clients.
        let SessionOptions { rotation, grace, .. } = tokens::options();
        let defaults = SessionOptions::new("visit");
        let options = SessionOptions { life: LIFE, rotation, grace, ..defaults };
        let sessions =
            tolerate_in_session(member.node, request!(patient node.sessions(options)).await)?;
        Some(Self { nemesis, member, node, sessions })
    }

    /// Seals a token, with a subject or without. Returns `None` only with an excuse.
    pub(super) fn seal(&self, subject: Option<&[u8]>) -> Option<String> {
        let sealer = self.sessions.sealer();
        let sealed = match subject {
            Some(subject) => sealer.seal_for(subject, &0_u8),
            None => sealer.seal(&0_u8),
        };

        // The setup of sessions waits for the first key only until the request timeout.
        if let Err(error) = &sealed {
            let id = self.member.node;
            let has_cause =
                may_time_out(&Disturbances::of_run(), id, self.member.request_timeout());
            ensure(has_cause, VALID_ACCEPTED, || format!("member {id} seals no session: {error}"));
        }
        sealed.ok()
    }

    /// Checks that a member with a quorum opens a valid `token` for a client. It may be undecided
    /// at first, because a jump of its clock looks like a time without contact.
    pub(super) async fn check_accepts(&self, token: &str) {
        match self.sessions.opener().open_if_decidable::<u8>(token).await {
            Ok(Some(_)) => {}
            Ok(None) => self.check_not_cut_off(token).await,
            Err(_) => {
                report!(VALID_ACCEPTED, "member {} refuses a valid session", self.member.node)
            }
        }
    }

    /// Checks that a member with a quorum opens a valid `token` from its local state. A client's
    /// request would make it catch up, and so hide that it had counted as cut off.
    pub(super) async fn check_not_cut_off(&self, token: &str) {
        let opens = || self.sessions.opener().open_local::<u8>(token).is_ok();
        let has_stopped = || !self.member.is_running(&self.node);
        let timeout = self.nemesis.recovery_timeout();
        wait_until(timeout, SAMPLE_INTERVAL, || opens() || has_stopped()).await;

        ensure(opens() || Excuse::MemberStopped.applies_if(has_stopped()), VALID_ACCEPTED, || {
            let id = self.member.node;
            format!("member {id} does not open a valid session after {timeout:?} with a quorum")
        });
    }
}

/// Waits until a data member is up. Returns `None` only with an excuse.
pub(super) async fn wait_for_node(nemesis: &Nemesis, member: &Member) -> Option<Node<Register>> {
    if !wait_until(nemesis.recovery_timeout(), SAMPLE_INTERVAL, || member.is_up()).await {
        Excuse::MemberStopped.count();
    }
    member.running()
}
