//! A partly expanded document: a tree whose leaves borrow the original text, as in a piece table.
//!
//! Only the containers on the path to an edit are expanded. Within a container, adjacent items that
//! the edit does not need stay together as one *run* of text. The tree is therefore small even for
//! a wide document, and writing it takes a few large copies.

use std::borrow::Cow;
use std::mem;

use crate::scan::{self, Cursor, Item};

/// Maximum size of a run of several array elements, because finding an index rescans its run. Runs
/// of members are unlimited, because the names that a patch needs are known in advance.
pub(crate) const RUN_BYTES_MAX: usize = 1024;

/// Directs the expansion of one container.
pub(crate) trait Guide: Sized {
    /// Returns an id for the item's name if the edit may need that member, and a guide for the
    /// item's value if that value must be expanded too.
    fn visit(&self, item: &Item<'_>) -> (Option<usize>, Option<Self>);
}

#[derive(Clone)]
pub(crate) enum Node<'a> {
    Text(&'a [u8]),
    Container(Box<Container<'a>>),
}

#[derive(Clone)]
pub(crate) struct Container<'a> {
    pub(crate) is_object: bool,
    /// The opening bracket and the white space after it.
    open: &'a [u8],
    /// The closing bracket and the white space before it.
    close: &'a [u8],
    entries: Vec<Entry<'a>>,
    /// The total length of `entries`.
    entry_bytes: usize,
}

/// An element, a member, or a run of either.
#[derive(Clone)]
pub(crate) struct Entry<'a> {
    /// The preceding comma with its white space. Not written for the first entry.
    separator: &'a [u8],
    /// A member's text before its value. Empty for an element or a run.
    label: Cow<'a, [u8]>,
    /// The guide's id for a member's name. `None` for an element or a run.
    pub(crate) name: Option<usize>,
    /// The number of items.
    count: usize,
    pub(crate) value: Node<'a>,
}

impl<'a> Node<'a> {
    /// Expands an array or an object that is still text. Returns `None` for any other value.
    pub(crate) fn expand(&mut self, guide: &impl Guide) -> Option<&mut Container<'a>> {
        if let Self::Text(text @ [b'[' | b'{', ..]) = *self {
            *self = Self::parse(text, 0, guide).0;
        }
        match self {
            Self::Text(_) => None,
            Self::Container(container) => Some(container),
        }
    }

    /// Returns the value at `at` and its end.
    fn parse<G: Guide>(text: &'a [u8], at: usize, guide: &G) -> (Self, usize) {
        let Some(mut cursor) = Cursor::enter(text, at) else {
            let end = scan::skip_value(text, at);
            return (Self::Text(&text[at..end]), end);
        };
        let (is_object, open) = (cursor.is_object, &text[at..cursor.at]);
        let mut entries: Vec<Entry<'a>> = Vec::new();
        let mut previous_end = cursor.at;
        // Where the last entry starts, if it is a run.
        let mut run_start = None;
        while let Some(item) = cursor.next_item() {
            let separator = if item.index == 0 { b"," } else { &text[previous_end..item.start] };
            let (name, inner) = guide.visit(&item);
            let value;
            match &inner {
                Some(inner) => (value, cursor.at) = Self::parse(text, item.value, inner),
                None => value = Self::Text(cursor.skip_value()),
            }
            previous_end = cursor.at;
            if name.is_some() || inner.is_some() {
                let label = Cow::Borrowed(&text[item.start..item.value]);
                entries.push(Entry { separator, label, name, count: 1, value });
                run_start = None;
            } else if let (Some(start), Some(run)) = (run_start, entries.last_mut())
                && (is_object || cursor.at - start <= RUN_BYTES_MAX)
            {
                run.value = Self::Text(&text[start..cursor.at]);
                run.count += 1;
            } else {
                entries.push(Entry::run(separator, &text[item.start..cursor.at], 1));
                run_start = Some(item.start);
            }
        }
        let (end, entry_bytes) = (cursor.end(), entries.iter().map(Entry::len).sum());
        let container =
            Container { is_object, open, close: &text[cursor.at..end], entries, entry_bytes };
        (Self::Container(Box::new(container)), end)
    }

    /// Returns the length of the text, in constant time.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Container(container) => {
                let unwritten = container.entries.first().map_or(0, |first| first.separator.len());
                container.open.len() + container.entry_bytes - unwritten + container.close.len()
            }
        }
    }

    pub(crate) fn depth(&self) -> usize {
        match self {
            Self::Text(text) => scan::depth(text),
            Self::Container(container) => {
                1 + container.entries.iter().map(|entry| entry.value.depth()).max().unwrap_or(0)
            }
        }
    }

    /// Counts the entries at all levels.
    pub(crate) fn descendants(&self) -> usize {
        match self {
            Self::Text(_) => 0,
            Self::Container(container) => {
                container.entries.iter().map(|entry| 1 + entry.value.descendants()).sum()
            }
        }
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => out.extend_from_slice(text),
            Self::Container(container) => {
                out.extend_from_slice(container.open);
                for (position, entry) in container.entries.iter().enumerate() {
                    if position > 0 {
                        out.extend_from_slice(entry.separator);
                    }
                    out.extend_from_slice(&entry.label);
                    entry.value.write(out);
                }
                out.extend_from_slice(container.close);
            }
        }
    }
}

