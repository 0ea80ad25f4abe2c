//! Reads JSON records, whose keys are built from their own fields.

use std::io::Read;

use super::entry::{Content, Entry};
use super::event::{BadLine, Event, Sink};
use super::fields::Fields;
use super::foreign::{dynamodb, mongo};
use super::hints;
use super::objects::{Object, Objects};
use super::options::{Format, InputOptions};
use super::template::KeyTemplate;

pub(super) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    // Only mongoexport can be read without --key.
    let template = options.key.clone().unwrap_or_else(|| KeyTemplate::field("_id"));
    let mut emit = |record: Object| {
        sink(Event::record(record.position(), entry(record.text.get(), &template, options)))
    };

    if options.from == Some(Format::Dynamodb) {
        let warning = dynamodb::read(objects, emit)?;
        return warning.map_or(Ok(()), sink);
    }

    let Some(array) = &options.records else { return objects.each(emit) };
    while objects.peek_token()?.is_some() {
        let start = objects.position();
        if !read_array(objects, array, &mut emit)? {
            return Err(start.bad(&format!("the object has no field {array:?} (--records)")));
        }
    }
    Ok(())
}

/// Consumes an object, and emits the elements of the array at the dotted `path`. Returns false if
/// the object has no such field.
fn read_array(
    objects: &mut Objects<impl Read>,
    path: &str,
    emit: &mut dyn FnMut(Object) -> Result<(), BadLine>,
) -> Result<bool, BadLine> {
    let mut found = false;
    objects.members(|objects, name| {
        if name == path {
            found = true;
            return objects.elements(&mut *emit);
        }

        let inner = path.strip_prefix(name.as_str()).and_then(|rest| rest.strip_prefix('.'));
        if let Some(inner) = inner
            && objects.peek_token()? == Some(b'{')
        {
            found |= read_array(objects, inner, &mut *emit)?;
            return Ok(());
        }
        objects.value().map(drop)
    })?;
    Ok(found)
}

fn entry(record: &str, template: &KeyTemplate, options: &InputOptions) -> Result<Entry, String> {
    let record = match options.from {
        Some(Format::Mongoexport) => mongo::plain(record, 0)?,
        Some(Format::Dynamodb) => dynamodb::plain(record, 0)?,
        _ => record.to_owned(),
    };
    let fields = Fields::parse(&record)?;

    let may_be_wrapper = options.from == Some(Format::Json) && options.records.is_none();
    let key = template.render(|name| fields.key_part(name)).map_err(|mut message| {
        if may_be_wrapper && let Some(hint) = hints::wrapped_records(&fields) {
            message.push_str(&hint);
        }
        message
    })?;
    let value = match &options.value {
        Some(name) => fields.text(name)?.to_owned(),
        None => record,
    };
    Ok(Entry { key, content: Content::Json(value), ttl: None })
}
