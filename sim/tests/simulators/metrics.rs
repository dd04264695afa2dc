//! Every figure of an experiment's CSV files agrees with the events in the run's trace. The
//! computations here follow the manual's definitions, and share no code with the experiments.

use crate::scratch;
use holm_sim::experiment::{Experiment, Subject};
use holm_sim::protocol::Holm;
use holm_sim::trace::{Line, TraceEvent};
use std::collections::BTreeMap;
use std::ops::Range;

const SECOND: u64 = 1_000_000;
const HEADER_BYTES: u64 = 64;
const RECOVERY_MICROS_MAX: u64 = 5 * SECOND;
const INTERVALS: u64 = 50;

/// A scenario, with the numbers that its trace does not state.
struct Case {
    text: &'static str,
    /// The commands and the reads per second.
    rates: [u64; 2],
    bytes: u64,
    timeout: u64,
}

const CASES: [Case; 5] = [
    // A late first election, requests that fail, and an outage that ends after the measured time.
    Case {
        text: r#"
            duration = "9s"
            sites.a.members = 3
            settings = { tick = "50ms", election_timeout = "2500ms..3s", adaptive = false }
            faults = "at 1s pause member=leader for=4s\nat 8.5s kill member=leader for=1h""#,
        rates: [7, 3],
        bytes: 8,
        timeout: 700_000,
    },
    // Frequent elections, with retried requests and late responses.
    Case {
        text: r#"
            duration = "3s"
            sites.a = { members = 5, delay = "20ms..30ms", loss = "25%" }
            faults = [{ kind = "crash", target = "leader", at = "1s..2s", duration = "0.3s" }]
            [settings]
            transport = "datagram"
            election_timeout = "100ms"
            heartbeat = "50ms"
            pre_vote = false
            adaptive = false"#,
        rates: [30, 11],
        bytes: 300,
        timeout: 400_000,
    },
    // An overloaded link between sites, whose backlog spans both ends of the measured time.
    Case {
        text: r#"
            warmup = "1234ms"
            duration = "1777ms"
            sites = { a.members = 2, b.members = 2 }
            links.ab = { between = ["a", "b"], delay = "40ms", bandwidth = "1Mbit/s" }
            faults = "at 0.2s flap a=1 b=3 period=100ms for=0.5s""#,
        rates: [70, 0],
        bytes: 2_000,
        timeout: SECOND,
    },
    // An outage without an end, and faults that can't happen.
    Case {
        text: r#"
            duration = "2s"
            sites.a.members = 3
            faults = [
                { kind = "kill", target = ["leader", "follower-1"], at = "0.4s" },
                { kind = "pause", target = "leader", after = "0.1s" },
                { kind = "stall", target = 1, at = "1s" },
                { kind = "stall", target = 2, after = "0s" },
            ]"#,
        rates: [400, 0],
        bytes: 16,
        timeout: 20 * SECOND,
    },
    // No commands, and so neither a pause nor a failover.
    Case {
        text: "duration = \"1s\"\nsites.a.members = 3\nfaults = \"at 0s kill member=leader for=1s\"",
        rates: [0, 13],
        bytes: 8,
        timeout: 100_000,
    },
];

/// A row of a CSV file, by the names of its columns.
type Row = BTreeMap<String, String>;

