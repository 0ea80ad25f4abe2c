//! JSON Merge Patch (RFC 7396), in one pass over the patch and one over the document.
//!
//! The result is never deeper than the deeper of the two, nor larger than their sum.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;

use crate::scan::{Cursor, Item, skip_space, skip_value};
use crate::string::unquote;
use crate::tree::{Entry, Guide, Node};

/// Applies a validated merge patch.
pub(crate) fn apply<'a>(target: &mut Node<'a>, patch: &'a [u8]) {
    Change::parse(patch, skip_space(patch, 0)).0.apply(target);
}

/// A value of the patch.
struct Change<'a> {
    text: &'a [u8],
    /// An object's quoted names and their changes, in order and without duplicates.
    members: Vec<(&'a [u8], Change<'a>)>,
    /// Maps unescaped names to positions in `members`.
    names: BTreeMap<Cow<'a, [u8]>, usize>,
    /// Whether a member at any level is null, so that `text` cannot be inserted as it is.
    has_removals: bool,
}

impl<'a> Change<'a> {
    /// Returns the change at `at` and its end.
    fn parse(text: &'a [u8], at: usize) -> (Self, usize) {
        let (mut members, mut names, mut has_removals) = (Vec::new(), BTreeMap::new(), false);
        let end = if let Some(mut cursor) = Cursor::enter(text, at)
            && cursor.is_object
        {
            while let Some(item) = cursor.next_item() {
                let change;
                (change, cursor.at) = Self::parse(text, item.value);
                has_removals |= change.is_null() || change.has_removals;
                let position = *names.entry(unquote(item.name)).or_insert(members.len());
                match members.get_mut(position) {
                    Some(duplicate) => *duplicate = (item.name, change),
                    None => members.push((item.name, change)),
                }
            }
            cursor.end()
        } else {
            skip_value(text, at)
        };
        (Self { text: &text[at..end], members, names, has_removals }, end)
    }

    fn is_null(&self) -> bool {
        self.text == b"null"
    }

    fn is_object(&self) -> bool {
        self.text.starts_with(b"{")
    }

    fn apply(&self, target: &mut Node<'a>) {
        let container = if self.is_object() { target.expand(&self) } else { None };
        let Some(object) = container.filter(|container| container.is_object) else {
            *target = self.to_value();
            return;
        };
        object.remove_members(|name| self.members[name].1.is_null());
        let mut applied = vec![false; self.members.len()];
        // Backwards, because the last of several members with one name counts.
        for position in (0..object.entries().len()).rev() {
            if let Some(name) = object.entries()[position].name
                && !mem::replace(&mut applied[name], true)
            {
                object.update(position, |value| self.members[name].1.apply(value));
            }
        }
        for (name, (quoted, change)) in self.members.iter().enumerate() {
            if !applied[name] && !change.is_null() {
                object.push(Entry::member(name, [*quoted, b":"].concat(), change.to_value()));
            }
        }
    }

    /// Returns the result of this change where the document has no object to merge with.
    fn to_value(&self) -> Node<'a> {
        if !self.has_removals {
            return Node::Text(self.text);
        }
        let mut value = Node::Text(b"{}");
        self.apply(&mut value);
        value
    }
}

impl Guide for &Change<'_> {
    fn visit(&self, item: &Item<'_>) -> (Option<usize>, Option<Self>) {
        if item.name.is_empty() {
            return (None, None);
        }
        let name = self.names.get(&*unquote(item.name)).copied();
        (name, name.map(|name| &self.members[name].1).filter(|change| change.is_object()))
    }
}
