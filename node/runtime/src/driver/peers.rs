//! The other members: who may connect, what they support, and how they are reached.

pub(crate) mod access;
pub(crate) mod fetch;
pub(crate) mod link_monitor;
pub(crate) mod negotiation;
pub(crate) mod overview_schedule;
pub(crate) mod overviews;
mod queries;
pub(crate) mod removal_check;
mod repetition;
pub(crate) mod split_detector;
pub(crate) mod witness;

use crate::cluster::capabilities::AgedConfirmation;
use crate::config::stop::Stop;
use crate::driver::context::Context;
use crate::messages::control::ControlMessage;
use access::PeerAccess;
use bytes::Bytes;
use fetch::Fetcher;
use holm_raft_core::{MemberId, NodeId};
use link_monitor::LinkMonitor;
use negotiation::Negotiation;
use overviews::Overviews;
use removal_check::RemovalCheck;
use split_detector::SplitDetector;
use witness::WitnessMonitor;

pub(crate) struct Peers {
    pub(crate) access: PeerAccess,
    pub(crate) links: LinkMonitor,
    pub(crate) negotiation: Negotiation,
    pub(crate) overviews: Overviews,
    pub(crate) split: SplitDetector,
    pub(crate) witness: WitnessMonitor,
    pub(crate) fetcher: Fetcher,
    removal_check: RemovalCheck,
    /// The number of undecodable control messages. A warning is logged whenever it has doubled.
    undecodable_total: u64,
}

impl Peers {
    /// Begins with the voters' capabilities that are `saved` on disk.
    pub(crate) fn start(
        cx: &mut Context,
        access: PeerAccess,
        fetcher: Fetcher,
        saved: Vec<AgedConfirmation>,
    ) -> Self {
        Self {
            access,
            links: LinkMonitor::start(cx),
            negotiation: Negotiation::start(cx, saved),
            overviews: Overviews::default(),
            split: SplitDetector::default(),
            witness: WitnessMonitor::default(),
            fetcher,
            removal_check: RemovalCheck::default(),
            undecodable_total: 0,
        }
    }

    pub(crate) fn on_connect(&mut self, cx: &mut Context, peer: NodeId) {
        negotiation::on_connect(cx, peer);
        self.access.on_connect(cx, peer);
        self.overviews.on_connect(cx, peer);
        self.split.on_connect(cx, peer);
    }

    /// Updates which peers may connect, and checks whether this member has been removed.
    pub(crate) fn update_access(&mut self, cx: &mut Context, is_forming: bool) -> Result<(), Stop> {
        self.access.advance(cx, is_forming, &self.overviews);
        self.removal_check.advance(cx, &self.access)
    }

    /// Handles a message that a witness may not send, and returns whether its sender is one.
    pub(crate) fn refuse_if_witness(&mut self, cx: &Context, from: MemberId) -> bool {
        let is_witness = self.access.is_witness(cx, from.node);
        if is_witness {
            self.witness.refuse(cx, from);
        }
        is_witness
    }

    /// Decodes a control message. An undecodable one is logged and ignored.
    pub(crate) fn decode(
        &mut self,
        cx: &Context,
        from: MemberId,
        message: Bytes,
    ) -> Option<ControlMessage> {
        let error = match ControlMessage::decode(message) {
            Ok(message) => return Some(message),
            Err(error) => error,
        };

        self.undecodable_total += 1;
        if self.undecodable_total.is_power_of_two() {
            tracing::warn!(
                node = cx.config.node,
                from = from.node.0,
                "{error} was ignored; check that all members run the same version"
            );
        }
        None
    }
}
