//! Reads the JSON of `firestore-export` (node-firestore-import-export), in which the root and each
//! document keep their collections in the member `__collections__`.

use std::io::Read;

use super::{DEPTH_MAX, ExportedKey, emit_at};
use crate::batch::entry::Content;
use crate::batch::event::{BadLine, Sink};
use crate::batch::fields::quoted;
use crate::batch::objects::Objects;
use crate::batch::options::InputOptions;

pub(in crate::batch) const COLLECTIONS: &str = "__collections__";

/// The most bytes of one document's own members, which is the largest value that a node can accept.
const DOCUMENT_BYTES_MAX: usize = 64 << 20;

pub(in crate::batch) fn read(
    objects: &mut Objects<impl Read>,
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    while objects.peek_token()?.is_some() {
        objects.members(|objects, name| {
            if name != COLLECTIONS {
                let message = format!(
                    "expected {COLLECTIONS:?}, found {name:?}; if the file maps collections to their documents, use --from map --depth 2"
                );
                return Err(objects.position().bad(&message));
            }
            read_collections(objects, &[], options, sink)
        })?;
    }
    Ok(())
}

/// Reads the collections of the document at `parent`, whose subcollections are streamed.
fn read_collections<R: Read>(
    objects: &mut Objects<R>,
    parent: &[String],
    options: &InputOptions,
    sink: &mut Sink<'_>,
) -> Result<(), BadLine> {
    if parent.len() > DEPTH_MAX {
        return Err(objects.position().bad("the collections are nested too deeply"));
    }

    objects.members(|objects, collection| {
        objects.members(|objects, id| {
            let path = [parent, &[collection.clone(), id]].concat();
            objects.peek_token()?;
            let start = objects.position();

            let mut members = String::new();
            objects.members(|objects, name| {
                if name == COLLECTIONS {
                    return read_collections(objects, &path, options, sink);
                }
                if members.len() > DOCUMENT_BYTES_MAX {
                    return Err(
                        start.bad(&format!("the document exceeds {DOCUMENT_BYTES_MAX} bytes"))
                    );
                }
                members.extend([",", &quoted(&name), ":", objects.value()?.text.get()]);
                Ok(())
            })?;

            let document = format!("{{{}}}", members.strip_prefix(',').unwrap_or_default());
            let key = ExportedKey::new(path.join("/"), Content::Json(document.clone()));
            emit_at(start, &document, Ok(key), options, sink)
        })
    })
}
