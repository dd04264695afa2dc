//! Runs the benchmarks of the performance page, keeps their results in `benches/results`, and
//! rewrites the page's tables from those.
//!
//! Each table follows a comment `<!-- table: FILE; CASE; UNIT -->`. It shows the figures in that
//! file whose case starts with `CASE`, and whose unit is `UNIT` if that is given. A `+` joins
//! several units. Without a `CASE`, the file is already a table.

use crate::{cluster, log_peers, output, root, run_accepting, target};
use std::fs::{self, File};
use std::process::Command;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const SPEED: &str = "--parts speed --rounds 15 --millis 500";
/// The names of the files of results, each with the arguments that it adds to `SPEED`.
const SPEED_RUNS: [(&str, &str); 4] = [
    (
        "defaults",
        "--embedder-defaults --work put,read --clients 1,64,256 \
         --subjects holm,holm,openraft,hashicorp,floor",
    ),
    (
        "writers",
        "--embedder-defaults --work put --clients 1,256 --subjects \
         holm,holm,holm-session,holm-keyed,holm-non-blocking,holm-batcher,openraft-batcher",
    ),
    (
        "bounded",
        "--embedder-defaults --work bounded --clients 1,256 \
         --subjects holm,holm-follower,holm-http",
    ),
    (
        "network",
        "--work put,read --clients 1,256 \
         --subjects holm-http,holm-http,openraft-tcp,etcd,redis",
    ),
];
const CLUSTER_PARTS: [(&str, &str); 6] = [
    ("data", "--idle 0 --keys 200000 --rounds 5 --subjects holm-http,etcd"),
    ("bulk", "--rounds 3 --subjects holm-http,etcd"),
    ("failover", "--kills 15 --subjects holm,openraft,etcd"),
    ("scale", "--scales 10000,1000000 --seconds 20"),
    ("couriers", ""),
    ("idle", "--rounds 7 --subjects holm-http,etcd"),
];
const VERSIONS: &str = r#"echo component,version
echo "machine,$(nproc) cores of$(grep -m1 'model name' /proc/cpuinfo | cut -d: -f2)"
echo "system,Linux $(uname -r | cut -d- -f1) with $(findmnt -no FSTYPE -T .)"
device=$(basename "$(findmnt -no SOURCE -T .)")
case $(cat "/sys/fs/ext4/$device/journal_task") in
"") journal=unknown ;; "<none>") journal=no ;; *) journal=yes ;;
esac
echo "journal of the file system,$journal"
queue=$(dirname "$(ls /sys/class/block/"$device"/{.,..}/queue/fua 2>/dev/null | head -1)")
[ "$(cat "$queue/fua")" = 1 ] && fua=with || fua=without
echo "write cache of the disk,$(cat "$queue/write_cache") $fua FUA"
for crate in openraft raft-engine okaywal walrus-rust commitlog raft-log fjall redb; do
echo "$crate,$(grep -A1 "name = .$crate.$" benches/peers/Cargo.lock | tail -1 | cut -d\" -f2)"
done
echo "Redis,$(redis-server --version | grep -o 'v=[0-9.]*' | cut -c3-)"
echo "etcd,$(etcd --version | head -1 | cut -d' ' -f3)"
echo "hashicorp/raft,$(dpkg-query -Wf '${Version}' golang-github-hashicorp-raft-dev)""#;

/// The subjects that only show the noise. They stay in the files, but get no rows.
const CONTROL: &str = "control:";

// The columns of a file of figures.
const CASE: usize = 0;
const SUBJECT: usize = 1;
const UNIT: usize = 2;
const MEDIAN: usize = 3;
const SPREAD_PERCENT: usize = 4;

/// Runs the benchmarks, unless `tables_only` is set, and rewrites the performance page's tables.
pub(crate) fn performance(tables_only: bool, only: &[String]) -> Result<()> {
    std::env::set_current_dir(root())?;
    if !tables_only {
        measure(only)?;
    }

    let path = "docs/reference/performance.md";
    let page = fs::read_to_string(path)?;
    let blocks: Vec<_> = page.trim_end().split("\n\n").map(rewrite_block).collect::<Result<_>>()?;
    Ok(fs::write(path, blocks.join("\n\n") + "\n")?)
}

/// Regenerates a block of Markdown that starts with the comment `<!-- table: FILE; CASE; UNIT -->`.
/// Returns any other block unchanged.
fn rewrite_block(block: &str) -> Result<String> {
    let comment = block.lines().next().unwrap_or_default();
    let Some(arguments) = comment.strip_prefix("<!-- table:") else { return Ok(block.to_owned()) };

    let mut arguments = arguments.trim_end_matches("-->").split(';').map(str::trim);
    let text = fs::read_to_string(arguments.next().unwrap_or_default())?;
    let rows = match arguments.next() {
        Some(case) => pivot(&text, case, arguments.next()),
        None => text.lines().map(cells).collect(),
    };

    let columns = rows.get(1).ok_or(format!("no figures for {comment}"))?.len();
    let mut lines: Vec<_> = rows.iter().map(|row| format!("| {} |", row.join(" | "))).collect();
    lines.insert(1, format!("|---|{}", "---:|".repeat(columns - 1)));
    Ok(format!("{comment}\n{}", lines.join("\n")))
}

