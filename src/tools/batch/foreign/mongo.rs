//! Converts MongoDB Extended JSON v2, in relaxed or canonical mode, to plain JSON.
//!
//! Object ids, dates and UUIDs become strings, and typed numbers become numbers with the same
//! digits. Types without a JSON equivalent, such as binary data and NaN, keep their wrapper. Dates
//! are written in UTC with three fractional digits, so that their strings sort by time.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use serde_json::value::RawValue;

use super::{DEPTH_MAX, base64_field};
use crate::batch::fields::{Fields, is_number, quoted};

/// Converts `text`, which is valid JSON inside `depth` arrays and objects.
pub(in crate::batch) fn plain(text: &str, depth: usize) -> Result<String, String> {
    if !text.starts_with(['[', '{']) {
        return Ok(text.to_owned());
    }
    if depth == DEPTH_MAX {
        return Err(format!("the document nests deeper than {DEPTH_MAX} arrays and objects"));
    }
    let mut parts = Vec::new();
    if text.starts_with('[') {
        let elements: Vec<&RawValue> =
            serde_json::from_str(text).map_err(|error| error.to_string())?;
        for element in elements {
            parts.push(plain(element.get(), depth + 1)?);
        }
        return Ok(format!("[{}]", parts.join(",")));
    }
    let fields = Fields::parse(text)?;
    if let Some(scalar) = unwrapped(&fields) {
        return Ok(scalar);
    }
    for (name, value) in &fields.0 {
        parts.push(format!("{}:{}", quoted(name), plain(value, depth + 1)?));
    }
    Ok(format!("{{{}}}", parts.join(",")))
}

/// Returns the JSON equivalent of a type wrapper such as `{"$numberLong": "5"}`.
fn unwrapped(fields: &Fields<'_>) -> Option<String> {
    let [(name, value)] = fields.0.as_slice() else { return None };
    let string = |path: &str| fields.required::<String>(path).ok();
    if name == "$date"
        && let Some(time) = utc_time(fields)
    {
        return Some(format!("\"{time:.3}Z\""));
    }

    match name.as_str() {
        "$oid" | "$date" | "$uuid" if value.starts_with('"') => Some((*value).to_owned()),
        "$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal" => {
            string(name).filter(|digits| is_number(digits))
        }
        "$binary" if matches!(string("$binary.subType")?.as_str(), "04" | "4") => {
            let bytes = base64_field(fields, "$binary.base64").ok()?;
            Some(quoted(&uuid::Uuid::from_slice(&bytes).ok()?.to_string()))
        }
        _ => None,
    }
}

/// Returns the time in a `$date` wrapper. The result is not a `jiff::Timestamp`, because that type
/// ends before 9999-12-31, which is a common value for "never".
fn utc_time(wrapper: &Fields<'_>) -> Option<DateTime> {
    if let Ok(text) = wrapper.required::<String>("$date") {
        let pieces = Pieces::parse(&text).ok()?;
        let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
        return pieces.date().to_datetime(pieces.time()?).checked_sub(offset).ok();
    }

    let millis = wrapper.get("$date.$numberLong").or_else(|| wrapper.get("$date"))?;
    let millis = SignedDuration::from_millis(millis.trim_matches('"').parse().ok()?);
    jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0).checked_add(millis).ok()
}