impl<'a> Container<'a> {
    pub(crate) fn entries(&self) -> &[Entry<'a>] {
        &self.entries
    }

    /// Calls `change` on an entry's value, and keeps the container's length up to date.
    pub(crate) fn update<T>(
        &mut self,
        position: usize,
        change: impl FnOnce(&mut Node<'a>) -> T,
    ) -> T {
        let value = &mut self.entries[position].value;
        self.entry_bytes -= value.len();
        let result = change(value);
        self.entry_bytes += value.len();
        result
    }

    pub(crate) fn insert(&mut self, position: usize, entry: Entry<'a>) {
        self.entry_bytes += entry.len();
        self.entries.insert(position, entry);
    }

    pub(crate) fn push(&mut self, entry: Entry<'a>) {
        self.insert(self.entries.len(), entry);
    }

    pub(crate) fn remove(&mut self, position: usize) -> Entry<'a> {
        let entry = self.entries.remove(position);
        self.entry_bytes -= entry.len();
        entry
    }

    /// Removes the members whose name id satisfies `unwanted`.
    pub(crate) fn remove_members(&mut self, unwanted: impl Fn(usize) -> bool) {
        for entry in self.entries.extract_if(.., |entry| entry.name.is_some_and(&unwanted)) {
            self.entry_bytes -= entry.len();
        }
    }

    /// Gives the element at `index` an entry of its own, and returns that entry's position. The
    /// index after the last element gives the position after the last entry.
    pub(crate) fn isolate(&mut self, mut index: usize) -> Option<usize> {
        let mut position = 0;
        while let Some(entry) = self.entries.get(position).filter(|entry| entry.count <= index) {
            index -= entry.count;
            position += 1;
        }
        if index > 0 {
            self.split(position, index)?;
            position += 1;
        }
        if self.entries.get(position).is_some_and(|entry| entry.count > 1) {
            self.split(position, 1)?;
        }
        Some(position)
    }

    /// Splits the run at `position` after `count` of its elements.
    fn split(&mut self, position: usize, count: usize) -> Option<()> {
        let run = self.entries.get_mut(position)?;
        let Node::Text(text) = run.value else { return None };
        let mut cursor = Cursor::elements(text);
        for _ in 0..count {
            cursor.next_item()?;
            cursor.skip_value();
        }
        let (end, next) = (cursor.at, cursor.next_item()?.start);
        run.value = Node::Text(&text[..end]);
        let remaining = mem::replace(&mut run.count, count) - count;
        self.entries.insert(position + 1, Entry::run(&text[end..next], &text[next..], remaining));
        Some(())
    }
}

impl<'a> Entry<'a> {
    pub(crate) fn element(value: Node<'a>) -> Self {
        Self { separator: b",", label: Cow::Borrowed(&[]), name: None, count: 1, value }
    }

    pub(crate) fn member(name: usize, label: Vec<u8>, value: Node<'a>) -> Self {
        Self { label: Cow::Owned(label), name: Some(name), ..Self::element(value) }
    }

    fn run(separator: &'a [u8], text: &'a [u8], count: usize) -> Self {
        Self { separator, count, ..Self::element(Node::Text(text)) }
    }

    fn len(&self) -> usize {
        self.separator.len() + self.label.len() + self.value.len()
    }
}
