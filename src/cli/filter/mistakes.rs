//! Recognizes fields that are written for another database, such as `total desc` or `tags[]`.
//!
//! Most of them are syntax errors, which get a hint. Others are valid, because `total.desc` and
//! `/tags/*` may name real members. They get a warning unless a sample of the documents has them.

use kvstore_json::{Collation, Field, Pointer, is_time, select};
use kvstore_net::Client;
use kvstore_net::proto::v1::item::Content;
use kvstore_net::proto::v1::{Consistency, RangeRequest};
use kvstore_tools::output::{print_message, quoted};

/// The number of documents with which fields are compared.
const SAMPLE_DOCUMENTS: u32 = 20;

const CASE_FUNCTIONS: [&str; 4] = ["lower(", "upper(", "lowercase(", "casefold("];
const WILDCARDS: [&str; 4] = ["[]", "[*]", ".*", "/*"];

const DIRECTION_HINT: &str = "write FIELD for ascending order, and -FIELD for descending order";
const CASE_HINT: &str =
    "to ignore case, query the plain FIELD with --ignore-case FIELD, and index nocase(FIELD)";
const TIME_HINT: &str =
    "to compare times, query the plain FIELD with --as-time FIELD, and index time(FIELD)";
const ELEMENTS_HINT: &str =
    "to find array elements, query with --where 'FIELD contains VALUE', and index each(FIELD)";

/// Returns our syntax for the foreign syntax in a list of fields, if it has any.
pub(super) fn spelling_hint(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    if contains_any(&text, &CASE_FUNCTIONS) || text.ends_with(" nocase") {
        Some(CASE_HINT)
    } else if contains_any(&text, &WILDCARDS) {
        Some(ELEMENTS_HINT)
    } else {
        text.split(',').any(has_direction).then_some(DIRECTION_HINT)
    }
}

/// Returns a hint for a malformed test whose field is an expression.
pub(super) fn test_hint(text: &str) -> Option<&'static str> {
    let field = text.trim_start().split([' ', '"', '=', '<', '>']).next()?.to_ascii_lowercase();
    if contains_any(&field, &CASE_FUNCTIONS) || field.contains("nocase(") {
        Some(CASE_HINT)
    } else if field.contains("time(") {
        Some(TIME_HINT)
    } else {
        (contains_any(&field, &WILDCARDS) || field.contains("each(")).then_some(ELEMENTS_HINT)
    }
}

fn contains_any(text: &str, patterns: &[&str]) -> bool {
    patterns.iter().any(|pattern| text.contains(pattern))
}

fn has_direction(field: &str) -> bool {
    let field = field.trim().trim_start_matches('/');
    let suffix = field.rsplit_once([' ', ':', '.', '/', '=']);
    suffix.is_some_and(|(_, word)| is_direction(word))
        || ["+", "asc(", "desc("].iter().any(|start| field.starts_with(start))
        || [":1", ":-1"].iter().any(|end| field.ends_with(end))
}

fn is_direction(word: &str) -> bool {
    ["asc", "desc", "ascending", "descending"].iter().any(|it| word.eq_ignore_ascii_case(it))
}

/// Returns a hint if the valid field at `position` in its list is probably not what was meant.
fn pointer_hint(position: usize, field: &Field) -> Option<&'static str> {
    let path = field.pointer().as_str().strip_prefix('/')?;
    if path.starts_with("--") {
        Some("the option before it needs a field")
    } else if path.starts_with('-') || (position > 0 && is_direction(path)) {
        Some(DIRECTION_HINT)
    } else {
        spelling_hint(path).or_else(|| test_hint(path))
    }
}

/// As [`pointer_hint`], for `--order-by`, in which a comma does not end a leading JSON Pointer.
fn ordering_hint(position: usize, field: &Field) -> Option<&'static str> {
    let has_comma = field.pointer().as_str().contains(',');
    pointer_hint(position, field).or(has_comma.then_some("repeat the option for several pointers"))
}

/// Warns of misspelled fields in an ordering of `range`. Ordinary fields cost no request.
pub(crate) async fn check_ordering(client: &Client, range: RangeRequest, fields: &[Field]) {
    if fields.iter().enumerate().any(|(position, field)| ordering_hint(position, field).is_some()) {
        Sample::read(client, range).await.misspellings(fields, ordering_hint).for_each(warn);
    }
}

