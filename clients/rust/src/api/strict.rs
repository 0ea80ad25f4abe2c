//! Strict reads and writes, which fail instead of changing a value. See `clients/SPECIFICATION.md`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};

use super::finite::Finite;
use super::json_text::{self, decimal, elements, is_empty, pointer_step};
use super::{Entry, Error, Result};

/// Wraps the value of any write, which then fails unless the value would read back equal.
///
/// That detects attributes such as `skip` and `rename(serialize = ...)`, and types such as
/// `Option<Option<T>>`, whose JSON is ambiguous.
///
/// ```
/// # use kvstore_client::Strict;
/// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/support/example.rs")).run(async |client| {
/// client.put("limit", &Strict(&Some(Some(5)))).await?;
/// assert!(client.put("limit", &Strict(&Some(None::<u32>))).await.is_err());
/// # Ok(()) });
/// ```
#[derive(Debug)]
pub struct Strict<'a, T>(pub &'a T);

impl<T: Serialize + DeserializeOwned + PartialEq> Serialize for Strict<'_, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = serde_json::to_string(&Finite(self.0)).map_err(S::Error::custom)?;
        match serde_json::from_str::<T>(&text) {
            Ok(copy) if copy == *self.0 => self.0.serialize(serializer),
            Ok(_) => Err(S::Error::custom(
                "it would read back changed; check for skipped fields, one-way renames and ambiguous variants",
            )),
            Err(cause) => Err(S::Error::custom(format_args!("it would not read back: {cause}"))),
        }
    }
}

impl Entry {
    /// Like [`Self::json`], but also fails if `T` would drop a member, change a number, or generate a
    /// default that differs on each read.
    pub fn json_strict<T: Serialize + DeserializeOwned + PartialEq>(&self) -> Result<T> {
        let value: T = self.json()?;
        let written =
            serde_json::to_string(&value).map_err(|cause| Error::decode(self.key(), cause))?;

        let stored = self.text().expect("the entry was deserialized").trim_ascii();
        if let Some(Change { pointer, problem }) = find_change(stored, &written) {
            return Err(Error::decode(self.key(), format_args!("at {pointer:?}, {problem}")));
        }
        if self.json::<T>()? != value {
            let problem =
                "a field is missing, and its default differs on each read; store the field";
            return Err(Error::decode(self.key(), problem));
        }
        Ok(value)
    }
}

/// A part of a document that a read and a write would change.
struct Change {
    pointer: String,
    problem: &'static str,
}

impl Change {
    fn within(self, name: &str) -> Self {
        Self { pointer: pointer_step(name) + &self.pointer, ..self }
    }
}

/// Compares two JSON texts. `written` may have more members, and other strings, such as normalized times.
fn find_change(stored: &str, written: &str) -> Option<Change> {
    if stored == written || (stored.starts_with('"') && written.starts_with('"')) {
        return None;
    }
    if let (Some(stored), Some(written)) = (members(stored), members(written)) {
        return stored.iter().find_map(|(name, member)| {
            let change = match written.get(name) {
                Some(other) => find_change(member, other),
                None if is_empty(member) => None,
                None => Some(Change {
                    pointer: String::new(),
                    problem: "the type would drop this member; correct its name, or add the field",
                }),
            };
            change.map(|change| change.within(name))
        });
    }

    if let (Some(mut stored), Some(mut written)) = (elements(stored), elements(written))
        && stored.len() == written.len()
    {
        let change = find_changed_element(&stored, &written)?;
        // A set has its own order.
        stored.sort_unstable();
        written.sort_unstable();
        return find_changed_element(&stored, &written).map(|_| change);
    }

    let is_same = decimal(stored).is_some_and(|number| Some(number) == decimal(written));
    let problem = "the type would change this value; correct the value, or use an exact type";
    (!is_same).then(|| Change { pointer: String::new(), problem })
}

fn find_changed_element(stored: &[&str], written: &[&str]) -> Option<Change> {
    let mut pairs = stored.iter().zip(written).enumerate();
    pairs.find_map(|(index, (left, right))| {
        Some(find_change(left, right)?.within(&index.to_string()))
    })
}

fn members(json: &str) -> Option<BTreeMap<Cow<'_, str>, &str>> {
    Some(json_text::members(json)?.into_iter().map(|it| (it.name, it.value)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dropped_members_and_other_values_are_changes() {
        for (stored, written, pointer) in [
            (
                r#"{"a": [1.50, 100, -0], "b": null, "c": [ ]}"#,
                r#"{"a":[1.5,1e2,0.0],"d":1}"#,
                None,
            ),
            (r#"[0.01, 2, "x"]"#, r#"[1e-2,2,"y"]"#, None),
            ("[3, 1, 2]", "[1,2,3]", None),
            (r#"{"a/b": {"c": false}}"#, r#"{"a/b":{}}"#, Some("/a~1b/c")),
            ("[1, 248480010225057793]", "[1,2.484800102250578e17]", Some("/1")),
            ("[1, 1]", "[1]", Some("")),
            ("-1", "1", Some("")),
            (r#""1""#, "1", Some("")),
        ] {
            assert_eq!(
                find_change(stored, written).map(|it| it.pointer).as_deref(),
                pointer,
                "{stored}"
            );
        }
    }
}
