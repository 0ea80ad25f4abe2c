//! The parts that all charts share: the background, the title, the legend and the colours.

use std::fmt::{self, Write as _};
use std::fs;
use std::path::Path;

use crate::Outcome;
use crate::binary::Binary;

const LINE_HEIGHT: usize = 18;

/// Colours that remain distinct with colour blindness.
const COLOURS: [&str; 4] = ["#0072b2", "#d55e00", "#009e73", "#cc79a7"];

/// Returns the colour of the binary at this position in `kvstore=LIST`.
pub const fn colour(binary: usize) -> &'static str {
    COLOURS[binary % COLOURS.len()]
}

/// Returns an SVG document with `body` below a title, and a legend if there are several binaries.
/// The background is opaque, so that the chart is readable on both light and dark pages.
pub fn document(
    title: &str,
    binaries: &[Binary],
    (width, body_height): (usize, usize),
    body: &str,
) -> Result<String, fmt::Error> {
    let legend = if binaries.len() > 1 { binaries } else { &[] };
    let top = LINE_HEIGHT * (legend.len() + 2);
    let height = top + body_height;

    let mut svg = format!(
        "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {width} {height}' width='{width}' \
         font-family='sans-serif' font-size='12'>\n\
         <rect width='{width}' height='{height}' fill='white'/>\n\
         <text x='16' y='{LINE_HEIGHT}' font-size='14'>{title}</text>\n"
    );
    for (index, binary) in legend.iter().enumerate() {
        let label = binary.label.replace('&', "&amp;").replace('<', "&lt;");
        let y = LINE_HEIGHT * (index + 2);
        writeln!(svg, "<text x='16' y='{y}' fill='{}'>● {label}</text>", colour(index))?;
    }
    writeln!(svg, "<g transform='translate(0 {top})'>\n{body}</g>\n</svg>")?;
    Ok(svg)
}

/// Writes a chart and prints its path.
pub fn save(path: &Path, svg: &str) -> Outcome<()> {
    fs::write(path, svg).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
    println!("\nchart: {}", path.display());
    Ok(())
}
