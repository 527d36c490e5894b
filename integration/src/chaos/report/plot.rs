//! Plots as inline SVG. The page's style sheet has their colours.

use maud::{Markup, html};
use std::collections::BTreeMap;

const WIDTH: f64 = 960.0;
const LEFT: f64 = 56.0;
const RIGHT: f64 = WIDTH - 24.0;
const TOP: f64 = 24.0;
const BOTTOM: f64 = 190.0;
/// With more faults, their numbers would overlap and their lines would hide the data.
const MAX_NUMBERED: usize = 40;
/// Colours in the style sheet.
const COLOURS: usize = 5;

/// Maps values to the pixels from `from` to `to`. Its ends are its first and last tick.
struct Axis {
    ticks: Vec<f64>,
    is_log: bool,
    from: f64,
    to: f64,
}

impl Axis {
    /// From 0, or by powers of ten from 1, to at least `highest`.
    fn new(highest: f64, is_log: bool, (from, to): (f64, f64)) -> Axis {
        let highest = highest.max(if is_log { 10.0 } else { 5.0 });
        let ticks = if is_log {
            (0..=highest.log10().ceil() as i32).map(|power| 10_f64.powi(power)).collect()
        } else {
            let unit = 10_f64.powf((highest / 5.0).log10().floor());
            let step = unit * [1.0, 2.0, 5.0].into_iter().find(|n| highest <= 8.0 * n * unit).unwrap_or(10.0);
            (0..=(highest / step).ceil() as u32).map(|n| f64::from(n) * step).collect()
        };
        Axis { ticks, is_log, from, to }
    }

    fn at(&self, value: f64) -> f64 {
        let scale = |value: f64| if self.is_log { value.max(1.0).log10() } else { value };
        let share = scale(value) / self.ticks.last().copied().map_or(1.0, scale);
        ((self.from + share * (self.to - self.from)) * 10.0).round() / 10.0
    }
}

pub(super) struct PlotLine {
    pub name: String,
    /// Unconnected stretches of (seconds, value).
    pub stretches: Vec<Vec<(f64, f64)>>,
}

/// What all plots over time share.
pub(super) struct PlotTime {
    pub end_s: f64,
    /// When each fault began, and its description.
    pub faults: Vec<(f64, String)>,
}

impl PlotTime {
    pub fn plot(&self, title: &str, lines: &[PlotLine], is_log: bool, has_dots: bool) -> Markup {
        let (unit, name) = if self.end_s > 600.0 { (60.0, "min") } else { (1.0, "s") };
        let x = Axis::new(self.end_s / unit, false, (LEFT, RIGHT));
        let values = lines.iter().flat_map(|line| line.stretches.concat()).map(|(_, value)| value);
        let y = Axis::new(values.fold(0.0, f64::max), is_log, (BOTTOM, TOP));
        let point = |(at_s, value): &(f64, f64)| format!("{},{} ", x.at(at_s / unit), y.at(*value));
        let is_numbered = self.faults.len() <= MAX_NUMBERED;
        html! {
            figure {
                figcaption {
                    b { (title) }
                    @for (i, line) in lines.iter().enumerate().filter(|_| lines.len() > 1) {
                        span class={ "key c" (i % COLOURS) } { (line.name) }
                    }
                }
                svg viewBox={ "0 0 " (WIDTH) " " (BOTTOM + 24.0) } role="img" aria-label=(title) {
                    @for tick in &y.ticks {
                        path.grid d={ "M" (LEFT) "," (y.at(*tick)) "H" (RIGHT) } {}
                        text x=(LEFT - 6.0) y=(y.at(*tick) + 4.0) text-anchor="end" { (tick) }
                    }
                    @for tick in &x.ticks {
                        text x=(x.at(*tick)) y=(BOTTOM + 18.0) text-anchor="middle" { (tick) " " (name) }
                    }
                    @for (number, (at_s, told)) in (1..).zip(&self.faults) {
                        @let at = x.at(at_s / unit);
                        path.fault d={ "M" (at) "," (TOP - 8.0) "V" (if is_numbered { BOTTOM } else { TOP }) } {
                            title { (number) " " (told) }
                        }
                        @if is_numbered { text.number x=(at) y=(TOP - 12.0) text-anchor="middle" { (number) } }
                    }
                    @for (i, line) in lines.iter().enumerate() {
                        g class={ "c" (i % COLOURS) } {
                            @for stretch in &line.stretches {
                                polyline points=(String::from_iter(stretch.iter().map(point))) {}
                                @for (at_s, value) in stretch.iter().filter(|_| has_dots || stretch.len() == 1) {
                                    circle cx=(x.at(at_s / unit)) cy=(y.at(*value)) r="3" {}
                                }
                            }
                        }
                    }
                }
            }
        }
    }
}

/// A row of dots for each name, on a logarithmic axis of milliseconds.
pub(super) fn dots(title: &str, rows: &BTreeMap<&str, Vec<f64>>) -> Markup {
    const ROW: f64 = 22.0;
    const NAMES: f64 = 190.0;
    let x = Axis::new(rows.values().flatten().copied().fold(0.0, f64::max), true, (NAMES, RIGHT - 16.0));
    let bottom = ROW * rows.len() as f64;
    html! {
        figure {
            figcaption { b { (title) } }
            svg viewBox={ "0 0 " (WIDTH) " " (bottom + 24.0) } role="img" aria-label=(title) {
                @for tick in &x.ticks {
                    path.grid d={ "M" (x.at(*tick)) ",0V" (bottom) } {}
                    text x=(x.at(*tick)) y=(bottom + 18.0) text-anchor="middle" { (tick) " ms" }
                }
                @for (i, (name, values)) in rows.iter().enumerate() {
                    @let y = ROW * (i as f64 + 0.5);
                    text x=(NAMES - 10.0) y=(y + 4.0) text-anchor="end" { (name) " (" (values.len()) ")" }
                    g.c0 opacity="0.6" {
                        @for value in values { circle cx=(x.at(*value)) cy=(y) r="4" { title { (value) " ms" } } }
                    }
                }
            }
        }
    }
}
