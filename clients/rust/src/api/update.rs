//! Merges a typed value into the stored document from which it was read, so that unknown members and
//! the digits of unchanged numbers survive. `clients/SPECIFICATION.md` has the rules.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128, xxh3_128_with_seed};

use super::finite::Finite;
use super::json_text::{self, Member, decimal, elements, members, pointer_step};
use super::read_type::{ReadType, UNFIT_VALUE};
use super::request::encoding_error;
use super::{Entry, Error, Result};

/// The most text that an update decodes to learn whether its type knows the removed members.
const PROBED_BYTES_MAX: usize = 64 << 20;

/// What an update needs to know about a serialized value, besides its text.
#[derive(Debug, Clone)]
pub(super) struct Written {
    type_name: &'static str,
    /// The bits of the value's 32-bit floats, which round a stored number more than 64 bits would.
    singles: Vec<u32>,
}

impl Formatter for &mut Written {
    fn write_f32<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        self.singles.push(value.to_bits());
        CompactFormatter.write_f32(writer, value)
    }
}

impl Written {
    /// Serializes the value of a put.
    pub(super) fn encode<T: Serialize + ?Sized>(value: &T) -> (Result<String>, Self) {
        let mut written = Self { type_name: std::any::type_name::<T>(), singles: Vec::new() };
        let mut text = Vec::with_capacity(128);
        let mut serializer = serde_json::Serializer::with_formatter(&mut text, &mut written);

        let outcome = Finite(value).serialize(&mut serializer).map_err(encoding_error);
        (outcome.map(|()| String::from_utf8(text).expect("JSON is UTF-8")), written)
    }

    /// Adds to `text`, the serialized value, what its type has lost of the document in `entry`.
    pub(super) fn merge(mut self, entry: &Entry, text: &mut String) -> Result<()> {
        let (Some(stored), Some(read_type)) = (entry.text(), entry.read_type(self.type_name))
        else {
            return Ok(());
        };

        self.singles.sort_unstable();
        let mut merge = Merge {
            document: stored,
            read_type,
            is_same_type: read_type.is_written_as(self.type_name),
            singles: &self.singles,
            new_value: text,
            long_integers: OnceCell::new(),
            unknown: OnceCell::new(),
            removed: BTreeMap::new(),
            output: String::with_capacity(stored.len().max(text.len())),
        };

        let outcome =
            merge.value(stored.trim_ascii(), text, 0).and_then(|()| merge.check_removed());
        if let Err(Loss { part, reason }) = outcome {
            let message = format!(
                "the put of {:?} would lose the stored content at {:?}, because {reason}; use a patch, or replace the document with if_version or put_text",
                entry.key(),
                pointer_to(part, stored.trim_ascii()),
            );
            return Err(Error::invalid("INVALID_VALUE", message));
        }

        let merged = merge.output;
        *text = merged;
        Ok(())
    }
}

/// A part of the stored document that the update cannot keep.
struct Loss<'a> {
    part: &'a str,
    reason: &'static str,
}

/// A hash of the member names on the path to a value. All elements of an array share a shape.
type Shape = u64;

/// A stored member that the new value lacks, although the type did not skip it.
struct Removed<'a> {
    object: &'a str,
    value: &'a str,
}

/// The state of one merge. Each stored part is a slice of `document`, which gives its offset.
struct Merge<'a> {
    document: &'a str,
    read_type: ReadType,
    is_same_type: bool,
    singles: &'a [u32],
    new_value: &'a str,
    long_integers: OnceCell<HashSet<&'a str>>,
    /// The offsets of the values of unknown members. Most updates never need them.
    unknown: OnceCell<Option<BTreeSet<usize>>>,
    /// One example for each shape of an object and a member.
    removed: BTreeMap<(Shape, Shape), Removed<'a>>,
    output: String,
}

