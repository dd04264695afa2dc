//! The checks of the lab: [`Checks`]. The expected results are derived from the topology file, so
//! any file can be used.

use super::map::{Cut, Map, Route};
use super::members::{MemberView, Members, poll_until};
use super::network::Network;
use crate::output;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// The number of increments on each member in a step.
const INCREMENTS: u64 = 5;

pub(super) struct Checks<'a> {
    map: &'a Map,
    network: &'a mut Network,
    members: &'a Members,
    /// The expected value of the counter.
    sum: u64,
}

impl<'a> Checks<'a> {
    pub(super) fn new(map: &'a Map, network: &'a mut Network, members: &'a Members) -> Self {
        Self { map, network, members, sum: 0 }
    }

    /// Runs all checks. First checks the intact topology. Then cuts each pair of islands (separate
    /// networks) whose direct links can be replaced by relays. Finally isolates each island in
    /// turn.
    pub(super) fn run(&mut self) -> Result<(), String> {
        let no_cut = Cut::new();
        self.report_convergence("the topology as it is", &no_cut, &self.members.ids())?;
        self.check_firewall()?;
        self.check_counter(&self.members.ids())?;

        let pairs: Vec<_> = self.map.pairs().filter(|(from, to)| from < to).collect();
        for (one, other) in pairs {
            let cut = both_ways([(one, other)]);
            let links =
                |cut| self.map.routes(cut).values().filter(|route| **route == Route::Link).count();
            let is_connected = self.map.routes(&cut).values().all(|route| *route != Route::None);

            if is_connected && links(&cut) < links(&no_cut) {
                let one = &self.map.islands[one].name;
                let other = &self.map.islands[other].name;
                self.check_rerouting(&format!("{one} and {other} cut from each other"), &cut)?;
            }
        }

        for island in 0..self.map.islands.len() {
            self.check_isolated(island)?;
        }
        Ok(())
    }

    /// Checks that a TCP connection between members on two islands (separate networks) can be
    /// opened exactly if the topology allows it. All members are listening by now, so a refused
    /// connection is due to the firewall.
    fn check_firewall(&self) -> Result<(), String> {
        let mut open = 0;
        let mut closed = 0;

        for (from, to) in self.map.pairs() {
            for (dialler, listener) in self
                .map
                .members_on(from)
                .flat_map(|from| self.map.members_on(to).map(move |to| (from, to)))
            {
                let Some(listen_address) = listener.listen_address()? else { continue };
                let namespace = self.network.member(dialler.id);
                let port = listen_address.port();
                // bash opens a TCP connection when a redirection names `/dev/tcp/HOST/PORT`.
                let connect = format!("exec 3<>/dev/tcp/{}/{port}", listen_address.ip());
                let command = ["netns", "exec", &namespace, "timeout", "5", "bash", "-c", &connect];

                let is_allowed = self.map.allows_dial(from, to);
                if output("ip", &command).is_ok() != is_allowed {
                    let problem = if is_allowed { "can't dial" } else { "must not dial, but can," };
                    return Err(format!("member {} {problem} member {}", dialler.id, listener.id));
                }

                if is_allowed {
                    open += 1;
                } else {
                    closed += 1;
                }
            }
        }

        println!("ok   between islands {open} connections are allowed, and {closed} refused");
        Ok(())
    }

    /// Waits until `members` agree on a leader and use the expected routes, and prints those
    /// routes.
    fn report_convergence(&self, step: &str, cut: &Cut, members: &[u64]) -> Result<(), String> {
        let start = Instant::now();
        let converged = wait_for_convergence(self.map, self.members, cut, members);
        let Converged { leader, term, views } =
            converged.map_err(|error| format!("{step}: {error}"))?;

        let seconds = start.elapsed().as_secs_f64();
        println!("ok   {step}: member {leader} leads, term {term} ({seconds:.1} s)");
        println!("     {}", describe(&views));
        Ok(())
    }

    /// Increments the counter at each of these members, and then reads it at each. A witness has no
    /// data, and is skipped.
    fn check_counter(&mut self, members: &[u64]) -> Result<(), String> {
        let data_members = self.map.members.iter().filter(|member| !member.witness);
        let members: &Vec<u64> =
            &data_members.map(|member| member.id).filter(|id| members.contains(id)).collect();

        let start = Instant::now();
        for _ in 0..INCREMENTS {
            for id in members {
                self.members.increment(*id)?;
                self.sum += 1;
            }
        }

        for id in members {
            // `30s` is the timeout of the read.
            let counter = self.members.counter(*id, "30s")?;
            if counter != self.sum {
                return Err(format!("member {id} has {counter} instead of {}", self.sum));
            }
        }

        let member_count = members.len();
        let seconds = start.elapsed().as_secs_f64();
        println!(
            "ok   {INCREMENTS} increments at each of {member_count} members: {} ({seconds:.1} s)",
            self.sum
        );
        Ok(())
    }

