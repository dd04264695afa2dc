//! The driver's inbox, from which it takes all inputs but ticks.
//!
//! Each kind of sender has its own queue, so that a flood of one kind displaces no other. Only the
//! queues that have received something are polled.

use super::context::DiskEvent;
use super::requests::request::DriverRequest;
use crate::state::applier::Report;
use holm_raft_core::Body;
use holm_transport::{Inbound, WakeFilter};
use std::future::poll_fn;
use std::task::{Context, Poll};
use tokio::sync::mpsc::{Receiver, UnboundedReceiver};

/// The queues of inputs, in the order of their priority.
pub(super) struct Inbox {
    /// At most one job of each kind is in flight, so this queue holds only a few events.
    disk_events: Queue<UnboundedReceiver<DiskEvent>>,
    reports: Queue<UnboundedReceiver<Report>>,
    inbound: Queue<Receiver<Inbound>>,
    requests: Queue<Receiver<DriverRequest>>,
}

/// The channels on which the transport's events and the handles' requests arrive.
pub(super) struct ExternalChannels {
    pub(super) inbound: Receiver<Inbound>,
    pub(super) requests: Receiver<DriverRequest>,
}

/// An input of the event loop.
pub(super) enum LoopInput {
    Tick,
    /// The driver yielded to other tasks, and no other input arrived in the meantime.
    Yielded,
    Request(DriverRequest),
    Inbound(Inbound),
    Disk(DiskEvent),
    /// A report from the applier task. `None` means that the task has panicked or that the runtime
    /// is shutting down.
    Report(Option<Report>),
    /// The last handle to the node was dropped.
    HandlesDropped,
}

impl LoopInput {
    /// Whether housekeeping may have to react. That is not so for the inputs of an idle member.
    pub(super) const fn is_change(&self) -> bool {
        match self {
            Self::Tick | Self::Yielded => false,
            Self::Inbound(Inbound::Message(message)) => {
                !matches!(message.body, Body::Heartbeat { .. } | Body::HeartbeatAck { .. })
            }
            Self::Request(request) => !matches!(
                request,
                DriverRequest::Members { .. }
                    | DriverRequest::Committed { .. }
                    | DriverRequest::RefreshStatus(_)
            ),
            _ => true,
        }
    }
}

impl Inbox {
    pub(super) fn new(
        disk_events: UnboundedReceiver<DiskEvent>,
        reports: UnboundedReceiver<Report>,
        external: ExternalChannels,
    ) -> Self {
        Self {
            disk_events: Queue::new(disk_events),
            reports: Queue::new(reports),
            inbound: Queue::new(external.inbound),
            requests: Queue::new(external.requests),
        }
    }

    /// Waits for the next input. Cancel-safe.
    pub(super) async fn recv(&mut self) -> LoopInput {
        poll_fn(|task| self.poll_recv(task)).await
    }

    /// Waits for the applier's next report alone.
    pub(super) async fn recv_report(&mut self) -> Option<Report> {
        poll_fn(|task| self.reports.poll(task, UnboundedReceiver::poll_recv)).await
    }

    fn poll_recv(&mut self, task: &Context<'_>) -> Poll<LoopInput> {
        if let Poll::Ready(Some(event)) = self.disk_events.poll(task, UnboundedReceiver::poll_recv)
        {
            return Poll::Ready(LoopInput::Disk(event));
        }
        if let Poll::Ready(report) = self.reports.poll(task, UnboundedReceiver::poll_recv) {
            return Poll::Ready(LoopInput::Report(report));
        }
        if let Poll::Ready(Some(inbound)) = self.inbound.poll(task, Receiver::poll_recv) {
            return Poll::Ready(LoopInput::Inbound(inbound));
        }

        let request = self.requests.poll(task, Receiver::poll_recv);
        request.map(|request| request.map_or(LoopInput::HandlesDropped, LoopInput::Request))
    }

    /// Returns a queued input from a disk job or the applier.
    pub(super) fn try_recv_internal(&mut self) -> Option<LoopInput> {
        if let Some(event) = self.disk_events.take(UnboundedReceiver::try_recv) {
            return Some(LoopInput::Disk(event));
        }

        let report = self.reports.take(UnboundedReceiver::try_recv)?;
        Some(LoopInput::Report(Some(report)))
    }

    /// Returns a queued input from a peer or a caller.
    pub(super) fn try_recv_external(&mut self) -> Option<LoopInput> {
        if let Some(inbound) = self.inbound.take(Receiver::try_recv) {
            return Some(LoopInput::Inbound(inbound));
        }
        self.requests.take(Receiver::try_recv).map(LoopInput::Request)
    }

    /// Drops the applier's queued and future reports, which may hold views of its database.
    pub(super) fn discard_reports(&mut self) {
        self.reports.receiver.close();
        while self.reports.receiver.try_recv().is_ok() {}
    }
}

/// The receiver of a channel, which is left alone while the channel is known to be empty.
struct Queue<R> {
    receiver: R,
    filter: WakeFilter,
}

impl<R> Queue<R> {
    fn new(receiver: R) -> Self {
        Self { receiver, filter: WakeFilter::default() }
    }

    fn poll<T>(
        &mut self,
        task: &Context<'_>,
        poll_recv: impl FnOnce(&mut R, &mut Context<'_>) -> Poll<T>,
    ) -> Poll<T> {
        self.filter.poll(task, |context| poll_recv(&mut self.receiver, context))
    }

    fn take<T, E>(&mut self, try_recv: impl FnOnce(&mut R) -> Result<T, E>) -> Option<T> {
        if self.filter.may_be_ready() { try_recv(&mut self.receiver).ok() } else { None }
    }
}
