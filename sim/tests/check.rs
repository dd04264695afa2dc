//! An embedder's state machine under simulated faults: a correct one passes, and each possible
//! mistake in `apply`, `snapshot` and `restore` is found and reported.

use holm::topology::Topology;
use holm::{Position, StateMachine};
use holm_sim::core_world::happening::Happening;
use holm_sim::core_world::plan::Plan;
use holm_sim::{Class, Client, Mode, Random, Sweep, Workload, check, replay};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Bids of an auction; the highest one wins.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Auction<M> {
    bids: BTreeMap<u64, u64>,
    mistake: M,
}

/// A deliberate mistake.
trait Mistake: Clone + Default + Serialize + for<'a> Deserialize<'a> + Send + 'static {
    fn apply(&mut self, bid: u64) -> u64 {
        bid
    }
    fn snapshot(auction: &Auction<Self>) -> Auction<Self> {
        auction.clone()
    }
}

impl<M: Mistake> StateMachine for Auction<M> {
    type Command = (u64, u64);
    type Reply = u64;
    type Snapshot = Self;

    fn apply(&mut self, (bidder, bid): (u64, u64)) -> u64 {
        let bid = self.mistake.apply(bid);
        let highest = self.bids.entry(bidder).or_default();
        *highest = bid.max(*highest);
        *highest
    }

    fn snapshot(&self) -> Self {
        M::snapshot(self)
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }
}

fn workload<M: Mistake>() -> Workload<Auction<M>> {
    Workload::new(|random: &mut Random| (random.below(5), random.below(1_000)))
}

fn failing<M: Mistake>() -> String {
    let failed = check(Auction::<M>::default(), workload(), Sweep::seeds(0..20).jobs(2));
    failed.expect_err("the mistake is found").to_string()
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct None;
impl Mistake for None {}

#[test]
fn a_state_machine_that_is_right_passes_under_every_kind_of_fault() {
    let checked = check(Auction::<None>::default(), workload(), Sweep::seeds(0..40).jobs(2));
    let checked = checked.unwrap();
    assert_eq!(checked.seeds, 40);
    assert!(checked.entries > 4_000 && checked.elections > 100 && checked.installed > 10);
    assert!(checked.coverage.faults() > 1_000, "{checked}");
}

#[test]
fn an_apply_that_reads_a_clock_is_found() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Clock;
    impl Mistake for Clock {
        fn apply(&mut self, bid: u64) -> u64 {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("later");
            bid + u64::from(now.subsec_nanos())
        }
    }
    let said = failing::<Clock>();
    assert!(said.contains("fails: deterministic: "), "{said}");
    assert!(said.contains("no clock, no randomness, no hash order"), "{said}");
}

#[test]
fn a_clock_that_the_members_of_a_run_see_alike_is_found_by_running_it_again() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Hour;
    impl Mistake for Hour {
        fn apply(&mut self, bid: u64) -> u64 {
            bid + HOUR.get()
        }
    }
    thread_local! {
        static HOUR: Cell<u64> = const { Cell::new(0) };
    }
    // Seeds run in their own threads; the final check runs in this one, an hour later.
    HOUR.set(1);
    let failed = check(Auction::<Hour>::default(), workload(), Sweep::seeds(3..4));
    let said = failed.expect_err("the last look differs").to_string();
    assert!(said.contains("the first seed had another result when it was run again"), "{said}");
}

#[test]
fn a_snapshot_that_forgets_something_is_found() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Forgets {
        #[serde(skip)]
        applied: u64,
    }
    impl Mistake for Forgets {
        fn apply(&mut self, bid: u64) -> u64 {
            self.applied += 1;
            bid + self.applied
        }
    }
    let said = failing::<Forgets>();
    assert!(said.contains("fails: deterministic: "), "{said}");
}

#[test]
fn a_snapshot_in_hash_order_is_found() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Hashed(HashMap<u64, u64>);
    impl Mistake for Hashed {
        fn apply(&mut self, bid: u64) -> u64 {
            self.0.insert(bid, bid);
            bid
        }
    }
    let said = failing::<Hashed>();
    assert!(said.contains("no hash order"), "{said}");
}

