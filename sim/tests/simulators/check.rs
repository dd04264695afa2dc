//! Tests `holm_sim::check`: a correct state machine passes, and each kind of mistake in `apply`,
//! `snapshot` and `restore` is detected and reported.

#[cfg(not(madsim))]
use holm::topology::Topology;
use holm::{Position, StateMachine};
use holm_sim::core_sim::Plan;
use holm_sim::core_sim::schedule::Action;
use holm_sim::{Class, Client, Mode, Random, Sweep, Workload, check, replay};
use holm_sim_core::common::schedule::actions::AnyAction;
use holm_sim_core::trace::keywords::reported_keyword;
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

fn failure_report<M: Mistake>() -> String {
    let failed = check(Auction::<M>::default(), workload(), Sweep::seeds(0..20).jobs(2));
    failed.expect_err("the mistake is found").to_string()
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct None;
impl Mistake for None {}

#[test]
fn correct_machine_passes_under_faults() {
    let checked = check(Auction::<None>::default(), workload(), Sweep::seeds(0..40).jobs(2));
    let checked = checked.unwrap();
    assert_eq!(checked.seeds, 40);
    assert!(checked.entries > 4_000 && checked.elections > 100 && checked.installed > 10);
    assert!(checked.coverage.faults() > 1_000, "{checked}");
}

#[test]
fn clock_read_in_apply_is_detected() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Clock;
    impl Mistake for Clock {
        fn apply(&mut self, bid: u64) -> u64 {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("later");
            bid + u64::from(now.subsec_nanos())
        }
    }
    let report = failure_report::<Clock>();
    assert!(report.contains("fails: deterministic: "), "{report}");
    assert!(report.contains("no clock, no randomness, no hash order"), "{report}");
}

#[test]
fn coarse_clock_is_detected_by_rerun() {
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
    // Seeds run on their own threads and see hour 0. The final rerun happens on this thread and
    // sees hour 1.
    HOUR.set(1);
    let failed = check(Auction::<Hour>::default(), workload(), Sweep::seeds(3..4));
    let report = failed.expect_err("the second run differs").to_string();
    assert!(
        report.contains("the first seed produced a different result when it was run again"),
        "{report}"
    );
}

#[test]
#[ignore = "needs a long run; run `cargo xtask ignored`"]
fn incomplete_snapshot_is_detected() {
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
    let report = failure_report::<Forgets>();
    assert!(report.contains("fails: deterministic: "), "{report}");
}

#[test]
fn hash_order_in_snapshot_is_detected() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Hashed(HashMap<u64, u64>);
    impl Mistake for Hashed {
        fn apply(&mut self, bid: u64) -> u64 {
            self.0.insert(bid, bid);
            bid
        }
    }
    let report = failure_report::<Hashed>();
    assert!(report.contains("no hash order"), "{report}");
}

#[test]
fn field_that_is_not_restored_is_detected() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Unrestored {
        #[serde(skip_deserializing)]
        has_applied: bool,
    }
    impl Mistake for Unrestored {
        fn apply(&mut self, bid: u64) -> u64 {
            self.has_applied = true;
            bid
        }
    }

    let schedule = "holm-schedule 5
        set exact off
        set members 1
        set snapshot_entries 1
        at 1s put value=1 via=1
        at 2s kill member=1 for=1s";
    replay(Auction::<None>::default(), workload(), schedule).unwrap();

    let failed = replay(Auction::<Unrestored>::default(), workload(), schedule).unwrap_err();
    assert_eq!(failed.violation.checker, "restored as it was", "{failed}");
}

#[test]
fn snapshot_that_postcard_does_not_support_is_detected() {
    #[derive(Clone, Default, Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        fields: BTreeMap<String, u64>,
    }
    impl Mistake for Flattened {}

    #[derive(Clone, Default, Serialize, Deserialize)]
    #[serde(untagged)]
    enum Untagged {
        #[default]
        Variant,
    }
    impl Mistake for Untagged {}

    for (report, problem) in [
        (failure_report::<Flattened>(), "can't be encoded"),
        (failure_report::<Untagged>(), "can't be decoded"),
    ] {
        let expected = format!("fails: encoding: the first snapshot {problem}");
        assert!(report.contains(&expected), "{report}");
    }
}

