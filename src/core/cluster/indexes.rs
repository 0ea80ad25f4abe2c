//! The definitions of secondary indexes, and the catalog that lists them.

mod command_line;
mod limits;

use std::collections::BTreeMap;
use std::sync::Arc;

use kvstore_json::{Collation, Field, Pointer};
use kvstore_storage::util::coding::{Cursor, put_slice, put_varint};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub use self::limits::IndexLimit;
use super::{KeyGroups, KeyPattern};

/// Maximum number of indexes in a cluster.
pub const INDEXES_MAX: usize = 64;

/// Maximum number of indexes that cover one key, which bounds the cost of a write.
pub const INDEXES_PER_KEY_MAX: usize = 8;

/// Maximum number of fields in an index.
pub const INDEX_FIELDS_MAX: usize = 4;

const NAME_BYTES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 1024;
const POINTER_BYTES_MAX: usize = 256;

/// Replaces the number of segments in the binary encoding. Release 0.5.0 rejects this number.
const PATTERN_MARKER: u8 = 0xff;

/// A validated index definition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "DefinitionJson", into = "DefinitionJson")]
pub struct IndexDefinition {
    name: String,
    prefix: String,
    fields: Vec<Field>,
    stored_fields: Vec<Field>,
    pointers: Vec<Pointer>,
    partition: Option<KeyGroups>,
    /// Restricts the index to the matching partitions, and determines `prefix` and `partition`.
    pattern: Option<KeyPattern>,
}

/// The form of a definition in the cluster state and in backups.
#[derive(Serialize, Deserialize)]
struct DefinitionJson {
    name: String,
    /// Absent with a pattern, so that release 0.5.0 fails instead of ignoring the pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    prefix: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pattern: Option<KeyPattern>,
    fields: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    partition: Option<KeyGroups>,
}

/// All indexes of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexCatalog {
    /// Increases with every change. It is 0 if no index was ever created.
    pub generation: u64,
    /// The indexes by id. An id is the generation that created the index, so it is never reused.
    #[serde(serialize_with = "serialize_shared", deserialize_with = "deserialize_shared")]
    pub indexes: SharedDefinitions,
}

type SharedDefinitions = BTreeMap<u64, Arc<IndexDefinition>>;

fn serialize_shared<S: Serializer>(indexes: &SharedDefinitions, to: S) -> Result<S::Ok, S::Error> {
    to.collect_seq(indexes.iter().map(|(id, definition)| (id, &**definition)))
}

fn deserialize_shared<'de, D: Deserializer<'de>>(from: D) -> Result<SharedDefinitions, D::Error> {
    let indexes = Vec::<(u64, IndexDefinition)>::deserialize(from)?;
    Ok(indexes.into_iter().map(|(id, definition)| (id, Arc::new(definition))).collect())
}

