//! The report of an experiment as one HTML page without scripts.

use super::plot::{self, Line, Point};
use super::report::{Distribution, Metric, Report, Series, Statistic};
use super::scenario::Choice;
use super::statistics::Estimate;
use holm_sim_core::view::escape_html;

const STYLE: &str = "body{font:15px/1.5 sans-serif;max-width:68em;margin:2em auto;padding:0 1em;\
    color:#111;background:#fff}svg{vertical-align:top;margin:1em 0;max-width:100%;height:auto}\
    figure{margin:0}div svg{min-width:58em}table{font-size:13px}td:first-child{min-width:13em}\
    div,pre{overflow-x:auto}pre{background:#f4f4f4;padding:1em}table{border-collapse:collapse}\
    td,th{padding:.2em .7em;text-align:right;border-bottom:1px solid #ddd}\
    td:first-child,th:first-child{text-align:left}";
const PERCENT_MAX: f64 = 100.0;

/// Renders the page: the description, a section per metric, the seeds and the experiment file.
pub(super) fn render(report: &Report) -> String {
    let paragraphs = report.description.replace("\r\n", "\n");
    let paragraphs = paragraphs.split("\n\n").filter(|text| !text.trim().is_empty());
    let notes = report.series.iter().filter(|series| !series.note.is_empty());
    let notes = notes.map(|series| format!("{}: {}", series.label, series.note));
    let remarks = report.remarks.iter().map(|remark| format!("{remark}."));
    let introduction = paragraphs.map(str::to_owned).chain(notes).chain(remarks);
    let introduction: Vec<_> =
        introduction.map(|text| format!("<p>{}</p>\n", escape_html(&text))).collect();

    let sections: Vec<_> = report.metrics.iter().map(|metric| section(report, metric)).collect();
    let seeds = report.series.iter().map(|Series { label, seeds, .. }| {
        format!("<li>{}: seeds {} to {}\n", escape_html(label), seeds.start(), seeds.end())
    });

    let mutation = report.provenance.mutation.as_ref();
    let mutation = mutation.map(|name| format!(" --mutation {name}")).unwrap_or_default();

    format!(
        "<!doctype html>\n<html lang='en'><meta charset='utf-8'>\n\
         <meta name='viewport' content='width=device-width'>\n\
         <title>{title}</title>\n<style>{STYLE}</style>\n<h1>{title}</h1>\n{}\
         <p>Simulated with {provenance}. In each row of a plot, the line spans all values, the \
         dot is the median, the bar ends at p90, and the mark is p99. Plots against a setting or \
         time show the mean across the seeds, with its 95% confidence interval. The sign ≥ marks \
         a lower bound: an outage has outlasted its run, or a request has timed out.</p>\n\
         {}<h2>Runs</h2>\n<p>To open a run of Holm in the trace viewer: \
         <code>holm-sim experiment FILE --scenario NAME --view SEED{mutation}</code></p>\n\
         <ul>{}</ul>\n\
         <h2>The experiment file</h2>\n<pre>{}</pre>\n</html>\n",
        introduction.concat(),
        sections.concat(),
        seeds.collect::<String>(),
        escape_html(&report.text),
        title = escape_html(&report.title),
        provenance = escape_html(&report.provenance.to_string()),
    )
}

/// Renders the plots and the table of one metric.
fn section(report: &Report, metric: &Metric) -> String {
    let Metric { name, unit, meaning } = metric;
    let all = report.distributions(name);
    let title = format!("{name} ({unit})");
    let heading = title[..1].to_uppercase() + &escape_html(&title[1..]);

    // A metric that is always zero needs no plots. A report lists only metrics that some series
    // has, so `all` is not empty.
    let (_, first) = all[0];
    let is_zero = |Distribution { values, .. }: &Distribution| {
        values.count() > 0 && values.mean() == 0.0 && values.lower_bound_count() == 0
    };
    if !first.is_latency() && all.iter().all(|(_, distribution)| is_zero(distribution)) {
        return format!("<h2>{heading}</h2>\n<p>{meaning} It is 0 in every run.</p>\n");
    }

    let limit = if *unit == "%" { PERCENT_MAX } else { f64::INFINITY };
    let mut plots = against_each_setting(&all, &title, limit);
    plots += &against_time(&all, &title, limit);
    if *unit == "ms" {
        plots += &cumulative_distribution(&all, &title);
    }
    let plots =
        format!("<div>{}</div><figure>{plots}</figure>", report.plot(name).unwrap_or_default());

    let rows = report.table(name).into_iter().enumerate().map(|(number, cells)| {
        let tag = if number == 0 { "<th>" } else { "<td>" };
        cells.iter().fold("\n<tr>".to_owned(), |row, cell| row + tag + &escape_html(cell))
    });
    let rows: String = rows.collect();
    format!("<h2>{heading}</h2>\n<p>{meaning}</p>\n<div><table>{rows}</table></div>\n{plots}\n")
}

