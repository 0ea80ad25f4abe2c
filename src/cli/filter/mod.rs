//! Parses the field tests of `--where` and the field lists of `--fields`.
//!
//! ```text
//! test    = field operator operand | ["!"] "exists(" field ")" | member
//! member  = field "contains" operand | field ("contains-any" | "in") list
//! list    = JSON array | operand {"," operand}
//! fields  = field {"," field}
//! field   = "." | ["."] name {"." name} | JSON Pointer
//! name    = word | JSON string
//! operand = JSON text | number such as .5 | word
//! ```
//!
//! Words are narrow on purpose. The syntax of other query languages, such as `a=1 and b=2` or
//! `tags[*]`, must be an error instead of a test that matches nothing.

mod expression;
#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzzing;
mod membership;
mod mismatch;
mod mistakes;
#[cfg(test)]
mod tests;

use kvstore_net::proto::v1::field_test::Test;
use kvstore_net::proto::v1::{FieldTest, MembershipTest};
use serde::de::IgnoredAny;

pub(super) use self::expression::{Expressions, expression, expression_list, ordering};
use self::membership::membership_test;
pub(super) use self::mismatch::warn_of_other_types;
use self::mistakes::test_hint;
pub(super) use self::mistakes::{check_index, check_ordering};

/// `--where` of a watch, which cannot test membership.
#[derive(clap::Args)]
pub(super) struct FilterArgs {
    /// Select documents that pass this test, such as 'age>=18', 'address.city=Paris' or
    /// 'exists(email)'; may be repeated, and all tests must hold
    #[arg(long = "where", value_name = "TEST", value_parser = field_test)]
    pub(super) tests: Vec<FieldTest>,
}

/// `--fields`.
#[derive(clap::Args)]
pub(super) struct ProjectionArgs {
    /// Return only these parts of each document, such as name,address.city
    #[arg(long, value_name = "FIELD,...", value_parser = field_list, conflicts_with = "keys_only")]
    fields: Vec<Pointers>,
}

impl ProjectionArgs {
    pub(super) fn pointers(&self) -> Vec<String> {
        self.fields.concat()
    }
}

/// The value of one `--fields`. Without the alias, clap would expect one pointer per argument.
pub(super) type Pointers = Vec<String>;

/// The characters that end a field, apart from white space.
const FIELD_ENDS: [char; 6] = ['=', '!', '<', '>', ',', ')'];

/// Any test of `--where`.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum DocumentTest {
    Field(FieldTest),
    Membership(MembershipTest),
}

/// Parses a field test or a membership test.
///
/// Field tests take precedence, because their JSON Pointers may contain spaces: `/a in b=1` compares
/// the member `a in b`.
pub(super) fn document_test(text: &str) -> Result<DocumentTest, String> {
    match comparison_test(text) {
        Ok(test) => Ok(DocumentTest::Field(test)),
        Err(error) => match membership_test(text) {
            Some(test) => test.map(DocumentTest::Membership),
            None => Err(test_hint(text).map_or(error, str::to_owned)),
        },
    }
}

/// Parses a test for a command that cannot test membership.
pub(super) fn field_test(text: &str) -> Result<FieldTest, String> {
    match document_test(text)? {
        DocumentTest::Field(test) => Ok(test),
        DocumentTest::Membership(_) => {
            let message = "`contains`, `contains-any` and `in` work only in range, scan, ls, count and aggregate";
            Err(message.to_owned())
        }
    }
}

/// Parses a test such as `age>=18` or `exists(email)`.
fn comparison_test(text: &str) -> Result<FieldTest, String> {
    let text = text.trim();
    for (opening, exists) in [("exists(", true), ("!exists(", false)] {
        if let Some(inner) = text.strip_prefix(opening) {
            let (pointer, ")") = leading_field(inner)? else {
                return Err(
                    "expected exists(FIELD) with one field, and nothing after it".to_owned()
                );
            };
            return Ok(FieldTest { pointer, test: Some(Test::Exists(exists)) });
        }
    }

    let (pointer, rest) = leading_field(text)?;
    let value = rest.trim_start_matches(['=', '!', '<', '>']);
    let comparison = match &rest[..rest.len() - value.len()] {
        "=" | "==" => Test::Equal,
        "!=" => Test::NotEqual,
        "<" => Test::Less,
        "<=" => Test::LessOrEqual,
        ">" => Test::Greater,
        ">=" => Test::GreaterOrEqual,
        _ => {
            let message = "expected =, !=, <, <=, >, >=, contains, contains-any or in after the field, or exists(FIELD); quote the test for the shell, as in 'age>=18'";
            return Err(message.to_owned());
        }
    };
    Ok(FieldTest { pointer, test: Some(comparison(operand(value.trim())?)) })
}

/// Converts an argument that is exactly one field to a JSON Pointer.
pub(super) fn field(text: &str) -> Result<String, String> {
    if text.is_empty() || text.starts_with('/') {
        return json_pointer(text);
    }
    match leading_field(text)? {
        (pointer, "") => Ok(pointer),
        (_, rest) => Err(unexpected(rest)),
    }
}

pub(super) fn field_list(text: &str) -> Result<Pointers, String> {
    list(text, leading_field)
}

