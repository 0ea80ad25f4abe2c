//! Edits of whole documents, and their limits.

use std::iter;
use std::sync::Arc;

use crate::editor::Editor;
use crate::operation::{self, Operation};
use crate::tree::Node;
use crate::{Cause, DEPTH_MAX, ParseError, PatchError, Pointer, merge, scan, syntax};

/// A JSON Patch may do the work of this many passes over itself and the largest allowed document.
const PASSES_MAX: u64 = 16;

/// The additional work that each operation may do, which covers following its pointers.
const OPERATION_WORK: u64 = 16 << 10;

/// The limits of an edit. They affect its result, so all replicas must use the same values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum size of the edited document.
    pub document_bytes: usize,
}

/// A well-formed JSON Merge Patch or JSON Patch. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Patch {
    text: Arc<str>,
    /// `None` for a merge patch.
    operations: Option<Arc<[Operation]>>,
}

impl Patch {
    /// Parses a JSON Merge Patch (RFC 7396).
    pub fn merge(text: &str) -> Result<Self, ParseError> {
        syntax::validate(text, DEPTH_MAX)?;
        Ok(Self { text: text.into(), operations: None })
    }

    /// Parses a JSON Patch (RFC 6902).
    pub fn json_patch(text: &str) -> Result<Self, ParseError> {
        let operations = operation::parse(text)?;
        Ok(Self { text: text.into(), operations: Some(operations.into()) })
    }

    /// Returns true for a merge patch.
    pub fn is_merge(&self) -> bool {
        self.operations.is_none()
    }

    /// Returns the source text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Estimates the memory that the parsed operations use in addition to the source text.
    pub fn memory_bytes(&self) -> usize {
        let operations = self.operations.as_deref().unwrap_or_default();
        let pointers = operations.iter().flat_map(|op| iter::once(&op.path).chain(op.source()));
        size_of_val(operations) + pointers.map(Pointer::memory_bytes).sum::<usize>()
    }

    /// Returns the patched document.
    pub fn apply(&self, document: &[u8], limits: Limits) -> Result<Vec<u8>, PatchError> {
        self.apply_metered(document, limits).0
    }

    /// Like [`apply`](Self::apply), but also returns the work done, so that the caller can limit
    /// the total for many patches. The count is deterministic, in units of about one scanned byte.
    pub fn apply_metered(
        &self,
        document: &[u8],
        limits: Limits,
    ) -> (Result<Vec<u8>, PatchError>, u64) {
        let patch = self.text.as_bytes();
        let mut draft = Draft::new(document);
        let Some(operations) = &self.operations else {
            merge::apply(&mut draft.root, patch);
            let result = draft.finish(limits).map_err(|cause| PatchError { operation: 0, cause });
            return (result, (document.len() + patch.len()) as u64);
        };
        // A document that was stored under a higher limit may shrink over several operations.
        let bytes_max = limits.document_bytes.max(document.len());
        let work_max = (bytes_max.saturating_add(patch.len()) as u64)
            .saturating_mul(PASSES_MAX)
            .saturating_add(operations.len() as u64 * OPERATION_WORK);
        let pointers = operations.iter().flat_map(|op| iter::once(&op.path).chain(op.source()));
        let editor = Editor::new(pointers, work_max);
        let mut current = 0;
        let result = iter::zip(0.., operations.iter())
            .try_for_each(|(index, operation)| {
                current = index;
                editor.apply(&mut draft.root, operation, patch)?;
                draft.checked_len(bytes_max).map(drop)
            })
            .and_then(|()| draft.finish(limits));
        (result.map_err(|cause| PatchError { operation: current, cause }), editor.work())
    }

    /// Returns the name of the failed operation and the pointer at fault, such as
    /// `("replace", "/a/b")`. Returns `None` for a merge patch.
    pub fn locate(&self, error: PatchError) -> Option<(&'static str, String)> {
        let operation = self.operations.as_ref()?.get(usize::from(error.operation))?;
        let source = operation.source().filter(|_| error.cause == Cause::FromNotFound);
        Some((operation.name(), source.unwrap_or(&operation.path).to_string()))
    }
}

/// Adds to the integer at `pointer`, and returns the new document and the sum.
///
/// The integer must have no fraction or exponent. A missing object member counts as 0, but its
/// parent must exist.
pub fn add(
    document: &[u8],
    pointer: &Pointer,
    by: i64,
    limits: Limits,
) -> Result<(Vec<u8>, i64), Cause> {
    let (editor, path) = (Editor::new([pointer], u64::MAX), pointer.tokens());
    let mut draft = Draft::new(document);
    let sum = match editor.with_value(&mut draft.root, path, |value| Ok(integer(value))) {
        Err(Cause::PathNotFound) => by,
        current => current?.ok_or(Cause::NotInteger)?.checked_add(by).ok_or(Cause::Overflow)?,
    };
    let digits = sum.to_string();
    let value = Node::Text(digits.as_bytes());
    if path.is_empty() {
        draft.root = value;
    } else {
        editor
            .with_parent(&mut draft.root, path, |parent, token| editor.set(parent, token, value))?;
    }
    Ok((draft.finish(limits)?, sum))
}

fn integer(value: &Node<'_>) -> Option<i64> {
    let Node::Text(text) = value else { return None };
    str::from_utf8(text).ok()?.parse().ok()
}

/// A document under edit, with the white space around its value.
struct Draft<'a> {
    before: &'a [u8],
    root: Node<'a>,
    after: &'a [u8],
}

impl<'a> Draft<'a> {
    fn new(text: &'a [u8]) -> Self {
        let span = scan::root(text);
        Self {
            before: &text[..span.start],
            after: &text[span.end..],
            root: Node::Text(&text[span]),
        }
    }

    fn checked_len(&self, bytes_max: usize) -> Result<usize, Cause> {
        let bytes = self.before.len() + self.root.len() + self.after.len();
        if bytes > bytes_max { Err(Cause::TooLarge) } else { Ok(bytes) }
    }

    fn finish(self, limits: Limits) -> Result<Vec<u8>, Cause> {
        let mut out = Vec::with_capacity(self.checked_len(limits.document_bytes)?);
        out.extend_from_slice(self.before);
        self.root.write(&mut out);
        out.extend_from_slice(self.after);
        Ok(out)
    }
}
