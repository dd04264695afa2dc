//! Plots as SVG: percentiles in rows, and lines with confidence intervals.

use super::report::{Metric, Summary};
use super::scenario::Choice;
use super::styles::{Style, Styles};
use holm_sim_core::view::escape_html;
use std::collections::BTreeMap;

/// The lowest tick of a logarithmic axis, and the smallest step of a linear one, as a power of ten.
const EXPONENT_MIN: i32 = -3;
/// An axis is logarithmic if its values differ by more than this factor.
const LINEAR_RATIO_MAX: f64 = 100.0;
const LINEAR_STEPS_MAX: u32 = 8;

// All lengths are in pixels.
/// The mean width of a character in a wide font, such as DejaVu Sans.
const CHARACTER_WIDTH: f64 = 7.2;
/// The distance from the middle of a text to its baseline.
const BASELINE_OFFSET: f64 = 4.0;
/// The distance from the x axis to the baseline of its labels.
const TICK_LABEL_OFFSET: f64 = 15.0;

/// Formats a number with up to four significant digits and three decimals. Keeps all digits before
/// the point, and drops trailing zeros after it.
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
    /// Returns an axis that covers `values`. It is logarithmic if they span over two decades.
    fn new(values: &[f64]) -> Self {
        let min = values.iter().copied().fold(f64::MAX, f64::min);
        let max = values.iter().copied().fold(0.0, f64::max);

        let is_logarithmic = min > 0.0 && max > min * LINEAR_RATIO_MAX;
        let mut ticks = if is_logarithmic {
            Self::logarithmic_ticks(min, max)
        } else {
            Self::linear_ticks(max)
        };

        // An axis needs two ends, even if all values are zero.
        if ticks.len() < 2 {
            ticks.push(1.0);
        }
        Self { ticks }
    }

    fn powers_of_ten() -> impl Iterator<Item = f64> {
        (EXPONENT_MIN..).map(|exponent| 10_f64.powi(exponent))
    }

    /// Returns the consecutive powers of ten that enclose `min` and `max`.
    fn logarithmic_ticks(min: f64, max: f64) -> Vec<f64> {
        Self::powers_of_ten()
            .skip_while(|tick| tick * 10.0 <= min)
            .take_while(|tick| tick / 10.0 < max)
            .collect()
    }

    /// Returns ticks from zero to at least `max`. Their distance is the smallest round number (1, 2
    /// or 5 times a power of ten) that needs at most `LINEAR_STEPS_MAX` steps.
    fn linear_ticks(max: f64) -> Vec<f64> {
        let mut steps = Self::powers_of_ten().flat_map(|power| [power, 2.0 * power, 5.0 * power]);
        let is_large_enough = |step: &f64| {
            if max > 0.0 { step * f64::from(LINEAR_STEPS_MAX) >= max } else { *step >= 1.0 }
        };
        let step = steps.find(is_large_enough).expect("the steps have no end");

        (0..=LINEAR_STEPS_MAX)
            .map(|number| f64::from(number) * step)
            .take_while(|tick| tick - step < max)
            .collect()
    }

    /// Returns the position of a value, from 0 to 1.
    fn share(&self, value: f64) -> f64 {
        let first = self.ticks[0];
        let last = self.ticks[self.ticks.len() - 1];
        let value = value.clamp(first, last);
        // Only a logarithmic axis starts above zero.
        if first > 0.0 { (value / first).ln() / (last / first).ln() } else { value / last }
    }

    fn title(&self, name: &str) -> String {
        format!("{name}{}", if self.ticks[0] > 0.0 { ", logarithmic" } else { "" })
    }
}

fn document(title: &str, width: f64, height: f64, content: &str) -> String {
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' role='img' width='{width:.0}' \
         height='{height:.0}' viewBox='0 0 {width:.0} {height:.0}' font-family='sans-serif' \
         font-size='12'>\n<title>{}</title><rect width='100%' height='100%' fill='#fff'/>\n\
         {content}</svg>\n",
        escape_html(title),
    )
}