#[test]
fn figures_agree_with_the_trace() {
    let holm = Subject::of::<Holm>();
    let directory = scratch::directory().join("metrics");
    let read = |name: &str| parse_csv(&std::fs::read_to_string(directory.join(name)).unwrap());

    for (case, seed) in CASES.iter().flat_map(|case| [(case, 0), (case, 1)]) {
        let Case { text, rates: [rate, read_rate], bytes, timeout } = case;
        let text = format!(
            "seeds = 1\nfirst_seed = {seed}\nworkload = {{ rate = {rate}, read_rate = {read_rate}, \
             bytes = {bytes}, timeout = \"{timeout}us\" }}\n{text}"
        );
        let experiment = Experiment::parse(&text).unwrap();
        experiment.run(&[holm]).unwrap().write(&directory).unwrap();
        let trace = experiment.trace(holm, 0, seed).unwrap();
        let run = Run::new(case, trace.lines());

        // Percentiles and summaries have four significant digits, or three decimals.
        let check = |row: &Row, column: &str, expected: Option<f64>| {
            let actual = row[column].replace("true", "1").replace("false", "0").parse::<f64>().ok();
            let is_close = |(a, b): (f64, f64)| (a - b).abs() <= 0.001 * b.max(1.0);
            let agrees = actual == expected || actual.zip(expected).is_some_and(is_close);
            assert!(agrees, "{column} should be {expected:?} in {row:?} of\n{text}");
        };

        let columns = run.columns();
        let runs = read("runs.csv");
        for (column, expected) in &columns {
            check(&runs[0], column, *expected);
        }
        for row in read("summary.csv") {
            let values = run.values(&row["metric"]);
            check(&row, "count", Some(values.len() as f64));
            check(&row, "mean", mean(&values));
            for (column, percent) in [("min", 0), ("p50", 50), ("p90", 90), ("max", 100)] {
                check(&row, column, percentile(&values, percent));
            }
        }
        for (number, row) in (0..).zip(read("timeline.csv")) {
            check(&row, "mean", run.mean_in_interval(&row["metric"], number % INTERVALS));
        }
    }
}

fn parse_csv(text: &str) -> Vec<Row> {
    let mut lines = text.lines().map(|line| line.split(',').map(str::to_owned));
    let header: Vec<_> = lines.next().unwrap().collect();
    lines.map(|cells| header.iter().cloned().zip(cells).collect()).collect()
}

fn millis(micros: u64) -> f64 {
    micros as f64 / 1e3
}

fn mean(values: &[f64]) -> Option<f64> {
    (!values.is_empty()).then(|| values.iter().sum::<f64>() / values.len() as f64)
}

fn percentile(values: &[f64], percent: usize) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get((values.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}

/// The trace of one run. Client 1 sends the commands, and client 2 the reads.
struct Run<'a> {
    case: &'a Case,
    lines: &'a [Line],
    /// The positions of the lines of the measured time, and that time.
    measured_lines: Range<usize>,
    measured: Range<u64>,
    responses: Vec<Response>,
}

struct Response {
    op: u64,
    client: u64,
    /// The time of the request's latest attempt.
    asked_at: u64,
    at: u64,
}

impl<'a> Run<'a> {
    fn new(case: &'a Case, lines: &'a [Line]) -> Self {
        let [first, last] = ["measurement", "drain"].map(|phase| {
            lines.iter().position(|line| line.what == TraceEvent::Phase { phase }).unwrap()
        });
        let measured = lines[first].t..lines[last].t;
        let TraceEvent::Holm { faults_end, .. } = lines[0].what else { panic!("no header") };
        assert_eq!(faults_end, measured.end);

        let mut asked_at = BTreeMap::new();
        let mut responses = Vec::new();
        for line in lines {
            match line.what {
                TraceEvent::Asks { op, .. } => {
                    asked_at.insert(op, line.t);
                }
                TraceEvent::Answered { op, client, .. } => {
                    responses.push(Response { op, client, asked_at: asked_at[&op], at: line.t });
                }
                _ => {}
            }
        }
        Self { case, lines, measured_lines: first..last, measured, responses }
    }

    /// Returns the expected cells of `runs.csv`.
    fn columns(&self) -> Vec<(&'static str, Option<f64>)> {
        let single = |metric| mean(&self.values(metric));
        let failovers = self.failovers();
        let unrecovered = failovers.iter().filter(|(_, has_ended)| !has_ended).count();

        let mut columns = vec![
            ("failover_max_ms", percentile(&self.values("failover"), 100)),
            ("unrecovered", Some(unrecovered as f64)),
            ("longest_pause_ms", single("longest pause")),
            ("pause_ended", self.longest_pause().map(|(_, has_ended)| f64::from(has_ended))),
            ("leaderless_ms", single("time without a leader")),
            ("elections", single("elections")),
            ("skipped_faults", single("skipped faults")),
            ("bytes_sent", Some(self.bytes_to(|_| true) as f64)),
        ];

        let of_commands = "offered failed commits commits_per_s latency_p50_ms latency_p99_ms";
        let of_reads = "reads_offered reads_failed reads reads_per_s read_p50_ms read_p99_ms";
        for (client, names) in [(1, of_commands), (2, of_reads)] {
            let latencies = self.latencies(client, self.measured.clone());
            let offered = latencies.len() as f64;
            let failed = latencies.iter().filter(|latency| latency.is_none()).count() as f64;
            let throughput = self.throughput(client, self.measured.clone());
            let percentiles = [50, 99].map(|it| percentile(&self.capped(&latencies), it));

            // The columns of reads are empty without reads.
            let figures = [offered, failed, offered - failed, throughput];
            let figures = figures.map(|figure| (client == 1 || offered > 0.0).then_some(figure));
            columns.extend(names.split(' ').zip(figures.into_iter().chain(percentiles)));
        }
        columns
    }