#[test]
fn a_panic_and_a_broken_invariant_are_told_with_what_they_say_and_can_be_replayed() {
    let said = failing::<Panicking>();
    assert!(said.contains("own assertions: too much: 9"), "{said}");

    let poor = || {
        workload().with_invariant(|auction: &Auction<None>| {
            let rich = auction.bids.values().find(|bid| **bid > 950);
            rich.map_or(Ok(()), |bid| Err(format!("nobody has {bid}")))
        })
    };
    let failed = check(Auction::<None>::default(), poor(), Sweep::seeds(0..20));
    let failed = failed.expect_err("somebody bids as much");
    assert_eq!(failed.violation.checker, "invariant");
    assert!(failed.violation.says.starts_with("nobody has 9"), "{failed}");
    let operations = failed.schedule.lines().filter(|line| line.contains("client=")).count();
    assert!(operations <= 3, "it is shrunk: {failed}");
    let again = replay(Auction::<None>::default(), poor(), &failed.schedule);
    assert_eq!(again.expect_err("it fails again").violation, failed.violation);
    assert!(replay(Auction::<None>::default(), workload(), &failed.schedule).is_ok());
    let unreadable = replay(Auction::<None>::default(), poor(), "holm-schedule 2\nset x 1\n");
    assert!(
        unreadable.expect_err("no setting").to_string().contains("line 2: `x` is not a setting")
    );
}

/// Logins that end by log time.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Logins {
    at: (u64, Duration),
    ends: BTreeMap<u64, Duration>,
    forgets: bool,
}

impl StateMachine for Logins {
    type Command = (u64, u64);
    type Reply = (u64, Duration);
    type Snapshot = Self;

    fn apply(&mut self, (user, lasts): (u64, u64)) -> (u64, Duration) {
        self.ends.insert(user, self.at.1 + Duration::from_millis(lasts + 1));
        self.at
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Self {
        snapshot
    }

    fn advance(&mut self, to: Position) {
        assert!(to.index.0 > self.at.0 && to.time >= self.at.1, "{to:?} after {:?}", self.at);
        self.at = (to.index.0, to.time);
        if self.forgets {
            self.ends.retain(|_, end| *end > to.time);
        }
    }

    fn due(&self) -> Option<Duration> {
        self.ends.values().min().copied()
    }
}

#[test]
fn a_state_machine_is_given_indexes_and_log_times_and_has_to_forget_what_is_due() {
    let sweep = || Sweep::seeds(0..20).jobs(2);
    let workload = || {
        let ended = |logins: &Logins| logins.ends.values().any(|end| *end <= logins.at.1);
        Workload::new(|random: &mut Random| (random.below(9), random.below(2_000)))
            .with_invariant(move |logins| if ended(logins) { Err("stale".into()) } else { Ok(()) })
    };
    let checked = check(Logins { forgets: true, ..Logins::default() }, workload(), sweep());
    assert!(checked.unwrap().installed > 5);
    let failed = check(Logins::default(), workload(), sweep()).unwrap_err();
    assert_eq!(failed.violation.checker, "due", "{failed}");
}

/// A bidder who knows what it has bid.
#[derive(Default)]
struct Bidder {
    number: u64,
    highest: u64,
}

impl<M: Mistake> Client<Auction<M>> for Bidder {
    fn next(&mut self, random: &mut Random) -> (u64, u64) {
        (self.number, self.highest + random.below(20))
    }

    fn replied(&mut self, (bidder, bid): (u64, u64), reply: u64) -> Result<(), String> {
        assert_eq!(bidder, self.number, "its own bid");
        self.highest = self.highest.max(bid);
        if reply == self.highest { Ok(()) } else { Err(format!("{reply} after {}", self.highest)) }
    }