/// Draws a vertical line of the grid, with its label below.
fn grid_line(x: f64, top: f64, bottom: f64, label: &str) -> String {
    let label = text(x, bottom + TICK_LABEL_OFFSET, "middle", label);
    format!("<path d='M{x:.1} {top}V{bottom}' stroke='#ddd'/>{label}")
}

fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    format!("<text x='{x:.1}' y='{y:.1}' text-anchor='{anchor}'>{}</text>\n", escape_html(content))
}

fn stroke(path: &str, style: &Style) -> String {
    let Style { color, dash } = style;
    format!(
        "<path d='{path}' fill='none' stroke='{color}' stroke-width='2' stroke-dasharray='{dash}'/>"
    )
}

/// Returns the width that the longest label needs.
fn label_width<'a>(labels: impl Iterator<Item = &'a str>) -> f64 {
    labels.map(|label| label.chars().count()).max().unwrap_or(0) as f64 * CHARACTER_WIDTH
}

/// Plots one row for each series: a line from the minimum to the maximum, a bar from p50 to p90, a
/// dot at p50 and a mark at p99. `colors` has the color of each row.
pub(super) fn percentiles(
    metric: &Metric,
    rows: &[Summary],
    colors: &[&str],
    provenance: &str,
) -> String {
    const WIDTH: f64 = 520.0;
    const REMARK_WIDTH: f64 = 190.0;
    const PADDING: f64 = 10.0;
    const FIRST_ROW_Y: f64 = 24.0;
    const ROW_HEIGHT: f64 = 20.0;
    const HALF_MARK_HEIGHT: f64 = 5.0;
    const BOTTOM_WITHOUT_ROWS: f64 = 18.0;
    const TITLE_OFFSET: f64 = 34.0;
    const FOOTER_HEIGHT: f64 = 62.0;

    let left = label_width(rows.iter().map(|row| row.series.as_str())) + 2.0 * PADDING;
    let measured = rows.iter().filter(|row| row.count > 0);
    let axis = Axis::new(&measured.flat_map(|row| row.percentiles).collect::<Vec<_>>());
    let x = |value| left + WIDTH * axis.share(value);
    let bottom = BOTTOM_WITHOUT_ROWS + ROW_HEIGHT * rows.len() as f64;
    let grid = axis.ticks.iter().map(|tick| grid_line(x(*tick), PADDING, bottom, &figure(*tick)));
    let mut content: String = grid.collect();

    let mut y = FIRST_ROW_Y;
    for (row, color) in rows.iter().zip(colors) {
        content += &text(left - PADDING, y + BASELINE_OFFSET, "end", &row.series);
        if row.count > 0 {
            let [min, p50, p90, p99, max] = row.percentiles.map(x);
            content += &format!(
                "<g stroke='{color}'><path d='M{min:.1} {y}H{max:.1}M{p99:.1} {}v10'/>\
                 <path d='M{p50:.1} {y}H{p90:.1}' stroke-width='6'/>\
                 <circle cx='{p50:.1}' cy='{y}' r='4' fill='#fff' stroke-width='2'/></g>\n",
                y - HALF_MARK_HEIGHT
            );
        }
        if let Some(remark) = failure_remark(row) {
            content += &text(left + WIDTH + PADDING, y + BASELINE_OFFSET, "start", &remark);
        }
        y += ROW_HEIGHT;
    }

    let title = axis.title(&format!("{} ({})", metric.name, metric.unit));
    content += &text(left + WIDTH / 2.0, bottom + TITLE_OFFSET, "middle", &title);
    content += &text(PADDING, bottom + TITLE_OFFSET + ROW_HEIGHT, "start", provenance);
    document(&title, left + WIDTH + REMARK_WIDTH, bottom + FOOTER_HEIGHT, &content)
}

