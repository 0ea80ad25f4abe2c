//! The fuzz target for the import formats. `fuzz/` runs it, and a test replays its seed corpus.

use std::io::Cursor;

use clap::ValueEnum as _;
use serde::de::IgnoredAny;

use super::entry::Content;
use super::event::Event;
use super::options::{CsvOptions, Format, InputOptions};
use super::source::Source;
use super::template::KeyTemplate;

/// The first byte selects the format and whether CSV has a header, and the rest is the input. No
/// input may cause a panic, or produce an empty key or an invalid document.
pub fn import(data: &[u8]) {
    let Some((selector, data)) = data.split_first() else { return };
    let from = Format::value_variants().get(usize::from(selector % 16)).copied();
    let key = matches!(from, Some(Format::Json | Format::Csv | Format::Dynamodb))
        .then(|| KeyTemplate::field("id"));
    let _ = KeyTemplate::parse(&String::from_utf8_lossy(data));
    let columns =
        if selector & 0x40 == 0 { Vec::new() } else { vec!["id".to_owned(), "v".to_owned()] };
    let csv = CsvOptions { booleans: true, columns, ..CsvOptions::default() };
    let mut source = Source::new(InputOptions { key, from, csv, ..InputOptions::default() });
    let mut input = Cursor::new(data);
    if source.inspect(&mut input).is_err() {
        return;
    }
    let _ = source.read(&mut input, &mut |event| {
        if let Event::Entry(_, entry) = event {
            assert!(!entry.key.is_empty() && entry.ttl != Some(0), "{entry:?}");
            if let Content::Json(text) = &entry.content {
                assert!(serde_json::from_str::<IgnoredAny>(text).is_ok(), "{text}");
            }
        }
        Ok(())
    });
}

#[cfg(test)]
mod tests {
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};

    #[test]
    fn seeds_and_their_mutations_are_read_safely() {
        run_seeds(&[("import", super::import)]);
        run_mutations(&[("import", super::import)]);
    }
}
