//! Parses the field expressions of `index create` and `--order-by`.
//!
//! ```text
//! expression = ["-"] (field | collation field ")") | elements | collation elements ")"
//! collation  = "nocase(" | "time("
//! elements   = "each(" field ")"
//! ```

use kvstore_json::{Collation, Field, Pointer};

use super::mistakes::spelling_hint;
use super::{leading_field, list, unexpected};

/// The value of one option. Without the alias, clap would expect one expression per argument.
pub(crate) type Expressions = Vec<Field>;

/// Parses one expression. In the API's spelling, its JSON Pointer may contain any character.
pub(crate) fn expression(text: &str) -> Result<Field, String> {
    match Field::parse(text) {
        Ok(field) => Ok(field),
        Err(error) if text.starts_with('/') => Err(error.to_string()),
        Err(_) => match <[Field; 1]>::try_from(expression_list(text)?) {
            Ok([field]) => Ok(field),
            Err(_) => Err("expected one field; use --fields for a list".to_owned()),
        },
    }
}

pub(crate) fn expression_list(text: &str) -> Result<Expressions, String> {
    list(text, leading_expression).map_err(|error| spelling_hint(text).map_or(error, str::to_owned))
}

/// Parses `--order-by`. An argument that starts with `/` is one JSON Pointer even if it contains
/// commas, as in release 0.4.0.
pub(crate) fn ordering(text: &str) -> Result<Expressions, String> {
    if text.is_empty() || text.starts_with('/') {
        return Ok(vec![expression(text)?]);
    }

    let fields = expression_list(text)?;
    if fields.iter().any(Field::is_each) {
        let message = "each() defines no order, because a document has many elements; order by one element, such as tags.0";
        return Err(message.to_owned());
    }
    if fields.iter().any(|field| field.collation() == Collation::Time) {
        let message = "time() works only in `index create`; write --order-by FIELD --as-time FIELD";
        return Err(message.to_owned());
    }
    if fields.iter().any(|field| field.collation() != Collation::Sensitive) {
        let message =
            "nocase() works only in `index create`; write --order-by FIELD --ignore-case FIELD";
        return Err(message.to_owned());
    }
    Ok(fields)
}

/// Returns the expression at the start of `text`, and the remaining text.
fn leading_expression(text: &str) -> Result<(Field, &str), String> {
    let mut text = text.trim_start();
    // `-` and `--x` are names.
    let is_name = text.trim_end() == "-" || text.starts_with("-,") || text.starts_with("--");
    let is_descending = !is_name && skip(&mut text, "-");
    let collation = if skip(&mut text, "nocase(") {
        Collation::Insensitive
    } else if skip(&mut text, "time(") {
        Collation::Time
    } else {
        Collation::Sensitive
    };
    let is_each = skip(&mut text, "each(");

    let calls = usize::from(collation != Collation::Sensitive) + usize::from(is_each);
    if calls > 0 && ["-", "nocase(", "time(", "each("].iter().any(|inner| text.starts_with(inner)) {
        let message = "combine modifiers as -nocase(FIELD), nocase(each(FIELD)), -time(FIELD) or time(each(FIELD))";
        return Err(message.to_owned());
    }
    if is_descending && is_each {
        return Err("each() cannot be descending; remove the \"-\"".to_owned());
    }

    let (pointer, mut rest) = leading_field(text)?;
    for _ in 0..calls {
        if rest.is_empty() {
            return Err("expected \")\" at the end of the field".to_owned());
        }
        rest = rest.strip_prefix(')').ok_or_else(|| unexpected(rest))?.trim_start();
    }

    let pointer = Pointer::parse(&pointer).map_err(|error| error.to_string())?;
    let field = if is_each { Field::each(pointer) } else { pointer.into() };
    let field = field.with_collation(collation);
    Ok((if is_descending { field.reversed() } else { field }, rest))
}

/// Removes `token` and the white space after it. Returns false if `text` starts otherwise.
fn skip(text: &mut &str, token: &str) -> bool {
    let Some(rest) = text.strip_prefix(token) else { return false };
    *text = rest.trim_start();
    true
}
