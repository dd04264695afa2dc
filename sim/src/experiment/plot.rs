//! Plots distributions as SVG: percentiles in rows, and cumulative distributions.

use super::html::escape;
use super::report::{Metric, Summary};

/// The maximum number of lines in a plot of cumulative distributions.
pub(super) const LINES_MAX: usize = COLORS.len();
/// The palette of Okabe and Ito, which people with color blindness can tell apart.
const COLORS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#000"];
const WIDTH: f64 = 520.0;
const ROW_HEIGHT: f64 = 20.0;
const CHARACTER_WIDTH: f64 = 6.6;

/// Formats a number with four significant digits, and all digits before the point.
pub(super) fn figure(value: f64) -> String {
    let decimals = [10.0, 100.0, 1_000.0].into_iter().filter(|limit| value < *limit).count();
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

/// A horizontal axis that begins at `left`. It is logarithmic if the values span two decades, and
/// otherwise starts at zero.
struct Axis {
    left: f64,
    ticks: Vec<f64>,
}

impl Axis {
    fn new(left: f64, values: &[f64]) -> Self {
        let min = values.iter().copied().fold(f64::MAX, f64::min);
        let max = values.iter().copied().fold(0.0, f64::max);
        let decades = || std::iter::successors(Some(0.001), |decade| Some(decade * 10.0));
        let mut ticks: Vec<f64> = if min > 0.0 && max > min * 100.0 {
            decades().skip_while(|it| it * 10.0 <= min).take_while(|it| it / 10.0 < max).collect()
        } else {
            let mut steps = decades().flat_map(|decade| [decade, 2.0 * decade, 5.0 * decade]);
            let step =
                steps.find(|step| step * 8.0 >= max && max > 0.0 || *step >= 1.0 && max == 0.0);
            let step = step.expect("the steps have no end");
            (0..=8).map(|it| f64::from(it) * step).take_while(|it| it - step < max).collect()
        };
        if ticks.len() < 2 {
            ticks.push(1.0);
        }
        Self { left, ticks }
    }

    fn x(&self, value: f64) -> f64 {
        let (first, last) = (self.ticks[0], self.ticks[self.ticks.len() - 1]);
        let share =
            if first > 0.0 { (value / first).ln() / (last / first).ln() } else { value / last };
        self.left + WIDTH * share
    }

    /// Wraps `content` in a document with the grid, which ends at the height `bottom`.
    fn document(&self, metric: &Metric, (width, bottom): (f64, f64), content: &str) -> String {
        let grid = self.ticks.iter().map(|tick| {
            let x = self.x(*tick);
            let label = text((x, bottom + 15.0), "middle", &figure(*tick));
            format!("<path d='M{x:.1} 10V{bottom}' stroke='#ddd'/>{label}")
        });
        let scale = if self.ticks[0] > 0.0 { ", logarithmic" } else { "" };
        let title = format!("{} ({}{scale})", metric.name, metric.unit);
        let height = bottom + 42.0;
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' role='img' width='{width:.0}' \
             height='{height}' viewBox='0 0 {width:.0} {height}' font-family='sans-serif' \
             font-size='12'>\n<title>{}</title><rect width='100%' height='100%' fill='#fff'/>\n\
             {}{}{content}</svg>\n",
            escape(&title),
            grid.collect::<String>(),
            text((self.left + WIDTH / 2.0, bottom + 34.0), "middle", &title),
        )
    }
}

fn text((x, y): (f64, f64), anchor: &str, content: &str) -> String {
    format!("<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{}</text>\n", escape(content))
}

/// Returns the width that the longest label needs.
fn label_width<'a>(labels: impl Iterator<Item = &'a str>) -> f64 {
    labels.map(|label| label.chars().count()).max().unwrap_or(0) as f64 * CHARACTER_WIDTH
}

/// Plots one row for each series: a line from the minimum to the maximum, a bar from p50 to p90, a
/// dot at p50 and a mark at p99.
pub(super) fn percentiles(metric: &Metric, rows: &[Summary]) -> String {
    let left = label_width(rows.iter().map(|row| row.series.as_str())) + 20.0;
    let measured = rows.iter().filter(|row| row.count > 0);
    let axis = Axis::new(left, &measured.flat_map(|row| row.percentiles).collect::<Vec<_>>());
    let (mut content, mut y, color) = (String::new(), 24.0, COLORS[0]);
    for row in rows {
        content += &text((left - 10.0, y + 4.0), "end", &row.series);
        if row.count > 0 {
            let [min, p50, p90, p99, max] = row.percentiles.map(|value| axis.x(value));
            content += &format!(
                "<g stroke='{color}'><path d='M{min:.1} {y}H{max:.1}M{p99:.1} {}v10'/>\
                 <path d='M{p50:.1} {y}H{p90:.1}' stroke-width='6'/>\
                 <circle cx='{p50:.1}' cy='{y}' r='4' fill='#fff' stroke-width='2'/></g>\n",
                y - 5.0
            );
        }
        if row.unrecovered > 0 {
            let remark = format!("never in {} of {}", row.unrecovered, row.unrecovered + row.count);
            content += &text((left + WIDTH + 10.0, y + 4.0), "start", &remark);
        }
        y += ROW_HEIGHT;
    }
    axis.document(metric, (left + WIDTH + 140.0, y - 6.0), &content)
}

/// Plots cumulative distributions. Each line has a label, and its percentiles from 0 to 100.
pub(super) fn cumulative(metric: &Metric, lines: &[(&str, Vec<f64>)]) -> String {
    let (left, top, height) = (45.0, 10.0, 220.0);
    let axis = Axis::new(left, &lines.iter().flat_map(|line| line.1.clone()).collect::<Vec<_>>());
    let y = |percent: u8| top + height * (1.0 - f64::from(percent) / 100.0);
    let mut content = String::new();
    for percent in [0, 25, 50, 75, 100] {
        content += &format!("<path d='M{left} {:.1}h{WIDTH}' stroke='#ddd'/>", y(percent));
        content += &text((left - 6.0, y(percent) + 4.0), "end", &format!("{percent}%"));
    }
    let (legend_x, mut legend_y) = (left + WIDTH + 16.0, top + 10.0);
    for ((label, percentiles), color) in lines.iter().zip(COLORS) {
        let point =
            |(percent, value): (u8, &f64)| format!("{:.1},{:.1}", axis.x(*value), y(percent));
        let points: Vec<String> = (0..).zip(percentiles).map(point).collect();
        content += &format!(
            "<path d='M{}M{legend_x} {legend_y}h18' fill='none' stroke='{color}' \
             stroke-width='2'/>",
            points.join(" ")
        );
        content += &text((legend_x + 24.0, legend_y + 4.0), "start", label);
        legend_y += ROW_HEIGHT;
    }
    let width = legend_x + 34.0 + label_width(lines.iter().map(|line| line.0));
    axis.document(metric, (width, top + height), &content)
}
