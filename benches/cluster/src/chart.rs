//! Draws throughput relative to etcd as an SVG, with a horizontal bar per row and binary.

use std::fmt::{self, Write as _};

use crate::binary::Binary;
use crate::report::Ratios;
use crate::svg;

const WIDTH: usize = 760;
const PLOT_LEFT: f64 = 140.0;
const PLOT_WIDTH: f64 = 560.0;
const BAR_PITCH: usize = 16;
const BAR_HEIGHT: usize = 14;
const ROW_GAP: usize = 12;
const AXIS_HEIGHT: usize = 28;
const TICKS_MAX: u32 = 8;

const TITLE: &str = "Throughput relative to etcd. Bars show the median of the rounds, and whiskers \
                     show the range.";

/// Returns the chart. Each row has its name and one ratio per binary.
pub fn draw(rows: &[(&str, Vec<Ratios>)], binaries: &[Binary]) -> Result<String, fmt::Error> {
    let maxima = rows.iter().flat_map(|(_, bars)| bars).map(|bar| bar.max);
    let highest = maxima.filter(|max| max.is_finite()).fold(1.0, f64::max);
    let x = |ratio: f64| (PLOT_LEFT + PLOT_WIDTH * ratio / highest).round();
    let row_height = BAR_PITCH * binaries.len() + ROW_GAP;
    let plot_height = row_height * rows.len();
    let axis_y = plot_height + 16;

    let mut body = String::new();
    let step = (highest / f64::from(TICKS_MAX)).ceil();
    let ticks = (0..=TICKS_MAX).map(|tick| f64::from(tick) * step);
    for tick in ticks.filter(|tick| *tick <= highest) {
        writeln!(body, "<path d='M{} 0v{plot_height}' stroke='#ddd'/>", x(tick))?;
        writeln!(body, "<text x='{}' y='{axis_y}' text-anchor='middle'>{tick}×</text>", x(tick))?;
    }
    writeln!(body, "<text x='{}' y='-4' text-anchor='middle'>etcd</text>", x(1.0))?;

    for (index, (name, bars)) in rows.iter().enumerate() {
        let top = index * row_height;
        let baseline = top + row_height / 2 + 3;
        writeln!(
            body,
            "<text x='{}' y='{baseline}' text-anchor='end'>{name}</text>",
            x(0.0) - 8.0
        )?;
        for (binary, ratios) in bars.iter().enumerate().filter(|(_, bar)| bar.max.is_finite()) {
            let y = top + ROW_GAP / 2 + binary * BAR_PITCH;
            bar(&mut body, ratios, x, y, svg::colour(binary))?;
        }
    }
    writeln!(body, "<path d='M{} 0v{plot_height}' stroke='black' stroke-dasharray='4'/>", x(1.0))?;

    svg::document(TITLE, binaries, (WIDTH, plot_height + AXIS_HEIGHT), &body)
}

/// Draws one bar with its whisker and its value. `x` maps a ratio to a position.
fn bar(
    body: &mut String,
    ratios: &Ratios,
    x: impl Fn(f64) -> f64,
    y: usize,
    colour: &str,
) -> fmt::Result {
    let Ratios { median, min, max } = *ratios;
    let middle = y + BAR_HEIGHT / 2;

    writeln!(body, "<path d='M{} {y}H{}v{BAR_HEIGHT}H{0}z' fill='{colour}'/>", x(0.0), x(median))?;
    if min < max {
        writeln!(body, "<path d='M{} {middle}H{}' stroke='#222'/>", x(min), x(max))?;
    }
    writeln!(body, "<text x='{}' y='{}'>{median:.2}</text>", x(max) + 5.0, middle + 4)
}