/// Warns of the fields of a new index that are misspelled, or do not fit the documents.
pub(crate) async fn check_index(client: &Client, prefix: &str, fields: &[Field]) {
    let prefix = (!prefix.is_empty()).then(|| prefix.to_owned());
    let sample = Sample::read(client, RangeRequest { prefix, ..RangeRequest::default() }).await;

    sample.misspellings(fields, pointer_hint).for_each(warn);
    fields.iter().filter_map(|field| sample.mismatch(field)).for_each(warn);
}

fn warn(message: String) {
    print_message(&format!("warning: {message}"));
}

/// The first documents of a key range.
struct Sample(Vec<String>);

impl Sample {
    /// An error gives an empty sample, because a warning must not make the command fail.
    async fn read(client: &Client, range: RangeRequest) -> Self {
        let request = RangeRequest {
            filter: Vec::new(),
            limit: Some(SAMPLE_DOCUMENTS),
            consistency: Consistency::Stale.into(),
            ..range
        };
        let page = client.range(request).await.unwrap_or_default();

        let documents = page.items.into_iter().filter_map(|item| match item.content? {
            Content::Value(text) => Some(text),
            Content::Raw(_) => None,
        });
        Self(documents.collect())
    }

    /// True if a document has a part at `pointer` whose text begins with `start`.
    fn has(&self, pointer: &str, start: &str) -> bool {
        Pointer::parse(pointer).is_ok_and(|pointer| {
            let mut parts = self.0.iter().filter_map(|text| select(text.as_bytes(), &pointer));
            parts.any(|part| part.starts_with(start.as_bytes()))
        })
    }

    /// True if documents have values other than `null` at `pointer`, but none of them is a time.
    fn lacks_times(&self, pointer: &Pointer) -> bool {
        let parts = self.0.iter().filter_map(|text| select(text.as_bytes(), pointer));
        let mut values = parts.filter(|part| *part != b"null").peekable();
        values.peek().is_some() && !values.any(is_time)
    }

    fn misspellings(
        &self,
        fields: &[Field],
        hint: fn(usize, &Field) -> Option<&'static str>,
    ) -> impl Iterator<Item = String> {
        fields.iter().enumerate().filter_map(move |(position, field)| {
            let pointer = field.pointer().as_str();
            let hint = hint(position, field).filter(|_| !self.has(pointer, ""))?;
            Some(format!("{} is taken literally as a JSON Pointer; {hint}", quoted(pointer)))
        })
    }

    /// Describes why the shape of the documents does not fit an indexed field.
    fn mismatch(&self, field: &Field) -> Option<String> {
        let pointer = field.pointer().as_str();
        let shown = quoted(pointer);
        if self.has(pointer, "[") {
            return (!field.is_each()).then(|| {
                format!("each array at {shown} is indexed as one value; {ELEMENTS_HINT}")
            });
        }
        if field.collation() == Collation::Time && self.lacks_times(field.pointer()) {
            return Some(format!(
                "time() expects strings such as \"2026-03-01T09:30:00Z\", but {shown} holds other values"
            ));
        }
        if self.has(pointer, "") {
            return (field.is_each() && !self.has(pointer, "null"))
                .then(|| format!("each() indexes only arrays, but {shown} holds other values"));
        }

        // The advice for `--order-by=-id` is an ascending index, so the direction does not matter.
        let member = pointer.replacen('/', "/-", 1);
        if self.has(&member, "") {
            return Some(format!(
                "the documents have {} instead of {shown}; write that JSON Pointer, because a leading \"-\" means descending order",
                quoted(&member)
            ));
        }

        let mut steps = pointer.match_indices('/').map(|(at, _)| pointer.split_at(at));
        let (array, _) = steps.find(|(parent, rest)| self.has(&format!("{parent}/0{rest}"), ""))?;
        Some(format!(
            "{shown} selects nothing inside the array at {}; to index a member of each element, store those values in an array of their own",
            quoted(array)
        ))
    }
}