    /// Returns the values that this run contributes to a metric.
    fn values(&self, metric: &str) -> Vec<f64> {
        let in_millis = |(micros, _): (u64, bool)| millis(micros);
        let kilobytes = |bytes: u64| vec![bytes as f64 / 1e3];
        let measured = self.measured.clone();

        match metric {
            "longest pause" => self.longest_pause().into_iter().map(in_millis).collect(),
            "failover" => self.failovers().into_iter().map(in_millis).collect(),
            "time without a leader" => vec![millis(self.leadership().0)],
            "elections" => vec![self.leadership().1 as f64],
            "skipped faults" => {
                let is_skip = |line: &&Line| match &line.what {
                    TraceEvent::Note { says } => says.starts_with("not as written"),
                    _ => false,
                };
                vec![self.lines.iter().filter(is_skip).count() as f64]
            }
            "bytes sent" => kilobytes(self.bytes_to(|_| true)),
            "bytes sent to a" => kilobytes(self.bytes_to(|member| member <= 2)),
            "bytes sent to b" => kilobytes(self.bytes_to(|member| member > 2)),
            _ => self.request_values(metric, measured),
        }
    }

    /// Returns the values of a metric of requests during some time.
    fn request_values(&self, metric: &str, time: Range<u64>) -> Vec<f64> {
        let client = if metric.contains("read") { 2 } else { 1 };
        let latencies = self.latencies(client, time.clone());

        match metric {
            "commit latency" | "read latency" => self.capped(&latencies),
            "throughput" | "read throughput" => vec![self.throughput(client, time)],
            "failed commands" | "failed reads" => {
                let percent = |latency: &Option<u64>| if latency.is_none() { 100.0 } else { 0.0 };
                mean(&latencies.iter().map(percent).collect::<Vec<_>>()).into_iter().collect()
            }
            _ => panic!("this test does not check `{metric}`"),
        }
    }

    fn mean_in_interval(&self, metric: &str, number: u64) -> Option<f64> {
        let Range { start, end } = self.measured;
        let boundary = |number| start + number * (end - start) / INTERVALS;
        mean(&self.request_values(metric, boundary(number)..boundary(number + 1)))
    }

    /// Returns the latency of each request that is due during some time, or `None` if it fails.
    fn latencies(&self, client: u64, time: Range<u64>) -> Vec<Option<u64>> {
        let mut due = Vec::new();
        for (client, rate) in (1..).zip(self.case.rates).filter(|(_, rate)| *rate > 0) {
            let times = (0..).map(|number| number * SECOND / rate);
            let times = times.skip_while(|at| *at < self.measured.start);
            due.extend(times.take_while(|at| *at < self.measured.end).map(|at| (at, client)));
        }
        due.sort_unstable();

        // Requests are numbered in the order in which they are due. Each one that has an attempt
        // limits the number of the first measured one, and one without a delay reveals it.
        let first_op = self.lines[self.measured_lines.clone()].iter().filter_map(|line| {
            let TraceEvent::Asks { op, client, again: 0, .. } = line.what else { return None };
            op.checked_sub(due.iter().position(|it| *it == (line.t, client))? as u64)
        });
        let first_op = first_op.max().expect("some request finds a leader at once");

        let mut latencies = Vec::new();
        for (op, (at, sender)) in (first_op..).zip(due) {
            if sender == client && time.contains(&at) {
                let response = self.responses.iter().find(|response| response.op == op);
                let latency = response.map(|response| response.at - at);
                latencies.push(latency.filter(|latency| *latency <= self.case.timeout));
            }
        }
        latencies
    }

