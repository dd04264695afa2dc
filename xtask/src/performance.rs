//! Runs the benchmarks of the performance page, keeps their results in `benches/results`, and
//! rewrites the page's tables from those.
//!
//! Each table follows a comment `<!-- table: FILE; CASE; UNIT -->`. It shows the figures in that
//! file whose case starts with `CASE`, and whose unit is `UNIT` if that is given. Without a `CASE`,
//! the file is already a table.

use crate::{cargo, cluster, log_peers, output, root, run, run_accepting, target};
use std::fs::{self, File};
use std::process::Command;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

const CLUSTER_PARTS: [&str; 6] = [
    "speed --work put,read,batch16 --clients 1,64,256 --rounds 7 --millis 500 --subjects \
     floor,holm,holm-sealed,openraft,hashicorp,holm-http,holm-release,openraft-tcp,etcd,redis",
    "data --idle 0 --keys 200000 --rounds 5 --subjects holm-http,etcd",
    "failover --kills 11",
    "scale --scales 10000,1000000 --seconds 20",
    "couriers",
    "counts --subjects holm-http",
];
const VERSIONS: &str = r#"echo component,version
echo "machine,$(nproc) cores of$(grep -m1 'model name' /proc/cpuinfo | cut -d: -f2)"
echo "system,Linux $(uname -r | cut -d- -f1) with $(findmnt -no FSTYPE -T .)"
for crate in openraft raft-engine okaywal walrus-rust commitlog raft-log fjall redb; do
echo "$crate,$(grep -A1 "name = .$crate.$" benches/peers/Cargo.lock | tail -1 | cut -d\" -f2)"
done
echo "Redis,$(redis-server --version | grep -o 'v=[0-9.]*' | cut -c3-)"
echo "etcd,$(etcd --version | head -1 | cut -d' ' -f3)"
echo "hashicorp/raft,$(dpkg-query -Wf '${Version}' golang-github-hashicorp-raft-dev)""#;

pub(crate) fn performance(tables_only: bool) -> Result<()> {
    std::env::set_current_dir(root())?;
    if !tables_only {
        measure()?;
    }
    let path = "docs/reference/performance.md";
    let (page, mut blocks) = (fs::read_to_string(path)?, Vec::new());
    for block in page.trim_end().split("\n\n") {
        let comment = block.lines().next().unwrap_or_default();
        let Some(arguments) = comment.strip_prefix("<!-- table:") else {
            blocks.push(block.to_owned());
            continue;
        };
        let mut arguments = arguments.trim_end_matches("-->").split(';').map(str::trim);
        let text = fs::read_to_string(arguments.next().unwrap_or_default())?;
        let rows = match arguments.next() {
            Some(case) => pivot(&text, case, arguments.next()),
            None => text.lines().map(cells).collect(),
        };
        let columns = rows.get(1).ok_or(format!("no figures for {comment}"))?.len();
        let mut lines: Vec<_> = rows.iter().map(|row| format!("| {} |", row.join(" | "))).collect();
        lines.insert(1, format!("|---|{}", "---:|".repeat(columns - 1)));
        blocks.push(format!("{comment}\n{}", lines.join("\n")));
    }
    Ok(fs::write(path, blocks.join("\n\n") + "\n")?)
}

fn measure() -> Result<()> {
    std::env::var_os("HOLM_RELEASE").ok_or("set HOLM_RELEASE to the binary of version 0.1.1")?;
    let result = |name: &str| format!("benches/results/{name}.csv");
    let keep = |from: &str, to: &str| fs::copy(format!("target/bench/{from}.csv"), result(to));
    fs::create_dir_all("benches/results")?;
    fs::write(result("versions"), output("sh", &["-c", VERSIONS])? + "\n")?;
    for part in CLUSTER_PARTS {
        cluster(&format!("--parts {part}").split(' ').map(Into::into).collect::<Vec<_>>())?;
        keep("cluster", part.split(' ').next().unwrap_or(part))?;
    }
    fs::copy("target/bench/cluster.svg", "docs/cluster-throughput.svg")?;
    run(cargo(&["bench", "-p", "holm-log-benches", "--bench", "wal_append"]))?;
    keep("wal_append", "log")?;
    log_peers(None, None)?;
    keep("log-peers", "log-peers")?;
    fs::copy("target/bench/log-peers.svg", "docs/log-peers.svg")?;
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
    Ok(fs::write(result("wide-area"), rows.collect::<String>())?)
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
    figures.retain(|it| it[0].starts_with(prefix) && unit.is_none_or(|unit| it[2] == unit));
    let has_one_subject = figures.iter().all(|it| it[1] == figures[0][1]);
    let mut rows = vec![vec![unit.unwrap_or_default().to_owned()]];
    for figure in &figures {
        let case = figure[0][prefix.len()..].trim();
        let (row, column) = match unit {
            _ if has_one_subject => (case, figure[2].clone()),
            Some(_) => (&*figure[1], case.to_owned()),
            None => (&*figure[1], format!("{case}, {}", figure[2])),
        };
        if rows.iter().all(|it| it[0] != row) {
            rows.push(vec![row.to_owned()]);
        }
        let position = rows[0].iter().position(|it| *it == column).unwrap_or(rows[0].len());
        rows.iter_mut().for_each(|it| it.resize(it.len().max(position + 1), String::new()));
        rows[0][position] = column;
        let spread = figure[4].parse().ok().filter(|it: &f64| it.is_finite());
        let spread = spread.map_or(String::new(), |it| format!(" ({it:.0}%)"));
        rows.iter_mut().find(|it| it[0] == row).expect("added above")[position] =
            round(figure[3].parse().unwrap_or(f64::NAN)) + &spread;
    }
    rows
}

/// Rounds to three significant digits, and separates the thousands.
fn round(value: f64) -> String {
    let mut text = format!("{value:.2e}").parse().unwrap_or(value).to_string();
    let digits = text.find('.').unwrap_or(text.len());
    (3..digits).step_by(3).for_each(|place| text.insert(digits - place, ','));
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
    }
}