#[test]
fn panic_and_invariant_failures_replay() {
    let report = failure_report::<Panicking>();
    assert!(report.contains("own assertions: too much: 9"), "{report}");
    assert!(report.contains(" (member ") && report.contains(" panics at "), "{report}");

    let limited_workload = || {
        workload().with_invariant(|auction: &Auction<None>| {
            let high_bid = auction.bids.values().find(|bid| **bid > 950);
            high_bid.map_or(Ok(()), |bid| Err(format!("bid too high: {bid}")))
        })
    };
    let failed = check(Auction::<None>::default(), limited_workload(), Sweep::seeds(0..20));
    let failed = failed.expect_err("a bid exceeds the limit");
    assert_eq!(failed.violation.checker, "invariant");
    assert!(failed.violation.says.starts_with("bid too high: 9"), "{failed}");
    for part in ["; the last command was (", "; at member ", ", the voters in force are 1"] {
        assert!(failed.violation.says.contains(part), "{failed}");
    }
    let operations = failed.schedule.lines().filter(|line| line.contains("client=")).count();
    assert!(operations <= 3, "it is shrunk: {failed}");
    let again = replay(Auction::<None>::default(), limited_workload(), &failed.schedule);
    assert_eq!(again.expect_err("it fails again").violation, failed.violation);
    assert!(replay(Auction::<None>::default(), workload(), &failed.schedule).is_ok());
    let unreadable =
        replay(Auction::<None>::default(), limited_workload(), "holm-schedule 2\nset x 1\n");
    assert!(
        unreadable.expect_err("no setting").to_string().contains("line 2: `x` is not a setting")
    );
}

/// Logins that expire by log time.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Logins {
    at: (u64, Duration),
    ends: BTreeMap<u64, Duration>,
    expires: bool,
}

impl StateMachine for Logins {
    type Command = (u64, u64);
    type Reply = (u64, Duration);
    type Snapshot = Self;

    fn apply(&mut self, (user, ttl_millis): (u64, u64)) -> (u64, Duration) {
        self.ends.insert(user, self.at.1 + Duration::from_millis(ttl_millis + 1));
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
        if self.expires {
            self.ends.retain(|_, end| *end > to.time);
        }
    }

    fn due(&self) -> Option<Duration> {
        self.ends.values().min().copied()
    }
}

#[test]
fn advance_must_remove_due_entries() {
    let sweep = || Sweep::seeds(0..20).jobs(2);
    let workload = || {
        let result = |logins: &Logins| logins.ends.values().any(|end| *end <= logins.at.1);
        Workload::new(|random: &mut Random| (random.below(9), random.below(2_000)))
            .with_invariant(move |logins| if result(logins) { Err("stale".into()) } else { Ok(()) })
    };
    let checked = check(Logins { expires: true, ..Logins::default() }, workload(), sweep());
    assert!(checked.unwrap().installed > 5);
    let failed = check(Logins::default(), workload(), sweep()).unwrap_err();
    assert_eq!(failed.violation.checker, "due", "{failed}");
}

/// Implements `advance` without `due`.
struct Stopwatch(Duration);

impl StateMachine for Stopwatch {
    type Command = ();
    type Reply = ();
    type Snapshot = Duration;

    fn apply(&mut self, (): ()) {}

    fn snapshot(&self) -> Duration {
        self.0
    }

    fn restore(time: Duration) -> Self {
        Self(time)
    }

    fn advance(&mut self, to: Position) {
        self.0 = to.time;
    }
}

#[test]
fn advance_without_due_fails() {
    let workload = Workload::new(|_: &mut Random| ());
    let failed = check(Stopwatch(Duration::ZERO), workload, Sweep::seeds(0..1)).unwrap_err();
    assert_eq!(failed.violation.checker, "due", "{failed}");
}

/// A client that remembers its highest bid.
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

/// A mistake that caps bids at 60.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Capped;
impl Mistake for Capped {
    fn apply(&mut self, bid: u64) -> u64 {
        bid.min(60)
    }
}

#[test]
fn clients_check_replies_and_reads() {
    check(Auction::<None>::default(), bidders(), Sweep::seeds(0..20).jobs(2)).unwrap();
    let failed = check(Auction::<Capped>::default(), bidders(), Sweep::seeds(0..20));
    let failed = failed.expect_err("a bid exceeds the cap");
    assert_eq!(failed.violation.checker, "client", "{failed}");
    assert!(failed.violation.says.contains(": 60 after 75"), "{failed}");
}

#[test]
fn model_mismatch_names_command() {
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
    assert!(failed.violation.says.ends_with(", but the model replied 900"), "{failed}");
}

#[test]
fn schedule_replays_with_changed_clients() {
    let failed = check(Auction::<Capped>::default(), bidders(), Sweep::seeds(0..20)).unwrap_err();
    let ask_lines: Vec<_> = failed.schedule.lines().filter(|line| line.contains(" ask ")).collect();
    assert_eq!(ask_lines.len(), 1, "it is shrunk: {failed}");
    let (_, words) = ask_lines[0].split_once("  # (").expect("the command in words");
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

    for (wrong, message) in
        [("command=", "command=xyz "), ("client=", "customer="), (" ask ", " ask more=1 ")]
    {
        let schedule = failed.schedule.replacen(wrong, message, 1);
        let refused = replay(Auction::default(), bidders::<None>(), &schedule).unwrap_err();
        assert!(refused.violation.says.starts_with("line "), "{wrong}: {refused}");
    }
}

