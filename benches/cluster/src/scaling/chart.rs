//! Draws throughput against cluster size as an SVG, with a panel per row and a line per binary.

use std::fmt::{self, Write as _};

use super::results::{Cell, Results};
use super::shape::Shape;
use crate::svg;

const COLUMNS: usize = 3;
const PANEL_WIDTH: usize = 280;
const PANEL_HEIGHT: usize = 200;
const PLOT_WIDTH: f64 = 220.0;
const PLOT_HEIGHT: f64 = 135.0;

/// Returns the chart. Without a three-node cluster, the smallest cluster is the baseline.
pub fn draw(results: &Results) -> Result<String, fmt::Error> {
    let plan = results.plan;
    let baseline =
        if plan.shapes.contains(&Shape::BASELINE) { Shape::BASELINE } else { plan.shapes[0] };
    let title = format!(
        "Throughput by number of nodes with the best shard count, relative to {baseline}. The \
         dashed line is linear scaling."
    );

    let mut body = String::new();
    for (index, row) in results.rows.iter().enumerate() {
        let x = index % COLUMNS * PANEL_WIDTH + 40;
        let y = index / COLUMNS * PANEL_HEIGHT + 35;
        writeln!(body, "<g transform='translate({x} {y})' text-anchor='middle'>")?;
        panel(&mut body, results, row.name, baseline)?;
        writeln!(body, "</g>")?;
    }

    let height = PANEL_HEIGHT * results.rows.len().div_ceil(COLUMNS);
    svg::document(&title, results.binaries, (PANEL_WIDTH * COLUMNS, height), &body)
}

fn panel(svg: &mut String, results: &Results, row: &'static str, baseline: Shape) -> fmt::Result {
    let shapes = &results.plan.shapes;
    let mut sizes: Vec<_> = shapes.iter().map(|shape| shape.nodes).collect();
    sizes.dedup();

    let curve = |binary| {
        let rate = |shape| results.rate(Cell { row, binary, shape });
        let best = |nodes| {
            let of_size = shapes.iter().copied().filter(|shape| shape.nodes == nodes);
            of_size.map(rate).fold(f64::NAN, f64::max)
        };
        let points = sizes.iter().map(|&nodes| (nodes, best(nodes) / rate(baseline)));
        points.filter(|(_, ratio)| ratio.is_finite()).collect()
    };
    let curves: Vec<Vec<_>> = (0..results.binaries.len()).map(curve).collect();
    let linear: Vec<_> =
        sizes.iter().map(|&nodes| (nodes, nodes as f64 / baseline.nodes as f64)).collect();
    let highest = curves.iter().flatten().chain(&linear).map(|point| point.1).fold(1.0, f64::max);
    let span = (sizes[sizes.len() - 1] - sizes[0]).max(1);
    let x = |nodes: usize| (PLOT_WIDTH * (nodes - sizes[0]) as f64 / span as f64).round();
    let y = |ratio: f64| (PLOT_HEIGHT * (1.0 - ratio / highest)).round();
    let line = |points: &[(usize, f64)], style: &str| {
        let points: Vec<_> = points.iter().map(|it| format!("{},{}", x(it.0), y(it.1))).collect();
        format!("<polyline points='{}' fill='none' {style}/>", points.join(" "))
    };

    let note = if curves.iter().all(Vec::is_empty) { " (skipped)" } else { "" };
    writeln!(svg, "<text x='{}' y='-14' font-weight='bold'>{row}{note}</text>", PLOT_WIDTH / 2.0)?;
    let ticks = (0..=5).map(|tick| f64::from(tick) * (highest / 5.0).ceil());
    for tick in ticks.filter(|tick| *tick <= highest) {
        writeln!(svg, "<path d='M0 {}h{PLOT_WIDTH}' stroke='#ddd'/>", y(tick))?;
        writeln!(svg, "<text x='-16' y='{}'>{tick}×</text>", y(tick) + 4.0)?;
    }
    for &nodes in &sizes {
        writeln!(svg, "<text x='{}' y='{}'>{nodes}</text>", x(nodes), PLOT_HEIGHT + 16.0)?;
    }
    writeln!(svg, "{}", line(&linear, "stroke='#888' stroke-dasharray='4'"))?;
    for (binary, points) in curves.iter().enumerate() {
        let colour = svg::colour(binary);
        writeln!(svg, "{}", line(points, &format!("stroke='{colour}' stroke-width='2'")))?;
        for &(nodes, ratio) in points {
            writeln!(svg, "<circle cx='{}' cy='{}' r='3' fill='{colour}'/>", x(nodes), y(ratio))?;
        }
    }
    Ok(())
}