impl IndexDefinition {
    /// Validates a definition. `fields` are JSON Pointers, or other expressions of a [`Field`].
    ///
    /// # Errors
    ///
    /// Returns a message with the allowed values if an argument is invalid.
    pub fn new(
        name: &str,
        prefix: &str,
        fields: &[String],
        partition: Option<KeyGroups>,
    ) -> Result<Self, String> {
        check_name(name)?;
        if prefix.len() > PREFIX_BYTES_MAX {
            let bytes = prefix.len();
            return Err(format!(
                "the prefix of an index has at most {PREFIX_BYTES_MAX} bytes, not {bytes}"
            ));
        }

        if let Some(rule) = partition {
            KeyGroups::new(&rule.delimiter.to_string(), rule.segments.into())?;
            if rule.group_of_prefix(prefix.as_bytes()).is_some() {
                return Err(format!(
                    "the prefix {prefix:?} already has {rule}, so the index would have one partition; use more segments, or none"
                ));
            }
        }

        let fields = parse_fields(fields)?;
        let pointers = fields.iter().map(|field| field.pointer().clone()).collect();
        let stored_fields = if fields.last().is_some_and(Field::is_descending) {
            fields.iter().cloned().map(Field::reversed).collect()
        } else {
            fields.clone()
        };

        Ok(Self {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
            fields,
            stored_fields,
            pointers,
            partition,
            pattern: None,
        })
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the prefix of the indexed keys.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Returns the pointers of the indexed fields, in sort order.
    pub fn fields(&self) -> &[Pointer] {
        &self.pointers
    }

    /// Returns the indexed fields as they were declared.
    pub fn expressions(&self) -> &[Field] {
        &self.fields
    }

    /// Returns the fields as the entries encode them. All directions are reversed if the last field
    /// is descending, because ties follow that field and the entries of ties are in key order.
    pub fn stored_fields(&self) -> &[Field] {
        &self.stored_fields
    }

    /// Returns the rule that assigns keys to partitions, if the index has partitions.
    pub const fn partition(&self) -> Option<KeyGroups> {
        self.partition
    }

    /// Returns the **scope** of `key`, or `None` if the index does not cover the key. The scope is
    /// the prefix that all keys of its partition share, or else the prefix of the index.
    pub fn scope<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        if let Some(pattern) = &self.pattern {
            return pattern.scope(key);
        }

        if !key.starts_with(self.prefix.as_bytes()) {
            return None;
        }
        let bytes = match self.partition {
            Some(rule) => rule.group_of_prefix(key)?.len() + 1,
            None => self.prefix.len(),
        };
        Some(&key[..bytes])
    }

    /// Appends the binary encoding: name and prefix (slices), number of fields (varint), each a
    /// slice, segments (1), and the delimiter (1) unless there are no segments. A pattern takes the place
    /// of the prefix, and the byte `ff` that of the segments and the delimiter.
    pub fn put(&self, buffer: &mut Vec<u8>) {
        put_slice(buffer, self.name.as_bytes());
        match &self.pattern {
            Some(pattern) => pattern.put(buffer),
            None => put_slice(buffer, self.prefix.as_bytes()),
        }

        put_varint(buffer, self.fields.len() as u64);
        for field in &self.fields {
            // Every query encodes its shard's catalog, so the common case avoids an allocation.
            if field.is_plain() {
                put_slice(buffer, field.pointer().as_str().as_bytes());
            } else {
                put_slice(buffer, field.to_string().as_bytes());
            }
        }

        match self.partition {
            _ if self.pattern.is_some() => buffer.push(PATTERN_MARKER),
            Some(rule) => buffer.extend_from_slice(&[rule.segments, rule.delimiter as u8]),
            None => buffer.push(0),
        }
    }

    /// Reads what [`Self::put`] wrote. Returns `None` if it is malformed.
    pub fn read(cursor: &mut Cursor<'_>) -> Option<Self> {
        let name = std::str::from_utf8(cursor.slice()?).ok()?;
        let prefix = std::str::from_utf8(cursor.slice()?).ok()?;
        let fields = (0..cursor.varint()?).map(|_| String::from_utf8(cursor.slice()?.into()).ok());
        let fields: Vec<_> = fields.collect::<Option<_>>()?;

        let partition = match cursor.u8()? {
            0 => None,
            PATTERN_MARKER => {
                let pattern = KeyPattern::from_stored(prefix).ok()?;
                return Self::with_pattern(name, pattern, &fields).ok();
            }
            segments => Some(KeyGroups { delimiter: cursor.u8()?.into(), segments }),
        };
        Self::new(name, prefix, &fields, partition).ok()
    }

    /// Validates a definition that has a partition for each prefix that matches `pattern`.
    ///
    /// # Errors
    ///
    /// As [`IndexDefinition::new`].
    pub fn with_pattern(name: &str, pattern: KeyPattern, fields: &[String]) -> Result<Self, String>
    where
        Self: Sized,
    {
        let partition = KeyGroups { delimiter: pattern.delimiter(), segments: pattern.segments() };
        let partitioned = Self::new(name, pattern.literal_prefix(), fields, Some(partition))?;
        Ok(Self { pattern: Some(pattern), ..partitioned })
    }