/// Parses comma-separated items. `leading` returns the first item and the remaining text.
fn list<T>(
    mut text: &str,
    leading: impl Fn(&str) -> Result<(T, &str), String>,
) -> Result<Vec<T>, String> {
    let mut items = Vec::new();
    loop {
        let (item, rest) = leading(text)?;
        items.push(item);
        if rest.is_empty() {
            return Ok(items);
        }
        text = rest.strip_prefix(',').ok_or_else(|| unexpected(rest))?;
    }
}

/// Returns the field at the start of `text` as a JSON Pointer, and the remaining text.
fn leading_field(text: &str) -> Result<(String, &str), String> {
    let text = text.trim_start();
    if text.starts_with('/') {
        let (pointer, rest) = text.split_at(text.find(FIELD_ENDS).unwrap_or(text.len()));
        return Ok((json_pointer(pointer.trim_end())?, rest));
    }
    let is_end = |rest: &str| {
        rest.chars().next().is_none_or(|next| next.is_whitespace() || FIELD_ENDS.contains(&next))
    };
    let mut pointer = String::new();
    let mut rest = match text.strip_prefix('.') {
        Some(rest) if is_end(rest) => return Ok((pointer, rest.trim_start())),
        rest => rest.unwrap_or(text),
    };
    loop {
        let (name, after) = leading_name(rest)?;
        pointer.push('/');
        pointer.push_str(&name.replace('~', "~0").replace('/', "~1"));
        if is_end(after) {
            return Ok((pointer, after.trim_start()));
        }
        rest = after.strip_prefix('.').ok_or_else(|| unexpected(after))?;
    }
}

fn leading_name(text: &str) -> Result<(String, &str), String> {
    if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        let Some(Ok(name)) = strings.next() else {
            return Err(format!("the quoted name in {text:?} is not a valid JSON string"));
        };
        return Ok((name, &text[strings.byte_offset()..]));
    }
    let rest =
        text.trim_start_matches(|next: char| is_word_character(next) || "_-@$".contains(next));
    match &text[..text.len() - rest.len()] {
        // `$` is the root in JSONPath.
        "" | "$" => Err(unexpected(text)),
        name => Ok((name.to_owned(), rest)),
    }
}

fn json_pointer(text: &str) -> Result<String, String> {
    if text.split('~').skip(1).all(|escape| escape.starts_with(['0', '1'])) {
        return Ok(text.to_owned());
    }
    Err(format!("the JSON Pointer {text:?} has an invalid escape; write ~ as ~0 and / as ~1"))
}

/// Returns the operand as JSON text. A word that is not JSON is a string.
fn operand(text: &str) -> Result<String, String> {
    if serde_json::from_str::<IgnoredAny>(text).is_ok() {
        return Ok(text.to_owned());
    }

    // `007` and `+49` stay strings, because postal codes and phone numbers look like that.
    let has_bare_point =
        text.trim_start_matches(['+', '-']).starts_with('.') || text.ends_with('.');
    if has_bare_point && let Some(number) = lenient_number(text) {
        return Ok(number);
    }

    if !text.is_empty()
        && text.chars().all(|next| is_word_character(next) || "_-@.:/+".contains(next))
    {
        return Ok(format!("\"{text}\""));
    }
    Err(format!(
        "the value {text:?} is neither JSON nor a single word; put a string in double quotes, and repeat the option for several tests"
    ))
}

/// Converts a number such as `.5`, `5.`, `+5`, `05` or `5_000` to JSON, without rounding.
fn lenient_number(text: &str) -> Option<String> {
    let text = text.replace('_', "");
    text.parse::<f64>().ok()?;

    let sign = if text.starts_with('-') { "-" } else { "" };
    let digits = text.trim_start_matches(['+', '-', '0']);
    let (mantissa, exponent) = digits.split_at(digits.find(['e', 'E']).unwrap_or(digits.len()));
    let zero = if mantissa.is_empty() || mantissa.starts_with('.') { "0" } else { "" };
    let number = format!("{sign}{zero}{}{exponent}", mantissa.trim_end_matches('.'));

    // Rust also parses `inf` and `NaN`.
    serde_json::from_str::<IgnoredAny>(&number).is_ok().then_some(number)
}

/// Returns true for the characters of words in any script, including combining marks and signs such
/// as the Tibetan syllable separator.
fn is_word_character(character: char) -> bool {
    match character {
        // The Catalan middle dot, and the joiners of Persian and Indic scripts.
        '·' | '\u{200c}' | '\u{200d}' => true,
        // These blocks have quotation marks, operators and separators, such as `“`, `≥` and `，`.
        '\0'..='\u{ff}'
        | '\u{2000}'..='\u{2bff}'
        | '\u{3000}'..='\u{3020}'
        | '\u{fe30}'..='\u{ff64}' => character.is_alphanumeric(),
        _ => !character.is_whitespace(),
    }
}

fn unexpected(rest: &str) -> String {
    let problem = if rest.is_empty() {
        "a field name is missing".to_owned()
    } else {
        format!("unexpected {rest:?}")
    };
    format!("{problem}; write a field as address.city, tags.0, \"first name\" or /address/city")
}