    fn capped(&self, latencies: &[Option<u64>]) -> Vec<f64> {
        latencies.iter().map(|latency| millis(latency.unwrap_or(self.case.timeout))).collect()
    }

    fn throughput(&self, client: u64, time: Range<u64>) -> f64 {
        let responses = self.responses.iter().filter(|it| it.client == client);
        let count = responses.filter(|it| time.contains(&it.at)).count();
        count as f64 * 1e6 / (time.end - time.start) as f64
    }

    /// Returns the time from `start` to the first commit that ends an outage, and whether there is
    /// one before the wait for it ends.
    fn outage(&self, start: u64, is_end: impl Fn(&Response) -> bool) -> (u64, bool) {
        let deadline = self.measured.end + RECOVERY_MICROS_MAX;
        let mut commits = self.responses.iter().filter(|it| it.client == 1 && it.at <= deadline);
        let end = commits.find(|commit| is_end(commit));
        (end.map_or(deadline, |commit| commit.at) - start, end.is_some())
    }

    fn longest_pause(&self) -> Option<(u64, bool)> {
        let commits = self.responses.iter().filter(|it| it.client == 1).map(|it| it.at);
        let starts = commits.filter(|at| self.measured.contains(at)).chain([self.measured.start]);
        let pauses: Vec<_> = starts.map(|start| self.outage(start, |it| it.at > start)).collect();

        let (longest, _) = pauses.iter().max()?;
        let have_ended = pauses.iter().all(|(_, has_ended)| *has_ended);
        (self.case.rates[0] > 0).then_some((*longest, have_ended))
    }

    fn failovers(&self) -> Vec<(u64, bool)> {
        let is_fault = |line: &&Line| matches!(line.what, TraceEvent::Begin { .. });
        let faults = self.lines[self.measured_lines.clone()].iter().filter(is_fault);
        let mut times: Vec<_> = faults.map(|line| line.t).collect();
        times.dedup();
        times.retain(|_| self.case.rates[0] > 0);

        times.into_iter().map(|time| self.outage(time, |it| it.asked_at >= time)).collect()
    }

    /// Returns the measured time without a leader, and the number of elections in it.
    fn leadership(&self) -> (u64, u64) {
        let mut newest_term = 0;
        let mut leader = None;
        let mut leaderless = 0;
        let mut elections = 0;

        for (position, [line, next]) in self.lines.array_windows().enumerate() {
            let is_measured = self.measured_lines.contains(&position);
            match &line.what {
                TraceEvent::Member(state) if state.role == "leader" && state.term > newest_term => {
                    newest_term = state.term;
                    leader = Some(state.node);
                    elections += u64::from(is_measured);
                }
                TraceEvent::Member(state) if state.role != "leader" => {
                    leader = leader.filter(|node| *node != state.node);
                }
                TraceEvent::Down { node, .. } if leader == Some(*node) => leader = None,
                _ => {}
            }

            if is_measured && leader.is_none() {
                leaderless += next.t - line.t;
            }
        }
        (leaderless, elections)
    }

    /// Returns the bytes that were sent to some members in the measured time.
    fn bytes_to(&self, is_receiver: impl Fn(u64) -> bool) -> u64 {
        let mut logs = BTreeMap::new();
        let mut total = 0;

        for (position, line) in self.lines.iter().enumerate() {
            if let TraceEvent::Log { node, terms } = &line.what {
                logs.insert(*node, terms);
            }
            let TraceEvent::Sent { kind, from, to, says, .. } = &line.what else { continue };
            if !self.measured_lines.contains(&position) || !is_receiver(*to) {
                continue;
            }

            let words = says.split(|it: char| !it.is_ascii_digit());
            let numbers: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
            total += HEADER_BYTES;
            match (*kind, &numbers[..]) {
                ("control", [bytes]) => total += bytes,
                // Each entry is a command, except for the first of a term.
                ("append", &[previous, _, last, ..]) => {
                    let is_first = |index: &u64| logs[from].iter().any(|(first, _)| first == index);
                    let commands = (previous + 1..=last).filter(|index| !is_first(index));
                    total += self.case.bytes * commands.count() as u64;
                }
                _ => {}
            }
        }
        total
    }
}
