//! The faults that a service must survive: `Faults` injects them one by one.

use super::machines::Machines;
use crate::core_world::random::Random;
use crate::node_world::findings::{any_broken, note, now};
use crate::schedule::Class;
use std::time::Duration;
use tokio::time::sleep;

/// The classes of faults that there are.
const CLASSES: [Class; 3] = [Class::Link, Class::Process, Class::Clock];

pub(in crate::node_world) struct Faults<H> {
    machines: Machines<H>,
    classes: Vec<Class>,
    /// When they end, in simulated microseconds.
    until: u64,
}

impl<H> Clone for Faults<H> {
    fn clone(&self) -> Self {
        let Self { machines, classes, until } = self;
        Self { machines: machines.clone(), classes: classes.clone(), until: *until }
    }
}

impl<H: Clone + Send + 'static> Faults<H> {
    pub(in crate::node_world) fn new(
        machines: &Machines<H>,
        only: Option<&[Class]>,
        until: u64,
    ) -> Self {
        let is_wished = |class: &Class| only.is_none_or(|only| only.contains(class));
        let classes = CLASSES.into_iter().filter(is_wished).collect();
        Self { machines: machines.clone(), classes, until }
    }

    pub(in crate::node_world) async fn run(self, mut random: Random) {
        while !self.classes.is_empty() {
            sleep(Duration::from_millis(random.between(100, 1_500))).await;
            if now() >= self.until || any_broken() {
                return;
            }
            let machine = random.between(1, self.machines.count() as u64);
            let lasting = Duration::from_millis(random.between(20, 2_500));
            match random.pick(&self.classes) {
                Class::Link => self.cut(machine, lasting, &mut random).await,
                Class::Clock => {
                    let millis = random.pick(&[5, 50, 500]);
                    note(|| format!("the clock of machine {machine} jumps by {millis} ms"));
                    self.machines.clock(machine).jump(millis * 1_000);
                }
                _ if self.machines.occupy(machine) => {
                    self.end_process(machine, lasting, random.below(3)).await;
                    self.machines.release(machine);
                }
                _ => {}
            }
        }
    }

    /// Cuts a machine off from another, or from all.
    async fn cut(&self, machine: u64, lasting: Duration, random: &mut Random) {
        let others = (1..=self.machines.count() as u64).filter(|other| *other != machine);
        let mut others: Vec<u64> = others.collect();
        if random.one_in(2) {
            others = vec![random.pick(&others)];
        }
        note(|| format!("machine {machine} is cut off from {others:?} for {lasting:?}"));
        let both = |other: &u64| [(machine, *other), (*other, machine)];
        let links: Vec<(u64, u64)> = others.iter().flat_map(both).collect();
        links.iter().for_each(|(from, to)| self.machines.net().cut(*from, *to));
        sleep(lasting).await;
        links.iter().for_each(|(from, to)| self.machines.net().heal(*from, *to));
    }

    async fn end_process(&self, machine: u64, lasting: Duration, which: u64) {
        let what = ["is paused", "loses its power", "has its process killed"];
        let what = what[usize::try_from(which).expect("one of three")];
        note(|| format!("machine {machine} {what} for {lasting:?}"));
        if which == 0 {
            self.machines.pause(machine);
            sleep(lasting).await;
            return self.machines.resume(machine);
        }
        if which == 1 {
            self.machines.power_cut(machine);
        } else {
            self.machines.kill(machine);
        }
        sleep(lasting).await;
        self.machines.start_again(machine);
    }
}