/// Describes the lower bounds among the values: ongoing outages, or failed requests.
fn failure_remark(row: &Summary) -> Option<String> {
    match (row.unrecovered, row.failed) {
        (0, 0) => None,
        (0, failed) => {
            let percent = 100.0 * failed as f64 / row.count as f64;
            Some(format!("≥, {}% failed", figure(percent)))
        }
        (ongoing, _) => Some(format!("≥, {ongoing} of {} ongoing", row.count)),
    }
}

/// One line of a plot.
pub(super) struct Line {
    /// The settings that distinguish it from the other lines.
    pub(super) choices: Vec<Choice>,
    /// `None` is a gap.
    pub(super) points: Vec<Option<Point>>,
}

pub(super) struct Point {
    pub(super) x: f64,
    pub(super) y: f64,
    /// The margin of error of `y`.
    pub(super) margin: f64,
    pub(super) is_lower_bound: bool,
}

/// Plots lines, in several plots with equal axes if colors and dashes can't tell them apart. The y
/// axis ends at `y_limit` or below. With `categories`, each x is an index into them.
pub(super) fn lines(
    x_title: &str,
    y_title: &str,
    y_limit: f64,
    categories: &[&str],
    lines: &[Line],
) -> String {
    let points = || lines.iter().flat_map(|line| &line.points).flatten();
    if points().next().is_none() {
        return String::new();
    }

    let x_values: Vec<_> = points().map(|point| point.x).collect();
    let y_values = points().flat_map(|point| [point.y, point.y + point.margin]);
    let y_values: Vec<_> = y_values.map(|y| y.min(y_limit)).collect();
    let category_width = label_width(categories.iter().copied()) + PlotArea::CATEGORY_GAP;
    let area = PlotArea {
        x_axis: Axis::new(&x_values),
        y_axis: Axis::new(&y_values),
        categories,
        width: (categories.len() as f64 * category_width).max(PlotArea::WIDTH_MIN),
    };

    let grid = area.draw_grid(x_title, y_title);
    let title = format!("{y_title} against {x_title}");

    let styles = Styles::new(lines.iter().map(|line| line.choices.as_slice()));
    let mut plots = BTreeMap::<_, Vec<_>>::new();
    for line in lines {
        plots.entry(styles.plot_of(&line.choices)).or_default().push(line);
    }
    plots.values().map(|lines| area.draw(&title, &grid, lines, &styles)).collect()
}

/// The rectangle in which lines are drawn, with its axes.
struct PlotArea<'a> {
    x_axis: Axis,
    y_axis: Axis,
    /// If there are categories, they replace `x_axis`.
    categories: &'a [&'a str],
    width: f64,
}

