//! Draws throughput against cluster size as an SVG, with a panel per row and a line per binary.

use std::fmt::{self, Write as _};

use super::BASELINE_NODES;
use super::results::{Cell, Results};

const COLUMNS: usize = 3;
const LEGEND_LINE: usize = 18;
const PANEL_WIDTH: usize = 280;
const PANEL_HEIGHT: usize = 200;
const PLOT_WIDTH: f64 = 220.0;
const PLOT_HEIGHT: f64 = 135.0;

/// Colours that remain distinct with colour blindness.
const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];

/// Returns the chart. Without a three-node cluster, the smallest cluster is the baseline.
pub fn draw(results: &Results) -> Result<String, fmt::Error> {
    let plan = results.plan;
    let baseline =
        if plan.sizes.contains(&BASELINE_NODES) { BASELINE_NODES } else { plan.sizes[0] };
    let legend_lines = if plan.binaries.len() > 1 { plan.binaries.len() } else { 0 };
    let top = LEGEND_LINE * (legend_lines + 2);
    let width = PANEL_WIDTH * COLUMNS;
    let height = top + PANEL_HEIGHT * results.rows.len().div_ceil(COLUMNS);
    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' \
         font-family='sans-serif' font-size='12'>\n\
         <rect width='{width}' height='{height}' fill='white'/>\n\
         <text x='16' y='{LEGEND_LINE}' font-size='14'>Throughput by number of nodes, relative to \
         {baseline} nodes. The dashed line is linear scaling.</text>\n"
    );
    for (binary, colour) in (0..legend_lines).zip(COLOURS.iter().cycle()) {
        let label = plan.label(binary).replace('&', "&amp;").replace('<', "&lt;");
        let y = LEGEND_LINE * (binary + 2);
        writeln!(svg, "<text x='16' y='{y}' fill='{colour}'>● {label}</text>")?;
    }
    for (index, row) in results.rows.iter().enumerate() {
        let (x, y) = (index % COLUMNS * PANEL_WIDTH, top + index / COLUMNS * PANEL_HEIGHT);
        writeln!(svg, "<g transform='translate({} {})' text-anchor='middle'>", x + 40, y + 35)?;
        panel(&mut svg, results, row.name, baseline)?;
        writeln!(svg, "</g>")?;
    }
    Ok(svg + "</svg>\n")
}

fn panel(svg: &mut String, results: &Results, row: &'static str, baseline: usize) -> fmt::Result {
    let sizes = &results.plan.sizes;
    let curve = |binary| {
        let rate = |nodes| results.rate(Cell { row, binary, nodes });
        let points = sizes.iter().map(|&nodes| (nodes, rate(nodes) / rate(baseline)));
        points.filter(|(_, ratio)| ratio.is_finite()).collect()
    };
    let curves: Vec<Vec<_>> = (0..results.plan.binaries.len()).map(curve).collect();
    let linear: Vec<_> =
        sizes.iter().map(|&nodes| (nodes, nodes as f64 / baseline as f64)).collect();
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
    for &nodes in sizes {
        writeln!(svg, "<text x='{}' y='{}'>{nodes}</text>", x(nodes), PLOT_HEIGHT + 16.0)?;
    }
    writeln!(svg, "{}", line(&linear, "stroke='#888' stroke-dasharray='4'"))?;
    for (points, colour) in curves.iter().zip(COLOURS.iter().cycle()) {
        writeln!(svg, "{}", line(points, &format!("stroke='{colour}' stroke-width='2'")))?;
        for &(nodes, ratio) in points {
            writeln!(svg, "<circle cx='{}' cy='{}' r='3' fill='{colour}'/>", x(nodes), y(ratio))?;
        }
    }
    Ok(())
}