#[test]
fn schedule_without_commands_is_stable() {
    let plan = Plan::generate(3, Mode::Within);
    let expected = plan.steps.iter().filter_map(|(_, step)| match step.action {
        Action::Put { client, key, value, .. } | Action::AddTo { client, key, value, .. } => {
            let seed = key.rotate_left(32) ^ value.rotate_left(8) ^ client;
            Some(Random::new(seed, 4).below(1_000_000))
        }
        _ => std::option::Option::None,
    });
    let expected: BTreeSet<u64> = expected.collect();
    let seen = Arc::new(Mutex::new(BTreeSet::new()));
    let bids = Arc::clone(&seen);
    let workload = Workload::new(|random: &mut Random| (0, random.below(1_000_000))).with_model(
        (),
        move |(), (_, bid), _| {
            bids.lock().expect("lock is not poisoned").insert(bid);
            0
        },
    );
    replay(Auction::<Silent>::default(), workload, &plan.text()).unwrap();
    assert!(expected.len() > 50 && *seen.lock().expect("lock is not poisoned") == expected);
}

/// A mistake that ignores every bid.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Silent;
impl Mistake for Silent {
    fn apply(&mut self, _: u64) -> u64 {
        0
    }
}

#[test]
fn sweep_overrides_are_respected() {
    let sweep = || Sweep::seeds(0..4).jobs(2);
    let run = |sweep| check(Auction::<None>::default(), workload(), sweep).unwrap();
    let quiet = run(sweep().faults(&[]).members(9).snapshot_every(1));
    assert_eq!(quiet.coverage.faults(), 0, "{quiet}");
    let kills = run(sweep().faults(&[Class::Process]).fault_duration(Duration::from_secs(20)));
    let happened = |keyword| kills.coverage.happened.get(reported_keyword(keyword)) > Some(&0);
    let kinds = Action::KINDS.iter().filter(|kind| happened(kind.keyword));
    let classes: BTreeSet<_> = kinds.map(|kind| kind.class).collect();
    assert!(classes.contains(&Class::Process) && !classes.contains(&Class::Link), "{classes:?}");
    let chain = "[[islands]]\nname = \"a\"\n[[members]]\nid = 1\nisland = \"a\"\n\
                 [[members]]\nid = 2\nisland = \"a\"\n[[members]]\nid = 3\nisland = \"a\"\n\
                 address = \"10.0.0.3\"\n";
    let mesh = chain.replace("id = 2\n", "id = 2\naddress = \"10.0.0.2\"\n");
    for (text, needs_relay) in [(chain, true), (&mesh, false)] {
        let topology = Topology::parse(text).expect("a topology");
        let checked = run(sweep().faults(&[]).topology(&topology).expect("one for the simulator"));
        assert_eq!(checked.coverage.others.contains_key("relayed"), needs_relay, "{text}");
    }
}

#[test]
fn panic_reports_seed_and_location() {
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
    for (place, expected) in [("snapshot", "no picture"), ("restore", "no way back")] {
        let failed = check(Panics(place), Workload::new(|_| ()), Sweep::seeds(7..9)).unwrap_err();
        assert_eq!((failed.seed, failed.violation.checker), (7, "own assertions"));
        let message = &failed.violation.says;
        assert!(message.contains(expected) && message.contains("check.rs:"), "{message}");
    }
}

#[test]
fn holm_view_writes_html_and_text() {
    let report = failure_report::<Panicking>();
    let test_name = "check::holm_view_writes_html_and_text";
    let Some(file) = std::env::var_os("HOLM_VIEW") else {
        assert!(
            report.contains(&format!("`HOLM_VIEW=run.html cargo test {test_name}`")),
            "{report}"
        );
        let directory = std::env::temp_dir().join(format!("holm-view-{}", std::process::id()));
        std::fs::create_dir_all(&directory).expect("the directory is accessible");
        let page = directory.join("run.html");
        let program = std::env::current_exe().expect("this program");
        let mut test = std::process::Command::new(program);
        let result =
            test.args(["--exact", test_name]).env("HOLM_VIEW", &page).output().expect("it runs");
        let output = String::from_utf8_lossy(&result.stdout);
        assert!(result.status.success() && output.contains("1 passed"), "{output}");
        std::fs::remove_dir_all(directory).expect("the item exists");
        return;
    };
    let page = PathBuf::from(file);
    let text = std::fs::read_to_string(page.with_extension("txt")).expect("the text");
    assert!(text.contains("sends (") && text.contains("BROKEN"), "{text}");
    let page = std::fs::read_to_string(page).expect("the page");
    assert!(page.starts_with("<!") && page.contains("sends ("), "{page}");
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Panicking;
impl Mistake for Panicking {
    fn apply(&mut self, bid: u64) -> u64 {
        assert!(bid < 900, "too much: {bid}");
        bid
    }
}
