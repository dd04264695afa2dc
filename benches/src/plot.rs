//! Line charts as SVG. A linear axis starts at zero, so that slopes are not exaggerated.

use std::fmt::Write;

// The area within the axes, in pixels.
const LEFT: f64 = 70.0;
const WIDTH: f64 = 500.0;
const TOP: f64 = 40.0;
const HEIGHT: f64 = 320.0;
const RIGHT: f64 = LEFT + WIDTH;
const BOTTOM: f64 = TOP + HEIGHT;

// The positions of the texts and the legend, in pixels.
const X_TITLE_Y: f64 = BOTTOM + 38.0;
const Y_TITLE_Y: f64 = 24.0;
const X_LABEL_Y: f64 = BOTTOM + 18.0;
const Y_LABEL_X: f64 = LEFT - 6.0;
const LEGEND_LINE_X: f64 = RIGHT + 20.0;
const LEGEND_TEXT_X: f64 = RIGHT + 50.0;
const LEGEND_ROW_HEIGHT: f64 = 22.0;
/// The distance from the middle of a text to its baseline.
const BASELINE_OFFSET: f64 = 4.0;

/// A linear axis doubles its step if it would have more steps than this.
const STEPS_MAX: f64 = 8.0;
/// A logarithmic axis ignores values that are smaller than the maximum by more than this factor.
const LOGARITHMIC_RANGE_MAX: f64 = 1e9;
/// Colours that readers with a colour vision deficiency can tell apart. Later lines are dashed.
const COLOURS: [&str; 7] =
    ["#0072b2", "#d55e00", "#009e73", "#cc79a7", "#e69f00", "#56b4e9", "#555"];

/// An axis with its title.
#[derive(Clone, Copy, Debug)]
pub enum Axis<'a> {
    /// An axis from zero.
    Linear(&'a str),
    /// An axis of powers of ten, for positive values.
    Logarithmic(&'a str),
}

/// The name and the points of one line.
pub type Line<'a> = (&'a str, Vec<(f64, f64)>);

/// An axis that is fitted to its values.
struct Scale<'a> {
    axis: Axis<'a>,
    ticks: Vec<f64>,
}

impl<'a> Scale<'a> {
    fn new(axis: Axis<'a>, values: impl Iterator<Item = f64> + Clone) -> Self {
        let max = values.clone().fold(f64::MIN_POSITIVE, f64::max);
        let decade = |value: f64| 10_f64.powf(value.log10().floor());

        // A logarithmic axis has no fixed step, which is expressed as 0.
        let (first, step) = match axis {
            Axis::Linear(_) => {
                let step = decade(max / 2.0);
                (0.0, if max > STEPS_MAX * step { step * 2.0 } else { step })
            }
            Axis::Logarithmic(_) => {
                let min = values.fold(max, f64::min);
                (decade(min.max(max / LOGARITHMIC_RANGE_MAX)), 0.0)
            }
        };

        // There are at least two ticks, and the last one is not below the maximum.
        let next = |tick: f64| if step > 0.0 { tick + step } else { tick * 10.0 };
        let ticks = std::iter::successors(Some(first), |tick| {
            (*tick < max || *tick == first).then(|| next(*tick))
        });
        Self { axis, ticks: ticks.collect() }
    }

    /// Returns the position of a value, from 0 to 1.
    fn fraction(&self, value: f64) -> f64 {
        let first = self.ticks[0];
        let last = self.ticks[self.ticks.len() - 1];
        match self.axis {
            Axis::Linear(_) => value / last,
            Axis::Logarithmic(_) => (value / first).max(1.0).log(last / first),
        }
    }

    const fn title(&self) -> &'a str {
        let (Axis::Linear(title) | Axis::Logarithmic(title)) = self.axis;
        title
    }
}

/// Formats a tick, such as `0.2`, `10 k` or `1 M`.
fn label(value: f64) -> String {
    let (divisor, suffix) = match value {
        1e6.. => (1e6, " M"),
        1e3.. => (1e3, " k"),
        _ => (1.0, ""),
    };
    format!("{}{suffix}", (value / divisor * 1e3).round() / 1e3)
}

/// Renders a chart with a legend as an SVG document. Names and titles must not contain markup.
#[must_use]
pub fn chart(x_axis: Axis<'_>, y_axis: Axis<'_>, lines: &[Line<'_>]) -> String {
    let points = lines.iter().flat_map(|(_, points)| points);
    let x_scale = Scale::new(x_axis, points.clone().map(|(x, _)| *x));
    let y_scale = Scale::new(y_axis, points.map(|(_, y)| *y));

    let mut canvas = Canvas::new(x_scale, y_scale);
    canvas.draw_axes();
    canvas.draw_lines(lines);
    canvas.finish()
}

/// A chart that is being drawn. Writing to a string can't fail, so the results are ignored.
struct Canvas<'a> {
    x_scale: Scale<'a>,
    y_scale: Scale<'a>,
    svg: String,
    /// The text elements, which are appended last so that nothing covers them.
    texts: String,
}