impl<'a> Merge<'a> {
    fn value(&mut self, stored: &'a str, new: &str, shape: Shape) -> Result<(), Loss<'a>> {
        if stored != new && stored.as_bytes().first() == new.as_bytes().first() {
            if let Some((old, new)) = members(stored).zip(members(new)) {
                return self.object(stored, &old, &new, shape);
            }
            if let Some((old, new)) = elements(stored).zip(elements(new)) {
                return self.array(&old, &new, shape);
            }
        }

        if stored != new && self.is_rounded(stored, new) {
            return self.keep(stored);
        }
        self.output.push_str(new);
        Ok(())
    }

    fn object(
        &mut self,
        object: &'a str,
        stored: &[Member<'a>],
        new: &[Member<'_>],
        shape: Shape,
    ) -> Result<(), Loss<'a>> {
        let mut left: BTreeMap<&str, &Member<'a>> =
            stored.iter().map(|it| (&*it.name, it)).collect();
        self.output.push('{');

        for member in new {
            self.begin_member(member);
            match left.remove(&*member.name) {
                Some(old) => self.value(old.value, member.value, shape_of(shape, old))?,
                None => self.output.push_str(member.value),
            }
        }

        for member in left.into_values() {
            if self.is_unknown(member.value) {
                self.begin_member(member);
                self.keep(member.value)?;
            } else {
                let removed = Removed { object, value: member.value };
                self.removed.entry((shape, shape_of(shape, member))).or_insert(removed);
            }
        }

        self.output.push('}');
        Ok(())
    }

    /// Pairs each new element with a stored element that differs only in what the type loses.
    fn array(&mut self, stored: &[&'a str], new: &[&str], shape: Shape) -> Result<(), Loss<'a>> {
        // Most elements keep their distance from one end, and need no fingerprint.
        let is_unchanged = |(old, new): &(&&'a str, &&str)| self.is_unchanged(old, new);
        let head = stored.iter().zip(new).take_while(is_unchanged).count();
        let from_end = stored[head..].iter().rev().zip(new[head..].iter().rev());
        let tail = from_end.take_while(is_unchanged).count();

        let mut unpaired: HashMap<u128, Vec<&'a str>> = HashMap::new();
        for &element in stored[head..stored.len() - tail].iter().rev() {
            unpaired.entry(self.fingerprint(element, true)).or_default().push(element);
        }

        let mut added = Vec::new();
        self.output.push('[');
        for (position, &element) in new.iter().enumerate() {
            if position > 0 {
                self.output.push(',');
            }

            if position < head || position >= new.len() - tail {
                let old = stored[if position < head {
                    position
                } else {
                    stored.len() - (new.len() - position)
                }];
                if old == element {
                    self.output.push_str(element);
                } else {
                    self.keep(old)?;
                }
            } else if let Some(old) =
                unpaired.get_mut(&self.fingerprint(element, false)).and_then(Vec::pop)
            {
                self.value(old, element, shape)?;
            } else {
                self.output.push_str(element);
                added.push(element);
            }
        }
        self.output.push(']');

        let mut gone: Vec<_> = unpaired.into_values().flatten().collect();
        gone.sort_unstable_by_key(|element| element.as_ptr());
        if gone.is_empty() || added.is_empty() {
            Ok(())
        } else {
            self.check_changed(&gone, &added, shape)
        }
    }

    /// True if `new` is the text of `stored` without its unknown members.
    fn is_unchanged(&self, stored: &str, new: &str) -> bool {
        stored == new
            || stored.len() > new.len()
                && self.unknown().is_some_and(|unknown| {
                    let start = self.offset(stored);
                    let values = unknown.range(start..start + stored.len()).map(|it| it - start);
                    json_text::strip_members(stored, values, new)
                        .is_some_and(|(stored, new)| stored == new)
                })
    }

    /// Checks that the elements in `gone` lose nothing if they have been changed into those in `added`.
    fn check_changed(
        &mut self,
        gone: &[&'a str],
        added: &[&str],
        shape: Shape,
    ) -> Result<(), Loss<'a>> {
        let numbers = || added.iter().flat_map(|element| json_text::numbers(element));
        let exact: HashSet<_> = numbers().filter_map(decimal).collect();
        let floats: HashSet<_> =
            numbers().filter(|it| is_float(it)).map(|it| self.rounded(it)).collect();
        let mut shapes = HashSet::new();
        for element in added {
            visit_members(element, shape, &mut |_, (_, shape), _| {
                shapes.insert(shape);
                true
            });
        }

        for &element in gone {
            let mut lost = json_text::numbers(element).find(|&number| {
                floats.contains(&self.rounded(number))
                    && decimal(number).is_none_or(|it| !exact.contains(&it))
            });
            visit_members(element, shape, &mut |object, place, value| {
                if self.is_unknown(value) {
                    lost = Some(value);
                } else if shapes.contains(&place.1) {
                    return true;
                } else {
                    self.removed.entry(place).or_insert(Removed { object, value });
                }
                false
            });

            if let Some(part) = lost {
                let reason =
                    "the type does not hold it, and a changed array element has no identity";
                return Err(Loss { part, reason });
            }
        }
        Ok(())
    }

    /// Checks that the application has removed the members in `removed`. Flattened structs and tagged
    /// enums buffer all members before they drop the unknown ones, so they never skip one. However,
    /// they accept any value for it.
    fn check_removed(&self) -> Result<(), Loss<'a>> {
        let mut probed_bytes = 0;
        let mut may_accept = |start: usize, end: usize, inserted: &str| {
            probed_bytes += self.document.len();
            if probed_bytes > PROBED_BYTES_MAX || self.unknown().is_none() {
                return true;
            }
            let probe = [&self.document[..start], inserted, &self.document[end..]].concat();
            (self.read_type.skipped)(&probe).is_some()
        };

        // One probe shows that an object is a map, of which the type knows every member.
        let mut is_map = HashMap::new();
        for (&(shape, _), &Removed { object, value }) in &self.removed {
            let inside = self.offset(object) + 1;
            let is_map = is_map.entry(shape).or_insert_with(|| {
                !may_accept(inside, inside, &format!(r#""\u0000":{UNFIT_VALUE},"#))
            });

            let start = self.offset(value);
            if !*is_map && may_accept(start, start + value.len(), UNFIT_VALUE) {
                return Err(Loss { part: value, reason: "the type may not know this member" });
            }
        }
        Ok(())
    }

    /// Returns a hash of what the type holds of a value.
    fn fingerprint(&self, json: &str, is_stored: bool) -> u128 {
        if let Some(members) = members(json) {
            let is_held = |it: &&Member<'_>| {
                !(json_text::is_empty(it.value) || is_stored && self.is_unknown(it.value))
            };
            let hash = |it: &Member<'_>| {
                xxh3_128_with_seed(
                    &self.fingerprint(it.value, is_stored).to_le_bytes(),
                    shape_of(0, it),
                )
            };
            members.iter().filter(is_held).map(hash).fold(1, u128::wrapping_add)
        } else if let Some(elements) = elements(json) {
            elements.iter().fold(2, |hash: u128, element| {
                xxh3_128(
                    [hash, self.fingerprint(element, is_stored)]
                        .map(u128::to_le_bytes)
                        .as_flattened(),
                )
            })
        } else if json.starts_with('"') {
            xxh3_128_with_seed(json_text::unquote(json).as_bytes(), 1)
        } else if json_text::is_number(json) && !self.is_exact_integer(json) {
            xxh3_128_with_seed(&self.rounded(json).to_le_bytes(), 2)
        } else {
            xxh3_128(json.as_bytes())
        }
    }

    /// True for an integer that a float might round, if the new value has it with all its digits.
    fn is_exact_integer(&self, number: &str) -> bool {
        let is_long = |number: &str| number.len() > 15 && !is_float(number);
        let in_new_value = || json_text::numbers(self.new_value).filter(|it| is_long(it)).collect();
        is_long(number) && self.long_integers.get_or_init(in_new_value).contains(number)
    }

    /// True if `new` is the float that the type has made of the different number `stored`.
    fn is_rounded(&self, stored: &str, new: &str) -> bool {
        json_text::is_number(stored)
            && json_text::is_number(new)
            && is_float(new)
            && self.rounded(stored) == self.rounded(new)
            && decimal(stored) != decimal(new)
    }

    /// Returns the bits of the float that the type would make of a number.
    fn rounded(&self, number: &str) -> u64 {
        let single = (!self.singles.is_empty()).then(|| number.parse::<f32>().ok()).flatten();
        let single = single.filter(|it| self.singles.binary_search(&it.to_bits()).is_ok());
        single.map_or_else(|| number.parse().unwrap_or(f64::NAN), f64::from).to_bits()
    }

    fn keep(&mut self, part: &'a str) -> Result<(), Loss<'a>> {
        if !self.is_same_type {
            let reason =
                "the type of the read does not hold it, and the new value has another type";
            return Err(Loss { part, reason });
        }
        self.output.push_str(part);
        Ok(())
    }

    fn begin_member(&mut self, member: &Member<'_>) {
        if !self.output.ends_with('{') {
            self.output.push(',');
        }
        self.output.push_str(member.quoted_name);
        self.output.push(':');
    }

    fn unknown(&self) -> Option<&BTreeSet<usize>> {
        self.unknown.get_or_init(|| (self.read_type.skipped)(self.document)).as_ref()
    }

    fn is_unknown(&self, value: &str) -> bool {
        self.unknown().is_some_and(|offsets| offsets.contains(&self.offset(value)))
    }

    fn offset(&self, part: &str) -> usize {
        self.document.substr_range(part).expect("the part is a slice of the document").start
    }
}

/// True if a number is written as serializers write floats.
fn is_float(number: &str) -> bool {
    number.contains(['.', 'e', 'E'])
}

fn shape_of(object: Shape, member: &Member<'_>) -> Shape {
    xxh3_64_with_seed(member.name.as_bytes(), object)
}

/// Calls `visit` with the object, the two shapes and the value of each member. It descends into a value
/// if `visit` returns true.
fn visit_members<'a>(
    json: &'a str,
    shape: Shape,
    visit: &mut dyn FnMut(&'a str, (Shape, Shape), &'a str) -> bool,
) {
    for member in members(json).unwrap_or_default() {
        let inner = shape_of(shape, &member);
        if visit(json, (shape, inner), member.value) {
            visit_members(member.value, inner, visit);
        }
    }
    for element in elements(json).unwrap_or_default() {
        visit_members(element, shape, visit);
    }
}

/// Returns the JSON Pointer to `part`, which is a slice of `json`.
fn pointer_to(part: &str, json: &str) -> String {
    let members =
        members(json).unwrap_or_default().into_iter().map(|it| (it.name.into_owned(), it.value));
    let elements = elements(json).unwrap_or_default().into_iter().enumerate();
    let mut children = members.chain(elements.map(|(position, it)| (position.to_string(), it)));

    let parent = children.find(|(_, child)| child.substr_range(part).is_some());
    parent.map_or_default(|(name, child)| pointer_step(&name) + &pointer_to(part, child))
}

#[cfg(test)]
mod tests;