/// Plots the mean of each series in each interval of the measured time. Here and below, `limit` is
/// the highest possible value of the metric.
fn against_time(all: &[(&Series, &Distribution)], title: &str, limit: f64) -> String {
    let lines = all.iter().map(|(series, distribution)| {
        let midpoints = (0..).map(|number| (f64::from(number) + 0.5) * series.interval);
        let points = midpoints.zip(&distribution.timeline).enumerate().map(|(interval, (x, y))| {
            let is_lower_bound = distribution.bounded_intervals.contains(&interval);
            Some(Point { is_lower_bound, ..point(x, *y)? })
        });
        let points = points.collect();
        Line { choices: series.choices.clone(), points }
    });
    let lines: Vec<_> = lines.collect();
    plot::lines("time after the warm-up (s)", &format!("mean {title}"), limit, &[], &lines)
}

/// Plots the cumulative distribution of each series that has values.
fn cumulative_distribution(all: &[(&Series, &Distribution)], title: &str) -> String {
    const PERMILLE_PER_PERCENT: u64 = 10;
    const PERCENT_PER_MARK: u64 = 10;

    let mut lines = Vec::new();
    for (series, Distribution { values, .. }) in all {
        if values.count() == 0 {
            continue;
        }

        let point = |percent: u64| {
            let permille = percent * PERMILLE_PER_PERCENT;
            let x = values.quantile(permille);

            // A mark on each point would hide the line.
            let is_marked =
                percent.is_multiple_of(PERCENT_PER_MARK) && values.is_lower_bound(permille);
            Some(Point { x, y: percent as f64, margin: 0.0, is_lower_bound: is_marked })
        };
        let points = (0..=100).map(point).collect();
        lines.push(Line { choices: series.choices.clone(), points });
    }
    plot::lines(title, "cumulative share (%)", PERCENT_MAX, &[], &lines)
}

/// Returns the point for an estimate, or `None` if the estimate has no samples.
fn point(x: f64, y: Estimate) -> Option<Point> {
    Some(Point { x, y: y.mean()?, margin: y.margin().unwrap_or(0.0), is_lower_bound: false })
}

/// Plots a metric against each setting that varies: p50 and p99 of a latency, or else the mean.
fn against_each_setting(all: &[(&Series, &Distribution)], title: &str, limit: f64) -> String {
    let (Series { choices, .. }, first) = all[0];
    let statistics: &[_] = if first.is_latency() {
        &[(Statistic::P50, "p50"), (Statistic::P99, "p99")]
    } else {
        &[(Statistic::Mean, "mean")]
    };

    // Each varied setting gets a turn as the x axis. The named variants (`[[variants]]`, or the
    // protocols) form the axis only if no setting varies.
    let has_settings = choices.iter().any(|choice| choice.key != Choice::VARIANT);
    let is_axis =
        |at: &usize| if has_settings { choices[*at].key != Choice::VARIANT } else { *at == 0 };

    let mut plots = String::new();
    for axis in (0..choices.len()).filter(is_axis) {
        for (statistic, label) in statistics {
            plots += &against_setting(all, axis, *statistic, &format!("{label} {title}"), limit);
        }
    }
    plots
}

/// Plots a statistic of the runs against one varied setting, whose index in each series' `choices`
/// is `axis`. Draws one line for each combination of the other settings, and nothing if the setting
/// has only one value.
fn against_setting(
    all: &[(&Series, &Distribution)],
    axis: usize,
    statistic: Statistic,
    title: &str,
    limit: f64,
) -> String {
    let mut values = Vec::new();
    let mut lines = Vec::<Line>::new();
    for (series, distribution) in all {
        let value = series.choices[axis].value.as_str();
        let x = values.iter().position(|known| *known == value).unwrap_or(values.len());
        if x == values.len() {
            values.push(value);
        }

        let is_lower_bound = distribution.has_lower_bound[statistic as usize];
        let point = point(x as f64, distribution.per_run[statistic as usize]);
        let point = point.map(|point| Point { is_lower_bound, ..point });

        let choices = [&series.choices[..axis], &series.choices[axis + 1..]].concat();
        match lines.iter_mut().find(|line| line.choices == choices) {
            Some(line) => line.points.push(point),
            None => lines.push(Line { choices, points: vec![point] }),
        }
    }

    let (first_series, _) = all[0];
    let key = &first_series.choices[axis].key;
    if values.len() > 1 { plot::lines(key, title, limit, &values, &lines) } else { String::new() }
}