    /// Cuts the links in `cut`, checks that the members route around them and keep committing,
    /// prints the status of one member that uses a relay, and restores the links.
    fn check_rerouting(&mut self, step: &str, cut: &Cut) -> Result<(), String> {
        self.network.cut(self.map, cut)?;
        self.report_convergence(step, cut, &self.members.ids())?;
        self.check_counter(&self.members.ids())?;

        let relayed =
            self.map.routes(cut).into_iter().find(|(_, route)| matches!(route, Route::Via(_)));
        if let Some(((from, _), _)) = relayed {
            println!("     `holm status` at member {from}:");
            for line in self.members.run_client(from, &["status", "--verbose"])?.lines() {
                println!("     | {line}");
            }
        }

        self.heal()
    }

    /// Cuts one island (a separate network with its members) off from all others. Checks that the
    /// remaining members keep committing and that the isolated members serve no reads, then
    /// restores the links. Does nothing unless the remaining members form a connected majority.
    fn check_isolated(&mut self, island: usize) -> Result<(), String> {
        let cut = both_ways(self.map.pairs().filter(|(from, _)| *from == island));
        let isolated: Vec<u64> = self.map.members_on(island).map(|member| member.id).collect();
        let rest: Vec<u64> =
            self.members.ids().into_iter().filter(|id| !isolated.contains(id)).collect();

        let routes = self.map.routes(&cut);
        let is_among_rest = |(from, to): &(u64, u64)| rest.contains(from) && rest.contains(to);
        let is_connected = routes
            .iter()
            .filter(|(pair, _)| is_among_rest(pair))
            .all(|(_, route)| *route != Route::None);
        if !is_connected || rest.len() <= isolated.len() {
            return Ok(());
        }

        let name = &self.map.islands[island].name;
        self.network.cut(self.map, &cut)?;
        self.report_convergence(&format!("{name} cut off"), &cut, &rest)?;
        self.check_counter(&rest)?;

        if let Some(id) = isolated.iter().find(|id| self.members.counter(**id, "1s").is_ok()) {
            return Err(format!("member {id} answers a read without a majority"));
        }
        println!("ok   {name} answers no read while it is isolated");

        self.heal()
    }

    /// Restores all links, and checks that the cluster converges and commits.
    fn heal(&mut self) -> Result<(), String> {
        let no_cut = Cut::new();
        self.network.cut(self.map, &no_cut)?;
        self.report_convergence("all links restored", &no_cut, &self.members.ids())?;
        self.check_counter(&self.members.ids())
    }
}

/// The state of a cluster whose members use the expected routes and follow one leader.
pub(super) struct Converged {
    pub(super) leader: u64,
    term: u64,
    views: BTreeMap<u64, MemberView>,
}

/// Waits until the members `member_ids` all follow one leader, and use the routes that the topology
/// predicts when the links in `cut` are down.
pub(super) fn wait_for_convergence(
    map: &Map,
    members: &Members,
    cut: &Cut,
    member_ids: &[u64],
) -> Result<Converged, String> {
    let routes = map.routes(cut);
    let poll = || -> BTreeMap<u64, MemberView> {
        member_ids.iter().filter_map(|id| Some((*id, members.view(*id)?))).collect()
    };

    let mut views = BTreeMap::new();
    let found = poll_until(|| {
        views = poll();
        let has_expected_routes = |(from, view): (&u64, &MemberView)| {
            // `reached` maps each peer to the route that the member reports, such as `direct` or
            // `via 2`.
            let route = |to: &u64| view.reached.get(to).map_or("", String::as_str);
            routes
                .iter()
                .filter(|((id, _), _)| id == from)
                .all(|((_, to), expected)| expected.matches(route(to)))
        };

        let leaders: BTreeSet<_> = views.values().map(|view| (view.leader, view.term)).collect();
        // All members must report the same leader and term, so the set must have one element.
        let [(Some(leader), term)] = leaders.into_iter().collect::<Vec<_>>()[..] else {
            return None;
        };

        let have_converged =
            views.len() == member_ids.len() && views.iter().all(has_expected_routes);
        have_converged.then_some((leader, term))
    });
    if let Some((leader, term)) = found {
        return Ok(Converged { leader, term, views });
    }

    let expected = routes.iter().map(|((from, to), route)| format!("{from} to {to} {route:?}"));
    let expected = expected.collect::<Vec<_>>().join(", ");
    Err(format!("expected {expected}; found {}", describe(&views)))
}

/// Returns the cut of both directions between each of these pairs of islands.
pub(super) fn both_ways(pairs: impl IntoIterator<Item = (usize, usize)>) -> Cut {
    pairs.into_iter().flat_map(|(one, other)| [(one, other), (other, one)]).collect()
}

/// Describes each pair of members without a direct link, with the route that its status reports.
fn describe(views: &BTreeMap<u64, MemberView>) -> String {
    let mut others: Vec<String> = Vec::new();
    for (from, view) in views {
        let unlinked = view.reached.iter().filter(|(_, how)| !Route::Link.matches(how));
        others.extend(unlinked.map(|(to, how)| format!("{from} to {to} {how}")));
    }
    if others.is_empty() { "all have direct links".into() } else { others.join(", ") }
}
