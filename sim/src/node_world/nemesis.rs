//! Injects faults into members and links: `Nemesis` carries out the plan, each happening in its own
//! task. At most one affects a member's process at a time, and one its disk; links and clocks have
//! no such limit. Operators' actions are happenings, too.

mod damage;
mod joining;
mod links;
mod machines;
mod operators;
mod sleepers;

use super::findings::{any_broken, record, takes_effect};
use super::happening::{Class, Happening};
use super::member::Member;
use super::network::Net;
use super::plan::Plan;
use crate::core_world::random::Random;
use crate::trace::What;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until};

/// Carries out the happenings of a plan.
#[derive(Clone)]
pub(super) struct Nemesis {
    pub(super) plan: Arc<Plan>,
    pub(super) net: Net,
    pub(super) members: Rc<Vec<Member>>,
    started: Instant,
    /// Links that stay cut.
    left_cut: Rc<RefCell<Vec<(u64, u64)>>>,
    random: Rc<RefCell<Random>>,
    /// Whether an operator's action is in progress.
    operating: Rc<Cell<bool>>,
}

impl Nemesis {
    pub(super) fn new(
        plan: Arc<Plan>,
        net: Net,
        members: Rc<Vec<Member>>,
        started: Instant,
    ) -> Self {
        let random = Random::new(plan.settings.seed, 7);
        Self {
            plan,
            net,
            members,
            started,
            left_cut: Rc::default(),
            random: Rc::new(RefCell::new(random)),
            operating: Rc::default(),
        }
    }

    /// Runs until all happenings have ended, and the safety phase is over.
    pub(super) async fn run(&self) {
        let planned = (0..).zip(&self.plan.happenings);
        let planned = planned.filter(|(_, (_, what))| what.class() != Class::Client);
        let running: Vec<_> = planned
            .map(|(n, (at, what))| (self.clone(), n, *at, what.clone()))
            .map(|(nemesis, n, at, what)| {
                madsim::task::spawn_local(async move { nemesis.carry_out(n, at, what).await })
            })
            .collect();
        for one in running {
            one.await.expect("no fault panics");
        }
        sleep_until(self.started + Duration::from_micros(self.plan.settings.faults_end)).await;
    }

    async fn carry_out(&self, n: u64, at: u64, what: Happening) {
        sleep_until(self.started + Duration::from_micros(at)).await;
        if any_broken() {
            return;
        }
        match what.class() {
            _ if matches!(
                what,
                Happening::Wipe { .. }
                    | Happening::Rot { .. }
                    | Happening::Misdirect { .. }
                    | Happening::Lie { .. }
            ) =>
            {
                self.damage_disk(n, &what).await;
            }
            Class::Link => self.disturb_links(n, &what).await,
            Class::Process => self.disturb_process(n, &what).await,
            Class::Disk => self.disturb_disk(n, &what).await,
            Class::Clock => self.disturb_clock(n, &what).await,
            Class::Operator => self.operate_once(n, &what).await,
            Class::Client => {}
        }
    }

    /// Records that a happening begins. One that could not take effect is never recorded.
    fn record_begin(&self, n: u64, what: &Happening) {
        takes_effect(what.word());
        record(|| What::Begin {
            n: n + 1,
            what: what.word(),
            with: what.fields().into_iter().collect(),
        });
    }

    /// Records that a happening ends.
    fn record_end(&self, n: u64, what: &Happening) {
        record(|| What::End { n: n + 1, what: what.word() });
    }

    /// Waits for the duration of a happening.
    async fn wait(&self, what: &Happening) {
        sleep(Duration::from_micros(what.lasting().unwrap_or(0))).await;
    }

    /// The member that a happening affects.
    fn member(&self, what: &Happening) -> Option<&Member> {
        let node = what.field("member")?;
        self.members.iter().find(|member| member.node == node)
    }

    fn between(&self, low: u64, high: u64) -> u64 {
        self.random.borrow_mut().between(low, high)
    }
}
