//! The crashes at a single call of a disk, with the setting `call_fault`.

use super::Nemesis;
use super::disks::DETECTION_TIME;
use crate::node_sim::schedule::CallFault;
use crate::node_sim::world::calls;
use crate::node_sim::world::host::ProcessFault;
use crate::node_sim::world::member::Member;
use madsim::task::spawn_local;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::time::sleep;

/// The times between a kill and the power cut that follows it.
const POWER_CUT_DELAYS_MICROS: RangeInclusive<u64> = 1_000..=300_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

impl Nemesis {
    /// Like [`run`](Self::run), and injects the plan's `call_fault` if it has one.
    pub(crate) async fn run_with_call_fault(&self) {
        if !calls::are_numbered() {
            return self.run().await;
        }

        let nemesis = self.clone();
        spawn_local(async move {
            let member = calls::next_crash().await;
            nemesis.as_transient_fault(nemesis.crash_at_call(member)).await;
        });

        // A procedure may outlast the fault that has caused it, as a readmission does.
        calls::number_during(async {
            self.run().await;
            self.wait_for_members().await;
            sleep(DETECTION_TIME).await;
        })
        .await;

        sleep(DETECTION_TIME).await;
        while self.transient_faults.get() > 0 {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn crash_at_call(&self, node: u64) {
        let member = self.member(node).expect("only members make calls");
        match self.plan.settings.call_fault {
            CallFault::Kill => self.crash_and_restart(member, ProcessFault::Kill).await,
            CallFault::PowerCut => self.crash_and_restart(member, ProcessFault::PowerCut).await,
            CallFault::KillThenPowerCut => {
                self.crash_and_restart(member, ProcessFault::Kill).await;
                let delay = self.random.borrow_mut().logarithmic(POWER_CUT_DELAYS_MICROS);
                sleep(Duration::from_micros(delay)).await;
                self.crash_and_restart(member, ProcessFault::PowerCut).await;
            }
            CallFault::None | CallFault::Error => unreachable!("it is no crash"),
        }
    }

    /// Ends a member's process, and starts the next one at once. If another fault has stopped the
    /// machine, that fault restarts it.
    pub(super) async fn crash_and_restart(&self, member: &Member, fault: ProcessFault) {
        while member.host.fault() == Some(ProcessFault::Pause) {
            sleep(POLL_INTERVAL).await;
        }

        if member.host.fault().is_none() {
            self.record_before_stop(member);
            member.inject(fault);
            member.host.restart();
        }
    }
}