    /// Returns the pattern of the indexed keys, if the index has one.
    pub fn pattern(&self) -> Option<&KeyPattern> {
        self.pattern.as_ref()
    }

    /// Returns the first cluster version whose nodes can decode the definition. Node copies record it.
    pub fn format_version(&self) -> u32 {
        let has_times = self.fields.iter().any(|field| field.collation() == Collation::Time);
        if self.pattern.is_some() || has_times {
            6
        } else if self.fields.iter().all(Field::is_plain) {
            4
        } else {
            5
        }
    }
}

impl IndexCatalog {
    /// True if no index was ever created.
    pub const fn is_unused(&self) -> bool {
        self.generation == 0
    }

    /// Returns the id and the definition of the index with this name.
    pub fn find(&self, name: &str) -> Option<(u64, &IndexDefinition)> {
        let (id, definition) = self.indexes.iter().find(|(_, it)| it.name == name)?;
        Some((*id, definition))
    }
}

impl TryFrom<DefinitionJson> for IndexDefinition {
    type Error = String;

    fn try_from(json: DefinitionJson) -> Result<Self, String> {
        let DefinitionJson { name, prefix, pattern, fields, partition } = json;
        match (prefix, pattern, partition) {
            (Some(prefix), None, _) => Self::new(&name, &prefix, &fields, partition),
            (None, Some(pattern), None) => Self::with_pattern(&name, pattern, &fields),
            _ => Err("an index has either a prefix, or a pattern without a partition".to_owned()),
        }
    }
}