/// Runs the benchmarks that `only` names, or else all. Keeps their results in `benches/results`,
/// and their charts in `docs`.
fn measure(only: &[String]) -> Result<()> {
    let speed = SPEED_RUNS.map(|(name, rest)| (name, format!("{SPEED} {rest}")));
    let parts = CLUSTER_PARTS.map(|(name, rest)| (name, format!("--parts {name} {rest}")));
    let runs = || speed.iter().chain(&parts);

    let names: Vec<_> = runs().map(|(name, _)| *name).chain(["log", "wide-area"]).collect();
    if let Some(unknown) = only.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(format!("`{unknown}` is not one of {}", names.join(", ")).into());
    }
    let is_selected = |name: &str| only.is_empty() || only.iter().any(|only| only == name);

    let result = |name: &str| format!("benches/results/{name}.csv");
    let keep = |from: &str, to: &str| fs::copy(format!("target/bench/{from}.csv"), result(to));

    fs::create_dir_all("benches/results")?;
    fs::write(result("versions"), output("bash", &["-c", VERSIONS])? + "\n")?;

    for (name, arguments) in runs().filter(|(name, _)| is_selected(name)) {
        cluster(&arguments.split_whitespace().map(Into::into).collect::<Vec<_>>())?;
        keep("cluster", name)?;
        if *name == "defaults" {
            fs::copy("target/bench/cluster.svg", "docs/cluster-throughput.svg")?;
        }
    }

    if is_selected("log") {
        log_peers(None, None)?;
        keep("log-peers", "log-peers")?;
        fs::copy("target/bench/log-peers.svg", "docs/log-peers.svg")?;
    }

    if is_selected("wide-area") {
        fs::write(result("wide-area"), measure_wide_area()?)?;
    }
    Ok(())
}

/// Runs the lab's experiments on wide-area links. Returns the columns link, figure and result of
/// their table, as CSV.
fn measure_wide_area() -> Result<String> {
    let mut lab = Command::new(std::env::current_exe()?);
    lab.args(["lab", "--wide-area", "--only", "lossy,etcd-lossy,thin,etcd-thin", "--binary"]);
    lab.arg(target().join("release/holm")).stdout(File::create("target/bench/lab.md")?);
    // Exit code 1 reports a missed target, which is a result too.
    run_accepting(lab, &[1])?;

    let table = fs::read_to_string("target/bench/lab.md")?;
    let rows = table.lines().filter(|line| line.starts_with("| ")).map(|line| {
        let cells: Vec<_> = line.split('|').skip(1).take(3).map(str::trim).collect();
        format!("\"{}\"\n", cells.join("\",\""))
    });
    Ok(rows.collect())
}

/// Splits a line of CSV.
fn cells(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_separator = |character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    line.split(is_separator).map(|cell| cell.trim_matches('"').to_owned()).collect()
}

/// Arranges figures by subject and case, or by case and unit if they all have the same subject.
fn pivot(text: &str, prefix: &str, unit: Option<&str>) -> Vec<Vec<String>> {
    let mut figures: Vec<_> = text.lines().skip(1).map(cells).collect();
    figures.retain(|figure| {
        figure[CASE].starts_with(prefix)
            && !figure[SUBJECT].starts_with(CONTROL)
            && unit.is_none_or(|units| units.split(" + ").any(|unit| figure[UNIT] == unit))
    });
    let unit = unit.filter(|units| !units.contains('+'));
    let has_one_subject = figures.iter().all(|figure| figure[SUBJECT] == figures[0][SUBJECT]);

    let mut rows = vec![vec![unit.unwrap_or_default().to_owned()]];
    for figure in &figures {
        let case = figure[CASE][prefix.len()..].trim();
        let (row, column) = match unit {
            _ if has_one_subject => (case, figure[UNIT].clone()),
            Some(_) => (&*figure[SUBJECT], case.to_owned()),
            None => (&*figure[SUBJECT], format!("{case}, {}", figure[UNIT])),
        };

        let median = round(figure[MEDIAN].parse().unwrap_or(f64::NAN));
        let spread = figure[SPREAD_PERCENT].parse().ok().filter(|spread: &f64| spread.is_finite());
        let spread = spread.map_or(String::new(), |spread| format!(" ({spread:.0}%)"));
        set_cell(&mut rows, row, column, median + &spread);
    }
    rows
}

/// Sets a cell of a table whose first row and first column hold the titles. Adds the row and the
/// column if they are new.
fn set_cell(rows: &mut Vec<Vec<String>>, row_title: &str, column_title: String, text: String) {
    if rows.iter().all(|row| row[0] != row_title) {
        rows.push(vec![row_title.to_owned()]);
    }

    let column = rows[0].iter().position(|title| *title == column_title).unwrap_or(rows[0].len());
    for row in rows.iter_mut() {
        row.resize(row.len().max(column + 1), String::new());
    }
    rows[0][column] = column_title;

    let row = rows.iter_mut().find(|row| row[0] == row_title).expect("added above");
    row[column] = text;
}

/// Rounds to three significant digits, and separates the thousands.
fn round(value: f64) -> String {
    let mut text = format!("{value:.2e}").parse().unwrap_or(value).to_string();

    let digits = text.find('.').unwrap_or(text.len());
    for place in (3..digits).step_by(3) {
        text.insert(digits - place, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    #[test]
    fn figures_are_selected_arranged_and_rounded() {
        let text = "header\n\"put, 1\",a,ms,1234567,9.6,7\n\"put, 2\",b,ms,0.12345,NaN,1\n\
                    \"put, 1\",a,MB,5,,1\nread,a,ms,5,,1";
        let expected = [["ms", "1", "2"], ["a", "1,230,000 (10%)", ""], ["b", "", "0.123"]];
        assert_eq!(super::pivot(text, "put,", Some("ms")), expected);
        assert_eq!(super::pivot(text, "put,", Some("ms + MB"))[0], ["", "1, ms", "2, ms", "1, MB"]);
    }
}