    fn sees(&mut self, auction: &Auction<M>) -> Result<(), String> {
        let seen = auction.bids.get(&self.number).copied().unwrap_or_default();
        if seen == self.highest { Ok(()) } else { Err(format!("{seen} is not its bid")) }
    }
}

fn bidders<M: Mistake>() -> Workload<Auction<M>> {
    Workload::of_clients(|number| Bidder { number, ..Bidder::default() })
}

/// Bids above a limit count as the limit.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Capped;
impl Mistake for Capped {
    fn apply(&mut self, bid: u64) -> u64 {
        bid.min(60)
    }
}

#[test]
fn clients_check_their_replies_and_what_they_read() {
    check(Auction::<None>::default(), bidders(), Sweep::seeds(0..20).jobs(2)).unwrap();
    let failed = check(Auction::<Capped>::default(), bidders(), Sweep::seeds(0..20));
    let failed = failed.expect_err("somebody bids more");
    assert_eq!(failed.violation.checker, "client", "{failed}");
    assert!(failed.violation.says.contains(": 60 after 75"), "{failed}");
}

#[test]
fn a_model_names_the_command_with_another_reply() {
    let modelled = |most: u64| {
        workload::<None>().with_model(BTreeMap::new(), move |bids, (bidder, bid), at| {
            assert!(at.index.0 > 0);
            let highest = bids.entry(bidder).or_insert(0_u64);
            *highest = bid.min(most).max(*highest);
            *highest
        })
    };
    check(Auction::default(), modelled(u64::MAX), Sweep::seeds(0..20).jobs(2)).unwrap();
    let failed = check(Auction::default(), modelled(900), Sweep::seeds(0..20)).unwrap_err();
    assert_eq!(failed.violation.checker, "model", "{failed}");
    assert!(failed.violation.says.ends_with(", and the model 900"), "{failed}");
}

#[test]
fn a_schedule_has_the_commands_and_fails_the_same_when_clients_change() {
    let failed = check(Auction::<Capped>::default(), bidders(), Sweep::seeds(0..20)).unwrap_err();
    let asks: Vec<_> = failed.schedule.lines().filter(|line| line.contains(" ask ")).collect();
    assert_eq!(asks.len(), 1, "it is shrunk: {failed}");
    let (_, words) = asks[0].split_once("  # (").expect("the command in words");
    let [bidder, bid] = [0, 1].map(|at| {
        let part = words.trim_end_matches(')').split(", ").nth(at);
        part.and_then(|part| part.parse::<u64>().ok()).expect("a number")
    });
    assert!(bid > 60, "{failed}");

    struct Changed(u64);
    impl Client<Auction<Capped>> for Changed {
        fn next(&mut self, _: &mut Random) -> (u64, u64) {
            (self.0, 1)
        }
        fn replied(&mut self, (_, bid): (u64, u64), reply: u64) -> Result<(), String> {
            if reply == bid { Ok(()) } else { Err(format!("{reply} after {bid}")) }
        }
    }
    let again = replay(Auction::default(), Workload::of_clients(Changed), &failed.schedule);
    let again = again.expect_err("it fails again");
    assert_eq!(again.violation.says, format!("client {bidder}: 60 after {bid}"));

    for (wrong, says) in
        [("command=", "command=xyz "), ("client=", "customer="), (" ask ", " ask more=1 ")]
    {
        let schedule = failed.schedule.replacen(wrong, says, 1);
        let refused = replay(Auction::default(), bidders::<None>(), &schedule).unwrap_err();
        assert!(refused.violation.says.starts_with("line "), "{wrong}: {refused}");
    }
}

#[test]
fn a_schedule_without_commands_draws_the_same_ones_as_ever() {
    let plan = Plan::draw(3, Mode::Within);
    let drawn = plan.happenings.iter().filter_map(|(_, happening)| match *happening {
        Happening::Put { client, key, value, .. } | Happening::AddTo { client, key, value, .. } => {
            let seed = key.rotate_left(32) ^ value.rotate_left(8) ^ client;
            Some(Random::new(seed, 4).below(1_000_000))
        }
        _ => std::option::Option::None,
    });
    let drawn: BTreeSet<u64> = drawn.collect();
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let bids = Arc::clone(&seen);
    let workload = Workload::new(|random: &mut Random| (0, random.below(1_000_000))).with_model(
        (),
        move |(), (_, bid), _| {
            bids.lock().expect("nobody panicked").insert(bid);
            0
        },
    );
    replay(Auction::<Silent>::default(), workload, &plan.text()).unwrap();
    assert!(drawn.len() > 50 && *seen.lock().expect("nobody panicked") == drawn);
}

/// No bid counts.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Silent;
impl Mistake for Silent {
    fn apply(&mut self, _: u64) -> u64 {
        0
    }
}

#[test]
fn a_sweep_has_the_members_faults_and_snapshots_it_asks_for() {
    let sweep = || Sweep::seeds(0..4).jobs(2);
    let run = |sweep| check(Auction::<None>::default(), workload(), sweep).unwrap();
    let quiet = run(sweep().faults(&[]).members(9).snapshot_every(1));
    assert_eq!(quiet.coverage.faults(), 0, "{quiet}");
    let kills = run(sweep().faults(&[Class::Process]).lasting(Duration::from_secs(20)));
    let classes = Happening::WORDS
        .iter()
        .filter(|(word, ..)| kills.coverage.happened.get(*word).is_some_and(|count| *count > 0));
    let classes: BTreeSet<_> = classes.map(|(_, class, _)| *class).collect();
    assert!(classes.contains(&Class::Process) && !classes.contains(&Class::Link), "{classes:?}");
    let chain = "[[islands]]\nname = \"a\"\n[[members]]\nid = 1\nisland = \"a\"\n\
                 [[members]]\nid = 2\nisland = \"a\"\n[[members]]\nid = 3\nisland = \"a\"\n\
                 address = \"10.0.0.3\"\n";
    let topology = Topology::parse(chain).expect("a topology");
    let failed = check(
        Auction::default(),
        workload::<None>().with_invariant(|_| Err("any".into())),
        sweep().topology(&topology).expect("one for the simulator"),
    );
    let links: Vec<_> = failed.as_ref().unwrap_err().schedule.lines().collect();
    assert_eq!(links.iter().filter(|line| line.starts_with("link ")).count(), 2, "{links:?}");
}

#[test]
fn a_panic_is_reported_with_its_seed_and_place_wherever_it_happens() {
    struct Panics(&'static str);
    impl StateMachine for Panics {
        type Command = ();
        type Reply = ();
        type Snapshot = String;
        fn apply(&mut self, (): ()) {}
        fn snapshot(&self) -> String {
            assert_ne!(self.0, "snapshot", "no picture");
            self.0.to_owned()
        }
        fn restore(snapshot: String) -> Self {
            assert_ne!(snapshot, "restore", "no way back");
            Self("")
        }
    }
    for (place, says) in [("snapshot", "no picture"), ("restore", "no way back")] {
        let failed = check(Panics(place), Workload::new(|_| ()), Sweep::seeds(7..9)).unwrap_err();
        assert_eq!((failed.seed, failed.violation.checker), (7, "own assertions"));
        let message = &failed.violation.says;
        assert!(message.contains(says) && message.contains("check.rs:"), "{message}");
    }
}

#[test]
fn the_line_that_a_failure_names_writes_its_run_as_a_page_and_as_text() {
    let said = failing::<Panicking>();
    let me = "the_line_that_a_failure_names_writes_its_run_as_a_page_and_as_text";
    let Some(file) = std::env::var_os("HOLM_VIEW") else {
        assert!(said.contains(&format!("`HOLM_VIEW=run.html cargo test {me}`")), "{said}");
        let folder = std::env::temp_dir().join(format!("holm-view-{}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a folder");
        let page = folder.join("run.html");
        let program = std::env::current_exe().expect("this program");
        let mut test = std::process::Command::new(program);
        let ended = test.args(["--exact", me]).env("HOLM_VIEW", &page).output().expect("it runs");
        let output = String::from_utf8_lossy(&ended.stdout);
        assert!(ended.status.success() && output.contains("1 passed"), "{output}");
        std::fs::remove_dir_all(folder).expect("it is there");
        return;
    };
    let page = PathBuf::from(file);
    let text = std::fs::read_to_string(page.with_extension("txt")).expect("the text");
    assert!(text.contains("asks for (") && text.contains("BROKEN"), "{text}");
    let page = std::fs::read_to_string(page).expect("the page");
    assert!(page.starts_with("<!") && page.contains("asks for ("), "{page}");
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Panicking;
impl Mistake for Panicking {
    fn apply(&mut self, bid: u64) -> u64 {
        assert!(bid < 900, "too much: {bid}");
        bid
    }
}