impl From<IndexDefinition> for DefinitionJson {
    fn from(definition: IndexDefinition) -> Self {
        let IndexDefinition { name, prefix, fields, partition, pattern, .. } = definition;
        Self {
            name,
            prefix: pattern.is_none().then_some(prefix),
            partition: partition.filter(|_| pattern.is_none()),
            pattern,
            fields: fields.iter().map(Field::to_string).collect(),
        }
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    if (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(is_allowed)
        && !name.starts_with('-')
    {
        return Ok(());
    }

    let shown: String = name.chars().take(2 * NAME_BYTES_MAX).collect();
    Err(format!(
        "an index name has 1 to {NAME_BYTES_MAX} ASCII letters, digits, \"-\" or \"_\", and does not start with \"-\"; {shown:?} is not allowed"
    ))
}

fn parse_fields(fields: &[String]) -> Result<Vec<Field>, String> {
    if !(1..=INDEX_FIELDS_MAX).contains(&fields.len()) {
        return Err(format!("an index has 1 to {INDEX_FIELDS_MAX} fields, not {}", fields.len()));
    }

    let mut parsed = Vec::<Field>::with_capacity(fields.len());
    for text in fields {
        let field = parse_field(text)?;
        if parsed.contains(&field) || parsed.contains(&field.clone().reversed()) {
            return Err(format!("the field {text:?} is listed twice"));
        }
        if field.is_each() && parsed.iter().any(Field::is_each) {
            return Err(format!(
                "an index has at most one field with each(); create another index for {text:?}"
            ));
        }
        parsed.push(field);
    }
    Ok(parsed)
}

fn parse_field(text: &str) -> Result<Field, String> {
    let field = Field::parse(text);
    let bytes = field.as_ref().map_or(text.len(), |field| field.pointer().as_str().len());
    if bytes > POINTER_BYTES_MAX {
        return Err(format!(
            "the pointer of an indexed field has at most {POINTER_BYTES_MAX} bytes, not {bytes}"
        ));
    }
    field.map_err(|error| format!("the field {text:?} is invalid: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn define(prefix: &str, fields: &[&str], segments: u8) -> Result<IndexDefinition, String> {
        let fields: Vec<_> = fields.iter().map(ToString::to_string).collect();
        let partition = (segments > 0).then_some(KeyGroups { delimiter: '/', segments });
        IndexDefinition::new("i", prefix, &fields, partition)
    }

    #[test]
    fn invalid_definitions_name_the_cause() {
        let long = format!("/{}", "x".repeat(1024));
        for (result, cause) in [
            (define("", &[], 0), "1 to 4 fields"),
            (define("", &["/a", "/b", "/c", "/d", "/e"], 0), "not 5"),
            (define("", &["/a", "/a"], 0), "twice"),
            (define("", &["/a", "-/a"], 0), "twice"),
            (define("", &["each(/a)", "each(/b)"], 0), "at most one"),
            (define("", &["a"], 0), "JSON Pointer"),
            (define("", &[&long], 0), "at most 256"),
            (define(&long, &["/a"], 0), "at most 1024"),
            (define("a/b/", &["/a"], 2), "one partition"),
            (define("", &["/a"], 17), "1 to 16"),
            (IndexDefinition::new("-a", "", &["/a".into()], None), "index name"),
        ] {
            let error = result.expect_err("rejected");
            assert!(error.contains(cause), "{error}");
        }
    }

    #[test]
    fn scope_is_the_prefix_or_the_partition() {
        let plain = define("t/", &["/a"], 0).expect("valid");
        assert_eq!(plain.scope(b"t/acme/7"), Some(&b"t/"[..]));
        assert_eq!(plain.scope(b"u/acme/7"), None);

        let partitioned = define("t/", &["/a"], 2).expect("valid");
        assert_eq!(partitioned.scope(b"t/acme/7/8"), Some(&b"t/acme/"[..]));
        assert_eq!(partitioned.scope(b"t/acme"), None);
    }

    #[test]
    fn command_is_quoted() {
        let command = |prefix, fields, segments| {
            define(prefix, fields, segments).expect("valid").create_command()
        };
        assert_eq!(
            command("order/", &["/status", "/a/b"], 0),
            "kvstore index create i --prefix order/ --fields status,/a/b"
        );
        assert_eq!(
            command("", &["-/a", "nocase(each(/b/c))", "-nocase(/d)"], 0),
            "kvstore index create i --fields='-a,nocase(each(/b/c)),-nocase(d)'"
        );
        assert_eq!(
            command("-it's $x", &["", "/a,b"], 1),
            r"kvstore index create i --prefix='-it'\''s $x' --field '' --field /a,b --segments 1 --delimiter /"
        );
    }

    #[test]
    fn stored_encodings_are_pinned() {
        let pattern = KeyPattern::new("t:*:o:", ":").expect("valid");
        let with_pattern = IndexDefinition::with_pattern("i", pattern, &["-time(/a)".to_owned()]);

        for (definition, binary, json) in [
            (
                define("t/", &["/a", ""], 2),
                &b"\x01i\x02t/\x02\x02/a\x00\x02/"[..],
                r#"{"name":"i","prefix":"t/","fields":["/a",""],"partition":{"delimiter":"/","segments":2}}"#,
            ),
            (
                with_pattern,
                &b"\x01i\x06t:*:o:\x01\x09-time(/a)\xff"[..],
                r#"{"name":"i","pattern":"t:*:o:","fields":["-time(/a)"]}"#,
            ),
        ] {
            let definition = definition.expect("valid");
            let mut encoded = Vec::new();
            definition.put(&mut encoded);
            assert_eq!(encoded, binary);
            assert_eq!(serde_json::to_string(&definition).expect("valid"), json);

            assert_eq!(IndexDefinition::read(&mut Cursor::new(binary)).as_ref(), Some(&definition));
            assert_eq!(serde_json::from_str::<IndexDefinition>(json).expect("valid"), definition);
        }
    }
}