impl<'a> Canvas<'a> {
    fn new(x_scale: Scale<'a>, y_scale: Scale<'a>) -> Self {
        let svg = "<svg xmlns='http://www.w3.org/2000/svg' width='860' height='410' \
            font-family='sans-serif' font-size='12'>\n\
            <rect width='100%' height='100%' fill='white'/>\n"
            .to_owned();
        Self { x_scale, y_scale, svg, texts: String::new() }
    }

    fn x_pixel(&self, value: f64) -> f64 {
        LEFT + WIDTH * self.x_scale.fraction(value)
    }

    fn y_pixel(&self, value: f64) -> f64 {
        BOTTOM - HEIGHT * self.y_scale.fraction(value)
    }

    /// Draws the titles of the axes, and a grid line and a label for each tick.
    fn draw_axes(&mut self) {
        write_text(&mut self.texts, LEFT, Y_TITLE_Y, "start", self.y_scale.title());
        write_text(&mut self.texts, RIGHT, X_TITLE_Y, "end", self.x_scale.title());

        let mut grid = String::new();
        for tick in self.x_scale.ticks.iter().copied() {
            let x = self.x_pixel(tick);
            let _ = write!(grid, "M{x:.1} {TOP}V{BOTTOM}");
            write_text(&mut self.texts, x, X_LABEL_Y, "middle", &label(tick));
        }
        for tick in self.y_scale.ticks.iter().copied() {
            let y = self.y_pixel(tick);
            let _ = write!(grid, "M{LEFT} {y:.1}H{RIGHT}");
            write_text(&mut self.texts, Y_LABEL_X, y + BASELINE_OFFSET, "end", &label(tick));
        }
        let _ = writeln!(self.svg, "<path d='{grid}' stroke='#ddd'/>");
    }

    /// Draws each line with its points and its row of the legend.
    fn draw_lines(&mut self, lines: &[Line<'_>]) {
        let mut legend_y = TOP;
        for (position, (name, points)) in lines.iter().enumerate() {
            let colour = COLOURS[position % COLOURS.len()];
            let dashes = if position < COLOURS.len() { "none" } else { "5 3" };
            let pixels: Vec<_> =
                points.iter().map(|(x, y)| (self.x_pixel(*x), self.y_pixel(*y))).collect();

            // One path holds both the sample in the legend and the line itself.
            let path: Vec<_> = pixels.iter().map(|(x, y)| format!("{x:.1} {y:.1}")).collect();
            let _ = writeln!(
                self.svg,
                "<path d='M{LEGEND_LINE_X} {legend_y}h24M{}' fill='none' stroke='{colour}' \
                 stroke-width='2' stroke-dasharray='{dashes}'/>",
                path.join("L")
            );
            for (x, y) in pixels {
                let _ = write!(self.svg, "<circle cx='{x:.1}' cy='{y:.1}' r='3' fill='{colour}'/>");
            }

            write_text(&mut self.texts, LEGEND_TEXT_X, legend_y + BASELINE_OFFSET, "start", name);
            legend_y += LEGEND_ROW_HEIGHT;
        }
    }

    fn finish(self) -> String {
        self.svg + &self.texts + "</svg>\n"
    }
}

fn write_text(svg: &mut String, x: f64, y: f64, anchor: &str, text: &str) {
    let _ = writeln!(svg, "<text x='{x:.0}' y='{y:.0}' text-anchor='{anchor}'>{text}</text>");
}

/// Writes a [`chart`] to `target/bench/NAME.svg`, and prints its path.
///
/// # Errors
/// If the file can't be written.
pub fn write(name: &str, axes: [Axis<'_>; 2], lines: &[Line<'_>]) -> crate::Result<()> {
    let path = crate::vacate_result_path(name, "svg")?;
    let [x_axis, y_axis] = axes;
    std::fs::write(&path, chart(x_axis, y_axis, lines))?;
    eprintln!("wrote the chart {}", path.display());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_enclose_the_values() {
        let labels = |axis, values: &[f64]| {
            let ticks = Scale::new(axis, values.iter().copied()).ticks;
            ticks.into_iter().map(label).collect::<Vec<_>>().join(", ")
        };
        assert_eq!(labels(Axis::Linear(""), &[0.7, 1.05]), "0, 0.2, 0.4, 0.6, 0.8, 1, 1.2");
        assert_eq!(labels(Axis::Logarithmic(""), &[650.0, 1.2e5]), "100, 1 k, 10 k, 100 k, 1 M");
        assert_eq!(labels(Axis::Logarithmic(""), &[10.0]), "10, 100");
    }
}
