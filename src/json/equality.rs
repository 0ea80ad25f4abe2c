//! Equality of JSON values, in one pass over each value.
//!
//! The shorter value is flattened into a [`Pattern`], and the longer value is matched against it in
//! place. The time therefore does not depend on the nesting depth, and comparing a large document
//! with a small operand copies only one scalar at a time.

use std::borrow::Cow;
use std::cell::Cell;

use crate::canonical::{self, END};
use crate::scan::{Cursor, skip_value};
use crate::string::unquote;
use crate::{Collation, DEPTH_MAX};

/// Stands for a container below [`DEPTH_MAX`]. It matches nothing, because UTF-8 lacks this byte.
const TOO_DEEP: u8 = 0xff;

/// Returns true if two values, which have no leading white space, are equal.
pub(crate) fn equal(left: &[u8], right: &[u8], collation: Collation) -> bool {
    let (shorter, longer) = if left.len() <= right.len() { (left, right) } else { (right, left) };

    let mut pattern = Pattern { collation, ..Pattern::default() };
    pattern.push_value(shorter, 0, DEPTH_MAX);

    let mut matcher = Matcher { pattern: &pattern, text: longer, scalar: Vec::new() };
    matcher.value(&mut 0, 0).is_some()
}

/// Returns true if `array` is an array with an element that equals `value`. Neither has leading white
/// space.
pub(crate) fn contains(array: &[u8], value: &[u8], collation: Collation) -> bool {
    let Some(mut cursor) = Cursor::enter(array, 0).filter(|it| !it.is_object) else { return false };

    let mut pattern = Pattern { collation, ..Pattern::default() };
    pattern.push_value(value, 0, DEPTH_MAX);

    let mut matcher = Matcher { pattern: &pattern, text: array, scalar: Vec::new() };
    while cursor.next_item().is_some() {
        if matcher.value(&mut cursor.at, 0).is_some() {
            return true;
        }
    }
    false
}

#[derive(Default)]
struct Pattern<'a> {
    collation: Collation,
    /// All values in source order. A scalar has its canonical encoding, and a container is its
    /// opening bracket, its values and [`END`].
    tape: Vec<u8>,
    /// The objects, in the order of their tape positions.
    objects: Vec<Object<'a>>,
}

struct Object<'a> {
    /// The tape position of the opening brace.
    start: usize,
    /// The tape position after the object.
    end: usize,
    /// Sorted by name, without duplicates.
    members: Box<[Member<'a>]>,
}

struct Member<'a> {
    name: Cow<'a, [u8]>,
    /// The tape position of the value.
    value: usize,
    /// The text offset of the object in which this member currently matches. A flag would have to
    /// be cleared for each object, which is quadratic if the text repeats the object's name.
    matched_in: Cell<Option<usize>>,
}

impl<'a> Pattern<'a> {
    /// Appends the value at `at`, and returns its end.
    fn push_value(&mut self, text: &'a [u8], at: usize, levels: usize) -> usize {
        let Some(mut cursor) = Cursor::enter(text, at) else {
            let end = skip_value(text, at);
            canonical::push_scalar(&text[at..end], self.collation, &mut self.tape);
            return end;
        };
        if levels == 0 {
            self.tape.push(TOO_DEEP);
            return skip_value(text, at);
        }

        let start = self.tape.len();
        let object = self.objects.len();
        self.tape.push(text[at]);
        if cursor.is_object {
            self.objects.push(Object { start, end: start, members: Box::default() });
        }

        let mut members = Vec::new();
        while let Some(item) = cursor.next_item() {
            if cursor.is_object {
                let name = unquote(item.name);
                members.push(Member { name, value: self.tape.len(), matched_in: Cell::new(None) });
            }
            cursor.at = self.push_value(text, item.value, levels - 1);
        }
        self.tape.push(END);

        if cursor.is_object {
            // The last of several members with one name sorts first, and survives.
            members.sort_unstable_by(|a, b| a.name.cmp(&b.name).then(b.value.cmp(&a.value)));
            members.dedup_by(|a, b| a.name == b.name);
            self.objects[object] = Object { start, end: self.tape.len(), members: members.into() };
        }
        cursor.end()
    }

    fn object_at(&self, position: usize) -> Option<&Object<'a>> {
        let index = self.objects.binary_search_by_key(&position, |object| object.start).ok()?;
        self.objects.get(index)
    }
}

/// Matches text against a pattern. Each method takes the tape position of the expected value, and
/// returns the tape position after that value if the text matches.
struct Matcher<'a> {
    pattern: &'a Pattern<'a>,
    text: &'a [u8],
    /// A reused buffer for the encoding of one scalar.
    scalar: Vec<u8>,
}

impl Matcher<'_> {
    /// Matches the value at `at`. Moves `at` to the value's end even after a mismatch, because a
    /// later member with the same name may replace the value.
    fn value(&mut self, at: &mut usize, position: usize) -> Option<usize> {
        let start = *at;
        let expected = &self.pattern.tape[position..];
        if expected.first() != Some(&canonical::kind(&self.text[start..])) {
            *at = skip_value(self.text, start);
            return None;
        }

        let Some(mut cursor) = Cursor::enter(self.text, start) else {
            *at = skip_value(self.text, start);
            self.scalar.clear();
            canonical::push_scalar(
                &self.text[start..*at],
                self.pattern.collation,
                &mut self.scalar,
            );
            return expected.starts_with(&self.scalar).then_some(position + self.scalar.len());
        };

        let next = if cursor.is_object {
            self.object(&mut cursor, position)
        } else {
            self.array(&mut cursor, position)
        };
        // The outermost value ends with the text.
        *at = if start == 0 { self.text.len() } else { cursor.skip_rest() };
        next
    }

    fn array(&mut self, cursor: &mut Cursor<'_>, position: usize) -> Option<usize> {
        let mut next = position + 1;
        while cursor.next_item().is_some() {
            next = self.value(&mut cursor.at, next)?;
        }
        (self.pattern.tape.get(next) == Some(&END)).then_some(next + 1)
    }

    fn object(&mut self, cursor: &mut Cursor<'_>, position: usize) -> Option<usize> {
        let Object { members, end, .. } = self.pattern.object_at(position)?;
        let offset = cursor.at;

        let mut matching = 0;
        while let Some(item) = cursor.next_item() {
            let name = unquote(item.name);
            let index = members.binary_search_by(|member| member.name.cmp(&name)).ok()?;
            let member = &members[index];

            let is_equal = self.value(&mut cursor.at, member.value).is_some();
            let was_equal = member.matched_in.replace(is_equal.then_some(offset)) == Some(offset);
            matching = matching + usize::from(is_equal) - usize::from(was_equal);
        }
        (matching == members.len()).then_some(*end)
    }
}
