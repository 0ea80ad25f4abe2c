//! Reads JSON records, whose keys are built from their own fields.

use std::io::Read;

use super::entry::{Content, Entry};
use super::event::{BadLine, Event, Sink};
use super::fields::Fields;
use super::foreign::mongo;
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
    let Some(array) = &options.records else { return objects.each(emit) };
    while objects.peek_token()?.is_some() {
        let (start, mut found) = (objects.position(), false);
        objects.members(|objects, name| {
            if name != *array {
                return objects.value().map(drop);
            }
            found = true;
            objects.elements(&mut emit)
        })?;
        if !found {
            return Err(start.bad(&format!("the object has no field {array:?} (--records)")));
        }
    }
    Ok(())
}

fn entry(record: &str, template: &KeyTemplate, options: &InputOptions) -> Result<Entry, String> {
    let is_mongo = options.from == Some(Format::Mongoexport);
    let record = if is_mongo { mongo::plain(record, 0)? } else { record.to_owned() };
    let fields = Fields::parse(&record)?;
    let key =
        template.render(|name| fields.key_part(name)).map_err(
            |message| match hints::record_array(&fields)
                .filter(|_| !is_mongo && options.records.is_none())
            {
                Some(name) => {
                    format!("{message}; if the records are in {name:?}, add --records {name:?}")
                }
                None => message,
            },
        )?;
    let value = match &options.value {
        Some(name) => fields.text(name)?.to_owned(),
        None => record,
    };
    Ok(Entry { key, content: Content::Json(value), ttl: None })
}