impl PlotArea<'_> {
    const LEFT: f64 = 52.0;
    const TOP: f64 = 28.0;
    const BOTTOM: f64 = 208.0;
    const WIDTH_MIN: f64 = 390.0;
    const CATEGORY_GAP: f64 = 8.0;

    /// Returns the horizontal position of a value, or that of the middle of a category.
    fn x(&self, value: f64) -> f64 {
        let share = match self.categories.len() {
            0 => self.x_axis.share(value),
            count => (value + 0.5) / count as f64,
        };
        Self::LEFT + self.width * share
    }

    /// Returns the vertical position of a value.
    fn y(&self, value: f64) -> f64 {
        Self::BOTTOM - (Self::BOTTOM - Self::TOP) * self.y_axis.share(value)
    }

    /// Draws the titles of the axes, and the grid with its labels.
    fn draw_grid(&self, x_title: &str, y_title: &str) -> String {
        const Y_TITLE_LEFT: f64 = 4.0;
        const Y_TITLE_BASELINE: f64 = 14.0;
        const X_TITLE_OFFSET: f64 = 32.0;
        const LABEL_GAP: f64 = 6.0;

        let is_numeric = self.categories.is_empty();
        let x_title = if is_numeric { self.x_axis.title(x_title) } else { x_title.to_owned() };
        let center = Self::LEFT + self.width / 2.0;
        let mut grid = text(Y_TITLE_LEFT, Y_TITLE_BASELINE, "start", &self.y_axis.title(y_title));
        grid += &text(center, Self::BOTTOM + X_TITLE_OFFSET, "middle", &x_title);

        if is_numeric {
            for &tick in &self.x_axis.ticks {
                grid += &grid_line(self.x(tick), Self::TOP, Self::BOTTOM, &figure(tick));
            }
        } else {
            for (index, name) in (0..).zip(self.categories) {
                grid += &grid_line(self.x(f64::from(index)), Self::TOP, Self::BOTTOM, name);
            }
        }

        for &tick in &self.y_axis.ticks {
            let y = self.y(tick);
            grid += &format!("<path d='M{} {y:.1}h{:.0}' stroke='#ddd'/>", Self::LEFT, self.width);
            grid += &text(Self::LEFT - LABEL_GAP, y + BASELINE_OFFSET, "end", &figure(tick));
        }
        grid
    }

    /// Returns an SVG document with the lines on top of `grid`, and their legend below.
    fn draw(&self, title: &str, grid: &str, lines: &[&Line], styles: &Styles<'_>) -> String {
        const LEGEND_OFFSET: f64 = 48.0;
        const LEGEND_LABEL_X: f64 = PlotArea::LEFT + 38.0;
        const LEGEND_ROW_HEIGHT: f64 = 16.0;
        const LEGEND_SAMPLE_WIDTH: u32 = 32;

        let mut content = grid.to_owned();
        for line in lines {
            content += &self.draw_points(&line.points, &styles.of(&line.choices));
        }

        let choices: Vec<_> = lines.iter().map(|line| line.choices.as_slice()).collect();
        let legend = styles.legend(&choices);
        let mut y = Self::BOTTOM + LEGEND_OFFSET;
        for (label, style) in &legend {
            if let Some(style) = style {
                content += &stroke(&format!("M{} {y}h{LEGEND_SAMPLE_WIDTH}", Self::LEFT), style);
            }
            content += &text(LEGEND_LABEL_X, y + BASELINE_OFFSET, "start", label);
            y += LEGEND_ROW_HEIGHT;
        }

        let legend_width = label_width(legend.iter().map(|(label, _)| label.as_str()));
        document(title, LEGEND_LABEL_X + self.width.max(legend_width), y, &content)
    }

    /// Draws the line that connects the points, with their error bars, dots and lower bounds.
    fn draw_points(&self, points: &[Option<Point>], style: &Style) -> String {
        const ERROR_BAR_HEIGHT_MIN: f64 = 1.0;
        const NUMERIC_MARK_OPACITY: f64 = 0.35;
        const BOUND_OFFSET: f64 = 8.0;

        let mut path = String::new();
        let mut marks = String::new();
        let mut bounds = String::new();
        for segment in points.split(Option::is_none) {
            for (number, point) in segment.iter().flatten().enumerate() {
                let x = self.x(point.x);
                let y = self.y(point.y);
                path += &format!("{}{x:.1} {y:.1}", if number == 0 { 'M' } else { 'L' });

                let low = self.y(point.y - point.margin);
                let high = self.y(point.y + point.margin);
                if low - high >= ERROR_BAR_HEIGHT_MIN {
                    // A vertical line, with a cap of 4 pixels at each end.
                    marks += &format!("<path d='M{x:.1} {low:.1}h2h-4h2V{high:.1}h2h-4'/>");
                }

                if point.is_lower_bound {
                    bounds += &text(x + BOUND_OFFSET, y - BOUND_OFFSET / 2.0, "middle", "≥");
                }

                // A point without neighbors would be invisible without a dot.
                if !self.categories.is_empty() || segment.len() == 1 {
                    marks += &format!("<circle cx='{x:.1}' cy='{y:.1}' r='2.5'/>");
                }
            }
        }

        let color = style.color;
        let opacity = if self.categories.is_empty() { NUMERIC_MARK_OPACITY } else { 1.0 };
        format!(
            "{}<g stroke='{color}' fill='none' opacity='{opacity}'>{marks}</g>\
             <g fill='{color}'>{bounds}</g>\n",
            stroke(&path, style)
        )
    }
}
