//! Validates the `order_by`, `sort`, `ignore_case` and `index` of a query.

use kvstore_json::{Field, FieldTest, MembershipTest, Pointer};

use super::selection::TERMS_MAX;
use super::validate;
use crate::cluster::{INDEX_FIELDS_MAX, IndexDefinition};
use crate::error::{Error, Reason, Result};
use crate::proto::v1::QueryRequest;
use crate::router::{Order, Selection};

/// Maximum number of entries in `ignore_case`: one for each test and each sort field.
const IGNORE_CASE_MAX: usize = TERMS_MAX + INDEX_FIELDS_MAX;

/// True if `request` has a field that release 0.4.0 lacks.
pub(super) const fn are_used(request: &QueryRequest) -> bool {
    !request.sort.is_empty() || !request.ignore_case.is_empty() || !request.index.is_empty()
}

/// Returns the normalized ordering, if any, and true if the query reads it backwards.
pub(super) fn order(request: &QueryRequest) -> Result<(Option<Order>, bool)> {
    let fields = match (&request.order_by, &request.sort[..]) {
        (None, []) => return Ok((None, request.reverse)),
        (None, sort) => sort_fields(sort)?,
        (Some(text), []) => vec![order_by(text)?.into()],
        (Some(_), _) => {
            let message = "order_by and sort are mutually exclusive; put all fields into sort";
            return Err(invalid("sort", message.to_owned()));
        }
    };

    let (order, is_opposite) = Order::normalized(fields);
    Ok((Some(order), request.reverse != is_opposite))
}

fn order_by(text: &str) -> Result<Pointer> {
    if !text.starts_with('-') {
        return validate::pointer(text);
    }

    let shown = validate::shown_pointer(text);
    let message = format!(
        "{shown:?} is not a valid JSON Pointer: order_by takes no direction; for descending order, set reverse or use sort"
    );
    Err(Error::new(Reason::InvalidPointer, message).with("pointer", shown))
}

fn sort_fields(sort: &[String]) -> Result<Vec<Field>> {
    if sort.len() > INDEX_FIELDS_MAX {
        let message = format!("sort has {} fields; the limit is {INDEX_FIELDS_MAX}", sort.len());
        return Err(invalid("sort", message));
    }

    let mut fields: Vec<Field> = Vec::with_capacity(sort.len());
    for text in sort {
        let field = sort_field(text)?;
        if fields.iter().any(|other| other.pointer() == field.pointer()) {
            let shown = validate::shown_pointer(field.pointer().as_str());
            return Err(invalid("sort", format!("sort has the field {shown:?} twice; remove one")));
        }
        fields.push(field);
    }
    Ok(fields)
}

fn sort_field(text: &str) -> Result<Field> {
    let descending = text.strip_prefix('-');
    let pointer = descending.unwrap_or(text);
    if pointer.starts_with("nocase(") || pointer.starts_with("each(") {
        let message = format!(
            "{:?} is an index expression, but sort takes only /POINTER or -/POINTER; to ignore case, add the pointer to ignore_case",
            validate::shown_pointer(text)
        );
        return Err(invalid("sort", message));
    }

    let field = Field::from(validate::pointer(pointer)?);
    Ok(if descending.is_some() { field.reversed() } else { field })
}

/// Validates `ignore_case`, and applies it to `selection`.
pub(super) fn ignore_case(selection: Selection, texts: &[String]) -> Result<Selection> {
    let count = texts.len();
    if count > IGNORE_CASE_MAX {
        let what = "ignore_case";
        return Err(Error::limit("terms of a query", what, IGNORE_CASE_MAX, count, "entries"));
    }

    let pointers: Vec<_> = texts.iter().map(|it| validate::pointer(it)).collect::<Result<_>>()?;
    if let Some(unused) = pointers.iter().find(|pointer| !compares(&selection, pointer)) {
        let message = format!(
            "ignore_case has {:?}, but the query neither tests nor orders by that field; remove it or correct the pointer",
            validate::shown_pointer(unused.as_str())
        );
        return Err(invalid("ignore_case", message));
    }
    Ok(selection.ignoring_case(pointers))
}

fn compares(selection: &Selection, pointer: &Pointer) -> bool {
    let tests = selection.tests.iter().map(FieldTest::pointer);
    let memberships = selection.memberships.iter().map(MembershipTest::pointer);
    let sorted = selection.sort_fields().iter().map(Field::pointer);
    tests.chain(memberships).chain(sorted).any(|used| used == pointer)
}

/// Validates the form of an index's name. Only the shards check that the index exists, with an
/// error that does not reveal the indexes of other keys.
pub(super) fn index(name: &str) -> Result<Option<String>> {
    if name.is_empty() {
        return Ok(None);
    }

    // The prefix and the field are always valid, so an error is about the name.
    IndexDefinition::new(name, "", &["/".to_owned()], None).map_err(|why| invalid("index", why))?;
    Ok(Some(name.to_owned()))
}

fn invalid(field: &'static str, message: String) -> Error {
    Error::new(Reason::InvalidRequest, message).with("field", field)
}
