//! Draws groups of horizontal bars as SVG.

use maud::html;

const WIDTH: f64 = 760.0;
/// Where the bars begin, and how long the longest may be.
const LEFT: f64 = 230.0;
const SPAN: f64 = 470.0;
const BAR: f64 = 11.0;
const GAP: f64 = 10.0;
/// The height of a line of the title or the legend.
const LINE: f64 = 20.0;
/// Colours that differ also for the colour-blind.
const COLOURS: [&str; 4] = ["#0072b2", "#56b4e9", "#d55e00", "#e69f00"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Axis {
    /// Linear, with a line at 1.
    Ratio,
    /// Logarithmic, from 10 ms.
    Seconds,
}

#[derive(Debug)]
pub struct BarChart {
    pub title: &'static str,
    pub axis: Axis,
    pub series: Vec<String>,
    /// Each group's name, and a value for each series. NaN has no bar.
    pub groups: Vec<(String, Vec<f64>)>,
}

impl BarChart {
    /// From the axis' start to its end, which no value exceeds.
    fn ticks(&self) -> Vec<f64> {
        let most = self.groups.iter().flat_map(|group| &group.1).copied().fold(1.0, f64::max);
        match self.axis {
            Axis::Ratio => (0..=(most * 4.0).ceil() as u32).map(|n| f64::from(n) / 4.0).collect(),
            Axis::Seconds => (-2..=most.log10().ceil() as i32).map(|n| 10f64.powi(n)).collect(),
        }
    }

    pub fn svg(&self) -> String {
        let ticks = self.ticks();
        let scaled =
            |value: f64| if self.axis == Axis::Ratio { value } else { (value / ticks[0]).log10().max(0.0) };
        let length = |value: f64| (SPAN * scaled(value) / scaled(ticks[ticks.len() - 1])).round();
        let unit = if self.axis == Axis::Ratio { "" } else { " s" };
        let top = LINE * (2.0 + self.series.len().div_ceil(2) as f64);
        let pitch = BAR * self.series.len() as f64 + GAP;
        let bottom = top + pitch * self.groups.len() as f64;
        let height = bottom + 1.5 * LINE;
        let colour = |series: usize| COLOURS[series % COLOURS.len()];
        let svg = html! {
            svg xmlns="http://www.w3.org/2000/svg" role="img" width=(WIDTH) height=(height)
                viewBox=(format!("0 0 {WIDTH} {height}")) font-family="sans-serif" font-size="13" fill="#222" {
                title { (self.title) }
                // Pages may be dark.
                rect width=(WIDTH) height=(height) fill="#fff" {}
                text x=(GAP) y=(LINE) font-weight="bold" { (self.title) }
                @for (series, name) in self.series.iter().enumerate() {
                    @let (x, y) = (LEFT + SPAN / 2.0 * (series % 2) as f64, LINE * (2 + series / 2) as f64 + 4.0);
                    rect x=(x) y=(y - BAR) width=(BAR) height=(BAR) fill=(colour(series)) {}
                    text x=(x + 1.5 * BAR) y=(y) { (name) }
                }
                @for &tick in &ticks {
                    @let x = LEFT + length(tick);
                    @let stroke = if self.axis == Axis::Ratio && tick == 1.0 { "#777" } else { "#ddd" };
                    line x1=(x) x2=(x) y1=(top - GAP / 2.0) y2=(bottom) stroke=(stroke) {}
                    text x=(x) y=(bottom + 0.8 * LINE) text-anchor="middle" { (tick) (unit) }
                }
                @for (group, (name, values)) in self.groups.iter().enumerate() {
                    @let y = top + pitch * group as f64;
                    text x=(LEFT - GAP) y=(y + (pitch - GAP) / 2.0 + 4.0) text-anchor="end" { (name) }
                    @for (series, &value) in values.iter().enumerate().filter(|(_, value)| value.is_finite()) {
                        @let y = y + BAR * series as f64;
                        rect x=(LEFT) y=(y) width=(length(value)) height=(BAR - 1.0) fill=(colour(series)) {}
                        text x=(LEFT + length(value) + 4.0) y=(y + BAR - 2.0) font-size="10" { (format!("{value:.2}{unit}")) }
                    }
                }
            }
        };
        svg.into_string() + "\n"
    }
}
