//! Validates the `order_by`, `sort`, `ignore_case`, `as_time` and `index` of a query.

use kvstore_core::cluster::{INDEX_FIELDS_MAX, IndexDefinition};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_db::router::{Order, Selection};
use kvstore_json::{Field, FieldTest, MembershipTest, Pointer, Test, is_time};
use kvstore_net::proto::v1::QueryRequest;

use super::selection::TERMS_MAX;
use super::validate;

/// Maximum number of entries in `ignore_case` and in `as_time`: one for each test and sort field.
const COLLATED_MAX: usize = TERMS_MAX + INDEX_FIELDS_MAX;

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
    if ["nocase(", "time(", "each("].iter().any(|call| pointer.starts_with(call)) {
        let message = format!(
            "{:?} is an index expression, but sort takes only /POINTER or -/POINTER; to ignore case or to order by time, add the pointer to ignore_case or as_time",
            validate::shown_pointer(text)
        );
        return Err(invalid("sort", message));
    }

    let field = Field::from(validate::pointer(pointer)?);
    Ok(if descending.is_some() { field.reversed() } else { field })
}

/// Validates `ignore_case` and `as_time`, and applies them to `selection`. They may name the
/// pointers of its tests and its ordering, and those in `also_used`.
pub(super) fn collate(
    selection: Selection,
    ignore_case: &[String],
    as_time: &[String],
    also_used: &[&Pointer],
) -> Result<Selection> {
    let ignore_case = used_pointers("ignore_case", ignore_case, &selection, also_used)?;
    let as_time = used_pointers("as_time", as_time, &selection, also_used)?;

    for pointer in &as_time {
        if ignore_case.contains(pointer) {
            let shown = validate::shown_pointer(pointer.as_str());
            let message = format!("both as_time and ignore_case have {shown:?}; remove one");
            return Err(invalid("as_time", message));
        }
        check_time_operands(&selection, pointer)?;
    }
    Ok(selection.collating(ignore_case, as_time))
}

/// Parses the pointers in the request field `name`, and rejects any unused pointer.
fn used_pointers(
    name: &'static str,
    texts: &[String],
    selection: &Selection,
    also_used: &[&Pointer],
) -> Result<Vec<Pointer>> {
    let count_max = COLLATED_MAX + also_used.len();
    if texts.len() > count_max {
        return Err(Error::limit("terms of a query", name, count_max, texts.len(), "entries"));
    }

    let pointers: Vec<_> = texts.iter().map(|it| validate::pointer(it)).collect::<Result<_>>()?;
    if let Some(unused) =
        pointers.iter().find(|it| !compares(selection, it) && !also_used.contains(it))
    {
        let message = format!(
            "{name} has {:?}, but the query neither tests nor orders by that field; remove it or correct the pointer",
            validate::shown_pointer(unused.as_str())
        );
        return Err(invalid(name, message));
    }
    Ok(pointers)
}

/// Checks that the tests of `pointer` compare with times. A test for equality may also have `null`,
/// which commonly stands for a time that is not set.
fn check_time_operands(selection: &Selection, pointer: &Pointer) -> Result<()> {
    let check = |operand: &[u8], allows_null: bool| {
        if is_time(operand) || allows_null && operand.trim_ascii() == b"null" {
            return Ok(());
        }

        let message = format!(
            r#"as_time has {:?}, but the operand {:.64} is not an RFC 3339 time; write a string with a date, a time and an offset, such as "2026-03-01T09:30:00Z""#,
            validate::shown_pointer(pointer.as_str()),
            String::from_utf8_lossy(operand).replace(char::is_control, " ")
        );
        Err(invalid("as_time", message))
    };

    for test in selection.tests.iter().filter(|test| test.pointer() == pointer) {
        if !matches!(test.test(), Test::Exists | Test::Missing) {
            check(test.operand().as_bytes(), matches!(test.test(), Test::Equal | Test::NotEqual))?;
        }
    }

    let memberships = selection.memberships.iter().filter(|test| test.pointer() == pointer);
    memberships.flat_map(MembershipTest::operands).try_for_each(|operand| check(operand, true))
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
