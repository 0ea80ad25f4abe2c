//! Queries and edits of JSON text: JSON Pointer (RFC 6901), JSON Patch (RFC 6902), JSON Merge Patch
//! (RFC 7396), field tests, and the sort keys of indexes.
//!
//! Edits preserve every byte outside the change, so big numbers, escapes, member order and white
//! space survive. New members are appended to their object.
//!
//! ```
//! use kvstore_json::{Limits, Patch};
//!
//! let patch = Patch::merge(r#"{"a": null, "c": true}"#)?;
//! let edited = patch.apply(br#"{"b": 1.50e400, "a": 1}"#, Limits { document_bytes: 100 })?;
//! assert_eq!(edited, br#"{"b": 1.50e400,"c":true}"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! - Numbers compare exactly as decimals, so `1`, `1.0` and `10e-1` are equal.
//! - Strings and names compare by code point after unescaping. Lone surrogates are allowed.
//! - If an object has duplicate names, the last member counts, and a removal removes all of them.
//!
//! Pointers, operands and patches are validated. Documents are not, because the store validates
//! them when they are written. A malformed document gives a meaningless result, but never a panic.
//!
//! # Determinism
//!
//! This code runs in the replicated state machine, and later releases replay today's logs. Any
//! change to a result, including the point at which a patch exceeds its work limit, therefore needs
//! a new command tag. For the same reason, the crate depends only on SHA-256, and uses no floating
//! point, no hash tables and none of the standard library's Unicode tables.

mod canonical;
mod case;
mod case_table;
mod collation;
mod digest;
mod editor;
mod equality;
mod error;
mod field;
mod field_test;
mod membership;
mod merge;
mod operation;
mod parts;
mod patch;
mod pointer;
mod scan;
#[cfg(test)]
mod scan_count;
mod sort_key;
mod string;
mod syntax;
mod time;
mod time_ranges;
mod tree;

pub use collation::Collation;
pub use error::{Cause, ParseError, PatchError};
pub use field::Field;
pub use field_test::{FieldTest, INFERRED_TIME, Test};
pub use membership::MembershipTest;
pub use parts::select_fields;
pub use patch::{Limits, Patch, add};
pub use pointer::{Pointer, elements, is_container, project, select};
pub use sort_key::{
    SORT_KEY_BYTES_MAX, SORT_KEY_END, SORT_KEY_OVERFLOW, is_exact_sort_key,
    push_number_of_sort_key, push_sort_key, sort_key_len,
};
pub use time::is_time;

/// Maximum nesting depth of arrays and objects in a document. It also bounds all recursion.
pub const DEPTH_MAX: usize = 128;

/// Maximum number of operations in a JSON Patch.
pub const OPERATIONS_MAX: usize = 1_000;
