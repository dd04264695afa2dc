//! Runs the partial partitions of `sim/experiments/partial-partitions.toml` on real members, each
//! in a separate network, with and without relaying. Cut links silently drop all packets. The
//! result is the time from the cut until any member commits an increment of a counter.

use super::Lab;
use super::checks::{both_ways, wait_for_convergence};
use super::map::Cut;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

const ROUNDS: usize = 5;
/// A cluster that has not committed within this time, 50 to 100 election timeouts, counts as not
/// recovering.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for an increment before the next attempt: the precision of the results.
const ATTEMPT_TIMEOUT: &str = "250ms";
/// The number of increments missed by the member that falls behind.
const MISSED: usize = 3;

/// Members are numbered from 1, as in the core's tests.
struct Scenario {
    name: &'static str,
    members: u64,
    leader: u64,
    /// The member that falls behind before the cut.
    lagging: Option<u64>,
    /// Whether the link between `a < b` remains.
    keeps_link: fn(u64, u64) -> bool,
}

const SCENARIOS: [Scenario; 4] = [
    Scenario {
        name: "quorum-loss star",
        members: 5,
        leader: 3,
        lagging: None,
        keeps_link: |a, _| a == 1,
    },
    Scenario {
        name: "constrained election",
        members: 5,
        leader: 3,
        lagging: Some(1),
        keeps_link: |a, b| a == 1 && b != 3,
    },
    Scenario { name: "chained", members: 3, leader: 3, lagging: None, keeps_link: |a, _| a == 1 },
    Scenario {
        name: "bridge",
        members: 5,
        leader: 1,
        lagging: None,
        keeps_link: |a, b| b <= 3 || a >= 3,
    },
];

/// Measures the recovery time of each partition scenario, with and without relaying, and prints a
/// table. `start_lab` starts a cluster from a name and the text of a topology file. Fails if a
/// scenario does not recover with relaying enabled.
pub(super) fn run(start_lab: impl Fn(&str, &str) -> Result<Lab, String>) -> Result<(), String> {
    println!(
        "seconds from the cut to an answered increment, to within {ATTEMPT_TIMEOUT}; {ROUNDS} rounds"
    );
    println!("| scenario | members relay | they do not |");
    println!("|---|---|---|");

    for (number, scenario) in (0..).zip(&SCENARIOS) {
        // `name` distinguishes the run's namespaces, and `relay` is a line of TOML for each member.
        let measured = |name: &str, relay: &str| -> Result<Vec<Option<Duration>>, String> {
            let topology = topology(scenario.members, relay);
            let mut lab = start_lab(&format!("{number}{name}"), &topology)?;
            let rounds = (0..ROUNDS).map(|_| scenario.round(&mut lab)).collect::<Result<_, _>>();
            rounds.map_err(|error| format!("{}: {error}\n{}", scenario.name, lab.members.logs()))
        };
        let on = measured("on", "relay = true\n")?;
        let off = measured("off", "relay = false\n")?;

        println!("| {} | {} | {} |", scenario.name, spread(&on), spread(&off));
        if on.contains(&None) {
            return Err(format!("{}: does not recover, though members relay", scenario.name));
        }
    }
    Ok(())
}

impl Scenario {
    /// Partitions the cluster once, and returns the time until an increment succeeds, or `None` on
    /// timeout.
    fn round(&self, lab: &mut Lab) -> Result<Option<Duration>, String> {
        let member_ids: Vec<u64> = (1..=self.members).collect();

        // An empty cut restores all links.
        lab.network.cut(&lab.map, &Cut::new())?;
        let leader = wait_for_convergence(&lab.map, &lab.members, &Cut::new(), &member_ids)?.leader;
        lab.members.increment(leader)?;

        // The scenario is written for the leader `self.leader`, but any member may have been
        // elected. Map the scenario's member numbers (roles) to real members by swapping those two.
        let member_for = |role: u64| match role {
            role if role == self.leader => leader,
            role if role == leader => self.leader,
            role => role,
        };

        // Isolate the lagging member while the leader commits, so that its log falls behind.
        if let Some(lagging) = self.lagging {
            lab.network
                .cut(&lab.map, &self.cut(member_for, |a, b| a != lagging && b != lagging))?;
            for _ in 0..MISSED {
                lab.members.increment(leader)?;
            }
        }

        if lab.members.view(leader).and_then(|view| view.leader) != Some(leader) {
            // Another leader was elected in the meantime, for example on a busy machine.
            return self.round(lab);
        }

        lab.network.cut(&lab.map, &self.cut(member_for, self.keeps_link))?;
        let cut_at = Instant::now();
        Ok(first_success(lab, &member_ids).map(|succeeded_at| succeeded_at - cut_at))
    }

    /// Returns the pairs of networks to disconnect. The scenario is written in terms of numbered
    /// roles: `keeps_link` says whether two roles stay connected, and `member_for` returns the
    /// member that plays a role.
    fn cut(&self, member_for: impl Fn(u64) -> u64, keeps_link: impl Fn(u64, u64) -> bool) -> Cut {
        let pairs = (1..=self.members).flat_map(|b| (1..b).map(move |a| (a, b)));
        // Each member is alone in its network. Members count from 1, and networks from 0.
        let island = |role| usize::try_from(member_for(role) - 1).expect("few members");
        let cut_pairs = pairs.filter(|(a, b)| !keeps_link(*a, *b));
        both_ways(cut_pairs.map(|(a, b)| (island(a), island(b))))
    }
}

/// Sends increments to all `members` concurrently, and returns the time of the first success.
fn first_success(lab: &Lab, members: &[u64]) -> Option<Instant> {
    let is_done = AtomicBool::new(false);
    let start = Instant::now();
    let (sender, receiver) = mpsc::channel();

    std::thread::scope(|scope| {
        for id in members {
            let sender = sender.clone();
            let is_done = &is_done;
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) && start.elapsed() < RECOVERY_TIMEOUT {
                    if lab.members.try_to_increment(*id, ATTEMPT_TIMEOUT) {
                        is_done.store(true, Ordering::Relaxed);
                        // The first success ends the wait, so the receiver may be gone.
                        let _ = sender.send(Instant::now());
                    }
                }
            });
        }

        // The wait must also end once all threads have given up.
        drop(sender);
        receiver.recv().ok()
    })
}

/// A topology with each member on its own island.
fn topology(members: u64, relay: &str) -> String {
    let mut text = String::new();
    for id in 1..=members {
        let member = format!("id = {id}\nisland = \"i{id}\"\naddress = \"10.77.0.{id}\"\n{relay}");
        let island = format!("[[islands]]\nname = \"i{id}\"");
        writeln!(text, "{island}\n[[members]]\n{member}").expect("a String takes all");
    }
    text
}

/// Formats the minimum, maximum and median recovery time, in seconds.
fn spread(times: &[Option<Duration>]) -> String {
    let mut recovered: Vec<Duration> = times.iter().flatten().copied().collect();
    recovered.sort_unstable();
    let never = times.len() - recovered.len();

    let seconds = |time: &Duration| format!("{:.1}", time.as_secs_f64());
    match (recovered.first(), recovered.get(recovered.len() / 2), recovered.last()) {
        (Some(min), Some(median), Some(max)) => {
            let failures = if never > 0 { format!("; {never} times never") } else { String::new() };
            format!("{} to {}, median {}{failures}", seconds(min), seconds(max), seconds(median))
        }
        _ => format!("never within {} s", RECOVERY_TIMEOUT.as_secs()),
    }
}
