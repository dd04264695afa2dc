//! Plots as SVG: percentiles in rows, and lines with confidence intervals.

use super::html::escape;
use super::report::{Metric, Summary};

/// The maximum number of lines in one plot.
const LINES_MAX: usize = COLORS.len();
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

/// The ticks of an axis. It is logarithmic if the values span two decades, and otherwise starts at
/// zero.
struct Axis {
    ticks: Vec<f64>,
}

impl Axis {
    fn new(values: &[f64]) -> Self {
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
        Self { ticks }
    }

    /// Returns the position of a value, from 0 to 1.
    fn share(&self, value: f64) -> f64 {
        let (first, last) = (self.ticks[0], self.ticks[self.ticks.len() - 1]);
        let value = value.max(first);
        if first > 0.0 { (value / first).ln() / (last / first).ln() } else { value / last }
    }

    fn title(&self, name: &str) -> String {
        format!("{name}{}", if self.ticks[0] > 0.0 { ", logarithmic" } else { "" })
    }
}

fn document(title: &str, (width, height): (f64, f64), content: &str) -> String {
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' role='img' width='{width:.0}' \
         height='{height:.0}' viewBox='0 0 {width:.0} {height:.0}' font-family='sans-serif' \
         font-size='12'>\n<title>{}</title><rect width='100%' height='100%' fill='#fff'/>\n\
         {content}</svg>\n",
        escape(title),
    )
}

/// Draws a vertical line of the grid, with its label below.
fn grid_line(x: f64, (top, bottom): (f64, f64), label: &str) -> String {
    let label = text((x, bottom + 15.0), "middle", label);
    format!("<path d='M{x:.1} {top}V{bottom}' stroke='#ddd'/>{label}")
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
    let axis = Axis::new(&measured.flat_map(|row| row.percentiles).collect::<Vec<_>>());
    let x = |value| left + WIDTH * axis.share(value);
    let bottom = 18.0 + ROW_HEIGHT * rows.len() as f64;
    let grid = axis.ticks.iter().map(|tick| grid_line(x(*tick), (10.0, bottom), &figure(*tick)));
    let (mut content, mut y, color) = (grid.collect::<String>(), 24.0, COLORS[0]);
    for row in rows {
        content += &text((left - 10.0, y + 4.0), "end", &row.series);
        if row.count > 0 {
            let [min, p50, p90, p99, max] = row.percentiles.map(x);
            content += &format!(
                "<g stroke='{color}'><path d='M{min:.1} {y}H{max:.1}M{p99:.1} {}v10'/>\
                 <path d='M{p50:.1} {y}H{p90:.1}' stroke-width='6'/>\
                 <circle cx='{p50:.1}' cy='{y}' r='4' fill='#fff' stroke-width='2'/></g>\n",
                y - 5.0
            );
        }
        let remark = match (row.unrecovered, row.failed) {
            (0, 0) => None,
            (0, failed) => {
                Some(format!("{}% failed", figure(1e2 * failed as f64 / row.count as f64)))
            }
            (never, _) => Some(format!("never in {never} of {}", never + row.count)),
        };
        content.extend(remark.map(|it| text((left + WIDTH + 10.0, y + 4.0), "start", &it)));
        y += ROW_HEIGHT;
    }
    let title = axis.title(&format!("{} ({})", metric.name, metric.unit));
    content += &text((left + WIDTH / 2.0, bottom + 34.0), "middle", &title);
    document(&title, (left + WIDTH + 140.0, bottom + 42.0), &content)
}

/// A label and its points: x, y and the margin of error of y. `None` is a gap.
pub(super) type Line = (String, Vec<Option<[f64; 3]>>);

/// Plots lines, in several plots with equal axes if there are more lines than colors. `titles` are
/// those of x and y. With `categories`, each x is an index into them.
pub(super) fn lines(titles: [&str; 2], categories: &[&str], lines: &[Line]) -> String {
    let points = || lines.iter().flat_map(|(_, points)| points).flatten();
    if points().next().is_none() {
        return String::new();
    }
    let x_axis = Axis::new(&points().map(|[x, ..]| *x).collect::<Vec<_>>());
    let y_axis = Axis::new(&points().flat_map(|[_, y, it]| [*y, y + it]).collect::<Vec<_>>());
    let (left, top, bottom, count) = (52.0, 28.0, 208.0, categories.len() as f64);
    let width = (count * (label_width(categories.iter().copied()) + 8.0)).max(390.0);
    let x =
        |it: f64| left + width * if count > 0.0 { (it + 0.5) / count } else { x_axis.share(it) };
    let y = |it: f64| bottom - (bottom - top) * y_axis.share(it);
    let mut grid = text((4.0, 14.0), "start", &y_axis.title(titles[1]));
    let x_title = if count > 0.0 { titles[0].to_owned() } else { x_axis.title(titles[0]) };
    grid += &text((left + width / 2.0, bottom + 32.0), "middle", &x_title);
    let numbers = x_axis.ticks.iter().filter(|_| count == 0.0).map(|tick| (*tick, figure(*tick)));
    let names = (0..).zip(categories).map(|(tick, name)| (f64::from(tick), (*name).to_owned()));
    grid.extend(numbers.chain(names).map(|(at, label)| grid_line(x(at), (top, bottom), &label)));
    for &tick in &y_axis.ticks {
        grid += &format!("<path d='M{left} {:.1}h{width:.0}' stroke='#ddd'/>", y(tick));
        grid += &text((left - 6.0, y(tick) + 4.0), "end", &figure(tick));
    }
    let opacity = if count > 0.0 { 1.0 } else { 0.35 };
    let plot = |lines: &[Line]| {
        let (mut content, mut legend_y) = (grid.clone(), bottom + 48.0);
        for ((label, points), color) in lines.iter().zip(COLORS) {
            let (mut path, mut marks) = (String::new(), String::new());
            for run in points.split(Option::is_none) {
                for (number, &[at, mean, margin]) in run.iter().flatten().enumerate() {
                    let (x, [low, y, high]) = (x(at), [mean - margin, mean, mean + margin].map(y));
                    path += &format!("{}{x:.1} {y:.1}", if number == 0 { 'M' } else { 'L' });
                    if low - high >= 1.0 {
                        marks += &format!("<path d='M{x:.1} {low:.1}h2h-4h2V{high:.1}h2h-4'/>");
                    }
                    if count > 0.0 || run.len() == 1 {
                        marks += &format!("<circle cx='{x:.1}' cy='{y:.1}' r='2.5'/>");
                    }
                }
            }
            if !label.is_empty() {
                path += &format!("M{left} {legend_y}h18");
                content += &text((left + 24.0, legend_y + 4.0), "start", label);
                legend_y += 16.0;
            }
            content += &format!(
                "<g stroke='{color}' fill='none'><path d='{path}' stroke-width='2'/>\
                 <g opacity='{opacity}'>{marks}</g></g>\n"
            );
        }
        let width = left + 24.0 + width.max(label_width(lines.iter().map(|line| &*line.0)));
        document(&format!("{} against {}", titles[1], titles[0]), (width, legend_y), &content)
    };
    lines.chunks(lines.len().div_ceil(lines.len().div_ceil(LINES_MAX))).map(plot).collect()
}
