//! A hash of JSON values under which equal values, and in practice no others, have the same digest.
//!
//! The digest is the first half of the SHA-256 of the following prefix-free encoding. The hash is
//! cryptographic because clients choose the values. This is a stored format and never changes.
//!
//! | Value | Encoding |
//! |---|---|
//! | Scalar | Its canonical encoding |
//! | Array | `[`, the elements, 0 |
//! | Object | `{`, the names and values in name order without replaced members, 0 |
//! | Object whose encoding exceeds 128 bytes | `#`, the digest of that encoding |
//!
//! Sorting an object copies its members. The last rule keeps the time independent of the nesting
//! depth, as in a Merkle tree.

use sha2::{Digest as _, Sha256};

use crate::canonical::{self, END};
use crate::scan::{Cursor, skip_value};
use crate::{Collation, DEPTH_MAX};

pub(crate) const DIGEST_BYTES: usize = 16;

const INLINE_OBJECT_BYTES_MAX: usize = 128;
const HASHED_OBJECT: u8 = b'#';

/// Returns the digest of a value that has no leading white space.
pub(crate) fn digest(text: &[u8], collation: Collation) -> [u8; DIGEST_BYTES] {
    let out = Vec::with_capacity(2 * INLINE_OBJECT_BYTES_MAX);
    let mut encoder = Encoder { text, collation, out, members: Vec::new() };
    encoder.push_value(0, DEPTH_MAX);
    hash(&encoder.out)
}

fn hash(encoding: &[u8]) -> [u8; DIGEST_BYTES] {
    *Sha256::digest(encoding).first_chunk().expect("SHA-256 has 32 bytes")
}

struct Encoder<'a> {
    text: &'a [u8],
    collation: Collation,
    out: Vec<u8>,
    /// A stack with the members of all open objects.
    members: Vec<MemberSpan>,
}

/// The offsets of a member in [`Encoder::out`].
struct MemberSpan {
    name: usize,
    value: usize,
    end: usize,
}

impl Encoder<'_> {
    /// Appends the value at `at`, and returns its end. A container below [`DEPTH_MAX`], which no
    /// valid document has, contributes only its type.
    fn push_value(&mut self, at: usize, levels: usize) -> usize {
        let Some(mut cursor) = Cursor::enter(self.text, at).filter(|_| levels > 0) else {
            let end = skip_value(self.text, at);
            canonical::push_scalar(&self.text[at..end], self.collation, &mut self.out);
            return end;
        };

        if cursor.is_object {
            self.push_object(&mut cursor, levels - 1);
        } else {
            self.out.push(b'[');
            while let Some(item) = cursor.next_item() {
                cursor.at = self.push_value(item.value, levels - 1);
            }
            self.out.push(END);
        }
        cursor.end()
    }

    fn push_object(&mut self, cursor: &mut Cursor<'_>, levels: usize) {
        let start = self.out.len();
        let first_member = self.members.len();

        self.out.push(b'{');
        while let Some(item) = cursor.next_item() {
            let name = self.out.len();
            canonical::push_scalar(item.name, Collation::Sensitive, &mut self.out);
            let value = self.out.len();
            cursor.at = self.push_value(item.value, levels);
            self.members.push(MemberSpan { name, value, end: self.out.len() });
        }
        sort_members(&mut self.members[first_member..], &mut self.out);
        self.members.truncate(first_member);
        self.out.push(END);

        if self.out.len() - start > INLINE_OBJECT_BYTES_MAX {
            let digest = hash(&self.out[start..]);
            self.out.truncate(start);
            self.out.push(HASHED_OBJECT);
            self.out.extend(digest);
        }
    }
}

/// Sorts the members at the end of `out`, and keeps the last of several members with one name.
fn sort_members(members: &mut [MemberSpan], out: &mut Vec<u8>) {
    let name = |member: &MemberSpan| &out[member.name..member.value];
    if members.is_sorted_by(|a, b| name(a) < name(b)) {
        return;
    }

    let start = members[0].name;
    members.sort_by_key(name);

    let mut sorted = Vec::with_capacity(out.len() - start);
    for last in members.chunk_by(|a, b| name(a) == name(b)).filter_map(<[_]>::last) {
        sorted.extend_from_slice(&out[last.name..last.end]);
    }
    out.truncate(start);
    out.extend(sorted);
}
