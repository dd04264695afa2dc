//! The report of an experiment as one HTML page without scripts.

use super::plot;
use super::report::{Metric, Report};

const STYLE: &str = "body{font:15px/1.5 sans-serif;max-width:62em;margin:2em auto;padding:0 1em;\
    color:#111;background:#fff}svg{display:block;max-width:100%;height:auto;margin:1em 0}\
    div,pre{overflow-x:auto}pre{background:#f4f4f4;padding:1em}table{border-collapse:collapse}\
    td,th{padding:.2em .7em;text-align:right;border-bottom:1px solid #ddd}\
    td:first-child,th:first-child{text-align:left}";

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

pub(super) fn render(report: &Report) -> String {
    let paragraphs = report.description.replace("\r\n", "\n");
    let paragraphs = paragraphs.split("\n\n").filter(|text| !text.trim().is_empty());
    let notes = report.series.iter().filter(|series| !series.note.is_empty());
    let notes = notes.map(|series| format!("{}: {}", series.label, series.note));
    let introduction = paragraphs.map(str::to_owned).chain(notes);
    let introduction: Vec<_> =
        introduction.map(|text| format!("<p>{}</p>\n", escape(&text))).collect();
    let sections: Vec<_> = report.metrics.iter().map(|metric| section(report, metric)).collect();
    format!(
        "<!doctype html>\n<html lang='en'><meta charset='utf-8'>\n\
         <meta name='viewport' content='width=device-width'>\n\
         <title>{title}</title>\n<style>{STYLE}</style>\n<h1>{title}</h1>\n{}\
         <p>In each row of a plot, the line spans all values, the dot is the median, the bar ends \
         at p90, and the mark is p99. All times are simulated.</p>\n\
         {}<h2>The experiment file</h2>\n<pre>{}</pre>\n</html>\n",
        introduction.concat(),
        sections.concat(),
        escape(&report.text),
        title = escape(&report.title),
    )
}

/// Renders the plots and the table of one metric.
fn section(report: &Report, metric: &Metric) -> String {
    let mut plots = report.plot(&metric.name).unwrap_or_default();
    let distributions = report.distributions(&metric.name);
    let measured = distributions.iter().filter(|(series, it)| it.summary(series).count > 0);
    let lines: Vec<(&str, Vec<f64>)> = measured
        .map(|(series, it)| (&*series.label, (0..=100).map(|p| it.quantile(p * 10)).collect()))
        .collect();
    if metric.unit == "ms" && (1..=plot::LINES_MAX).contains(&lines.len()) {
        plots += &plot::cumulative(metric, &lines);
    }
    let rows = report.summary(&metric.name).map(|row| {
        let never = if row.unrecovered > 0 {
            format!(" (and {} never)", row.unrecovered)
        } else {
            String::new()
        };
        let (series, figures) = (escape(&row.series), row.figures().join("<td>"));
        format!("<tr><td>{series}<td>{}{never}<td>{figures}\n", row.count)
    });
    let (first, rest) = metric.name.split_at(1);
    format!(
        "<h2>{}{} ({})</h2>\n<p>{}</p>\n{plots}<div><table>\n\
         <tr><th>series<th>values<th>mean<th>min<th>p50<th>p90<th>p99<th>max\n{}</table></div>\n",
        first.to_uppercase(),
        escape(rest),
        metric.unit,
        metric.meaning,
        rows.collect::<String>(),
    )
}
