//! Decodes the values of REST output, which are JSON text in strings or, with `values=json`, the
//! documents themselves.
//!
//! The output does not name its form, and `"10115"` is valid in both. Without `--values`, entries
//! are therefore buffered until the other values have shown the form. Values that suggest different
//! forms stop the import.

use serde::de::IgnoredAny;

use super::entry::{Content, Entry, NativeEntry};
use super::event::{BadLine, Event, Position, Sink};
use super::hints::excerpt;
use super::options::Values;

/// The form is chosen once this many events or bytes are buffered.
pub(super) const BUFFERED_EVENTS_MAX: usize = 10_000;
const BUFFERED_BYTES_MAX: usize = 16 << 20;

enum Buffered {
    Ready(Event),
    Undecoded(Position, Entry),
}

/// Forwards events in input order, and decodes the REST entries among them.
#[derive(Default)]
pub(super) struct Decoder {
    /// The form that `--values` names.
    explicit: Option<Values>,
    /// The form that the values so far suggest.
    detected: Option<Values>,
    /// The form in which entries are decoded. It never changes once it is set.
    chosen: Option<Values>,
    buffer: Vec<Buffered>,
    buffered_bytes: usize,
}

impl Decoder {
    pub(super) fn new(explicit: Option<Values>) -> Self {
        Self { explicit, chosen: explicit, ..Self::default() }
    }

    pub(super) fn entry(
        &mut self,
        position: Position,
        native: NativeEntry,
        sink: &mut Sink<'_>,
    ) -> Result<(), BadLine> {
        let NativeEntry { entry, has_rest_value } = native;
        if !has_rest_value {
            return self.event(Event::record(position, Ok(entry)), sink);
        }

        if self.explicit.is_none()
            && let Some(form) = suggested_form(&entry)
        {
            if self.chosen.or(self.detected).is_some_and(|earlier| earlier != form) {
                self.buffer.clear();
                return Err(position.bad(&format!(
                    "the value of {:?} is not in the same form as the earlier values; import the input again with --values json if it was exported with values=json, and otherwise with --values text",
                    excerpt(&entry.key)
                )));
            }
            self.detected = Some(form);
        }

        match self.chosen {
            Some(form) => sink(Event::record(position, decode(entry, form))),
            None => self.push(Buffered::Undecoded(position, entry), sink),
        }
    }

    pub(super) fn event(&mut self, event: Event, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        if self.buffer.is_empty() { sink(event) } else { self.push(Buffered::Ready(event), sink) }
    }

    /// Forwards the remaining events, and warns if no value has shown the form.
    pub(super) fn finish(mut self, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        self.flush(sink)?;
        if self.chosen.is_some() && self.explicit.or(self.detected).is_none() {
            let warning = "values such as \"5\" were read as JSON text, which gives the number 5; if the export was made with values=json, import it again with --values json; --values text turns this warning off";
            sink(Event::Warning(warning.to_owned()))?;
        }
        Ok(())
    }

    fn push(&mut self, buffered: Buffered, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        self.buffered_bytes += match &buffered {
            Buffered::Undecoded(_, entry) | Buffered::Ready(Event::Entry(_, entry)) => {
                entry.bytes()
            }
            Buffered::Ready(Event::Invalid(bad)) => bad.message.len(),
            Buffered::Ready(_) => 0,
        };
        self.buffer.push(buffered);

        if self.buffer.len() >= BUFFERED_EVENTS_MAX || self.buffered_bytes >= BUFFERED_BYTES_MAX {
            self.flush(sink)?;
        }
        Ok(())
    }

    fn flush(&mut self, sink: &mut Sink<'_>) -> Result<(), BadLine> {
        for buffered in std::mem::take(&mut self.buffer) {
            let form = *self.chosen.get_or_insert(self.detected.unwrap_or(Values::Text));
            sink(match buffered {
                Buffered::Ready(event) => event,
                Buffered::Undecoded(position, entry) => {
                    Event::record(position, decode(entry, form))
                }
            })?;
        }
        Ok(())
    }
}

/// Returns `None` for a value that is plausible in both forms, such as `"5"` or `"true"`.
fn suggested_form(entry: &Entry) -> Option<Values> {
    let Content::Json(value) = &entry.content else { return None };
    match unquote(value) {
        Ok(text) => text.trim_start().starts_with(['{', '[', '"']).then_some(Values::Text),
        // Some programs write `null` for a field that is not set.
        Err(_) => (value != "null").then_some(Values::Json),
    }
}

fn decode(mut entry: Entry, form: Values) -> Result<Entry, String> {
    if form == Values::Text
        && let Content::Json(value) = &mut entry.content
    {
        if *value == "null" {
            return Err(
                "there is no value; add --values json to store the document null".to_owned()
            );
        }
        if value.starts_with('"') {
            *value = unquote(value).map_err(|error| {
                format!("the value of {:?} is not JSON text ({error}); use --values json to store the string itself", excerpt(&entry.key))
            })?;
        }
    }
    Ok(entry)
}

/// Returns the JSON text that the JSON string `value` contains.
fn unquote(value: &str) -> serde_json::Result<String> {
    let text: String = serde_json::from_str(value)?;
    serde_json::from_str::<IgnoredAny>(&text)?;
    Ok(text)
}
