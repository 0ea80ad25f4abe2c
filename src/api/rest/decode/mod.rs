//! Merges the path, query and body of a REST request into one protobuf message, as described by the
//! request's [`Route`]. The body is read in one pass, without building a tree. Recursion follows the
//! descriptors and not the input, so its depth is bounded.
//!
//! Fields follow the proto3 JSON mapping: a name is in lowerCamelCase or snake_case, null means
//! absent, and an integer may be quoted or written as `60.0` or `6e1`. In addition, an enum value may
//! omit its prefix and be in any letter case.

pub(crate) mod errors;
mod reader;
#[cfg(test)]
mod tests;
mod wire;

use std::borrow::Cow;
use std::collections::HashSet;

use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::routes::{Field, Kind, ROUTES, Route};
use kvstore_net::proto::v1::TxnRequest;
use smallvec::SmallVec;

use self::errors::Location;
pub(crate) use self::reader::Reader;
pub(super) use self::wire::Wire;
pub(crate) use self::wire::{decode_base64, write_bytes};
use super::embedded::{self, ValueForm};
use super::fields::{self, Members, Text};
use super::paths;
use crate::json_syntax;
use crate::kv::validate;

const QUERY_BYTES_MAX: usize = 16 << 10;
const PARAMETERS_MAX: usize = 128;

/// RPCs whose clients may rely on the query overriding the body. Others reject a conflict.
const QUERY_OVERRIDES: [&str; 4] = ["BatchGet", "Txn", "Poll", "AddToken"];

/// The fields of one message that have been set.
type FieldSet = SmallVec<&'static Field, 8>;

/// The parts of a request.
pub(super) struct Input<'a> {
    pub(super) route: &'static Route,
    /// The decoded value of the path's variable.
    pub(super) variable: &'a str,
    pub(super) query: &'a str,
    pub(super) body: &'a [u8],
    pub(super) values: ValueForm,
}

impl Input<'_> {
    /// Returns the request message. A batch may have up to `entries_max` entries.
    pub(super) fn decode(&self, entries_max: usize) -> Result<Wire> {
        let route = self.route;
        // AddToken may take all of its fields from the query.
        if self.body.is_empty() && !route.body.is_empty() && route.rpc != "AddToken" {
            let message = "the body is empty; it must be a JSON object";
            return Err(Error::new(Reason::InvalidRequest, message));
        }

        let mut overrides = Wire::default();
        let in_query = self.read_query(&mut overrides)?;

        let mut wire = Wire::default();
        let mut set = FieldSet::new();
        if !self.body.is_empty() {
            let mut reader = Reader { rest: self.body };
            let read = match find(route.fields, route.body) {
                Some(map) => self.read_map(map, entries_max, &mut reader, &mut wire),
                None => self
                    .read_message(route.fields, None, &in_query, &mut reader, &mut wire)
                    .map(|in_body| set = in_body),
            };
            read.and_then(|()| reader.end())
                .map_err(|error| errors::in_body(error, self, reader.rest))?;
        }
        set.extend(in_query);
        check_oneofs(&set)?;

        // In protobuf, the last value of a field wins.
        wire.append(&overrides);
        if let Some(field) = find(route.fields, route.variable) {
            wire.parameter(field, field.name, self.variable)?;
        }
        Ok(wire)
    }

    fn read_query(&self, wire: &mut Wire) -> Result<FieldSet> {
        if self.query.len() > QUERY_BYTES_MAX || fields::pairs(self.query).count() > PARAMETERS_MAX
        {
            let message = format!(
                "the query exceeds the size limit of {QUERY_BYTES_MAX} bytes or {PARAMETERS_MAX} parameters; send the fields in the body of a POST"
            );
            return Err(Error::new(Reason::InvalidRequest, message));
        }

        let mut set = FieldSet::new();
        let mut pointers = Vec::new();
        for (name, encoded) in fields::pairs(self.query) {
            let spaced = encoded.replace('+', " ");
            let Some((name, value)) = paths::decode(name).zip(paths::decode(&spaced)) else {
                return Err(errors::undecodable(name, encoded));
            };

            // A dotted name, such as `roles.names`, sets a part of a message or a map.
            let unknown = || errors::unknown_parameter(self.route, &name);
            let mut parts = name.splitn(2, '.');
            let field = parts.next().and_then(|outer| find(self.route.fields, outer));
            let field = field.ok_or_else(unknown)?;
            match (field.kind, parts.next()) {
                (Kind::Map, Some(key)) => wire.entry(field, key, &value),
                (Kind::Message(inner), Some(part)) if !field.is_list => {
                    let inner = find(inner, part).ok_or_else(unknown)?;
                    wire.nested(field, |wire| wire.parameter(inner, &name, &value))?;
                }
                (Kind::Map, _) | (_, Some(_)) => return Err(unknown()),
                _ if errors::body_example(self.route, field.name).is_some() => {
                    return Err(unknown());
                }
                // Unlike a projection, totals would also report the list itself as a field.
                _ if field.name == "fields" && self.route.rpc == "Aggregate" => {
                    for pointer in fields::split_pointers(&value) {
                        wire.parameter(field, field.name, pointer)?;
                    }
                }
                _ if field.name == "fields" => pointers.push(value.into_owned()),
                _ if matches!(field.name, "sort" | "ignoreCase" | "asTime")
                    && value.contains(',') =>
                {
                    return Err(errors::ambiguous_list(&name));
                }
                _ if !field.is_list && has(&set, field.name) => {
                    return Err(errors::duplicate(&name));
                }
                _ => {
                    self.check_path(field, || paths::decode(encoded).unwrap_or_default())?;
                    wire.parameter(field, &name, &value)?;
                }
            }
            set.push(field);
        }

        if let Some(field) = find(self.route.fields, "fields") {
            for pointer in fields::split_pointer_lists(&pointers, self.body.len()) {
                wire.parameter(field, field.name, &pointer)?;
            }
        }
        Ok(set)
    }

    /// Rejects a key or lease id that differs from the one in the path. The names of users and roles
    /// are overridden instead, so that a client can copy one to another path.
    fn check_path<'a>(&self, field: &Field, value: impl FnOnce() -> Cow<'a, str>) -> Result<()> {
        let name = self.route.variable;
        if field.name != name || paths::is_for_admins(self.route.prefix) || value() == self.variable
        {
            return Ok(());
        }

        let reason = if name == "key" { Reason::InvalidKey } else { Reason::InvalidRequest };
        let message = format!(
            "the {name} in the request differs from the {name} in the path; give the {name} only in the path"
        );
        Err(Error::new(reason, message).with("field", name))
    }

    /// Reads a JSON object, but skips the fields that are `in_query`.
    fn read_message(
        &self,
        fields: &'static [Field],
        parent: Option<&Location<'_>>,
        in_query: &[&Field],
        reader: &mut Reader<'_>,
        wire: &mut Wire,
    ) -> Result<FieldSet> {
        let mut set = FieldSet::new();
        reader.object(|reader, Text(name)| {
            if !self.is_embedded(&name) && reader.take("null") {
                return Ok(());
            }

            let at = Location { parent, name: &name, index: None };
            let field = find(fields, &name)
                .ok_or_else(|| errors::unknown_member(self.route, fields, &at))?;
            if has(&set, field.name) {
                return Err(errors::duplicate(&at));
            }
            set.push(field);

            if has(in_query, field.name) {
                return self.skip_overridden(field, reader);
            }
            if parent.is_none() {
                let mut ahead = *reader;
                self.check_path(field, || ahead.raw().map_or_default(fields::unquoted).into())?;
            }

            if !field.is_list {
                self.read_value(field, &at, reader, wire)
            } else if reader.is_at("[") {
                reader.sequence("[", "]", |reader, index| {
                    self.read_value(field, &Location { index: Some(index), ..at }, reader, wire)
                })
            } else {
                Err(errors::invalid_member(field, &at, reader.raw()?.get()))
            }
        })?;

        if has(&set, "value") && has(&set, "raw") {
            return Err(errors::value_and_raw(parent));
        }
        Ok(set)
    }

    /// Skips the body's value of a field that the query sets too, and rejects a conflict.
    fn skip_overridden(&self, field: &Field, reader: &mut Reader<'_>) -> Result<()> {
        let json = reader.raw()?;
        if QUERY_OVERRIDES.contains(&self.route.rpc) {
            return Ok(());
        }

        let in_body = if self.is_embedded(field.name) {
            json.get().to_owned()
        } else {
            fields::unquoted(json)
        };
        for (name, value) in fields::parameters(self.query) {
            if is_named(field, &name) && !is_same_value(field, &value, &in_body) {
                let message = format!("{name} has one value in the query and another in the body");
                return Err(Error::new(Reason::InvalidRequest, message).with("field", name));
            }
        }
        Ok(())
    }

    /// Reads a singular field, or one item of a list.
    fn read_value(
        &self,
        field: &Field,
        at: &Location<'_>,
        reader: &mut Reader<'_>,
        wire: &mut Wire,
    ) -> Result<()> {
        let mut start = *reader;
        let written = match field.kind {
            Kind::Message(inner) if reader.is_at("{") => {
                return wire.nested(field, |wire| {
                    check_oneofs(&self.read_message(inner, Some(at), &[], reader, wire)?)
                });
            }
            _ if self.is_embedded(field.name) => wire.quoted(field, reader.raw()?.get()),
            _ if reader.is_at("\"") => wire.quoted(field, &reader.string()?.0),
            _ => wire.literal(field, reader.raw()?.get()),
        };
        match written {
            Some(()) => Ok(()),
            None => Err(errors::invalid_member(field, at, start.raw()?.get())),
        }
    }

    /// Reads the body of a batch, which maps keys to documents.
    fn read_map(
        &self,
        field: &Field,
        entries_max: usize,
        reader: &mut Reader<'_>,
        wire: &mut Wire,
    ) -> Result<()> {
        let mut keys = HashSet::new();
        let mut duplicate = None;
        let mut count = 0;
        reader.object(|reader, Text(key)| {
            count += 1;
            if count > entries_max {
                // Keep counting, so that the error has the actual number.
                return reader.raw().map(drop);
            }

            match self.values {
                ValueForm::Embedded => wire.entry(field, &key, reader.raw()?.get()),
                ValueForm::Quoted if reader.is_at("\"") => {
                    wire.entry(field, &key, &reader.string()?.0);
                }
                ValueForm::Quoted => return Err(errors::unquoted_entry(&key)),
            }
            duplicate = duplicate.take().or_else(|| keys.replace(key));
            Ok(())
        })?;

        if count > entries_max {
            return validate::batch_entries(count, entries_max);
        }
        duplicate.map_or(Ok(()), |key| Err(errors::duplicate_key(&key)))
    }

    fn is_embedded(&self, name: &str) -> bool {
        self.values == ValueForm::Embedded && embedded::FIELDS.contains(&name)
    }
}

/// Parses a transaction as `POST /api/v1/txn` does.
pub fn parse_txn(body: &[u8]) -> std::result::Result<TxnRequest, String> {
    serde_json::from_slice::<Members<'_>>(body)
        .map_err(|error| json_syntax::explain(&error, body))?;

    let route = ROUTES.iter().find(|route| route.rpc == "Txn").expect("Txn has a route");
    let input = Input { route, variable: "", query: "", body, values: ValueForm::Quoted };
    input
        .decode(usize::MAX)
        .and_then(Wire::into_message)
        .map_err(|error| error.message().to_owned())
}

fn check_oneofs(set: &[&Field]) -> Result<()> {
    for (index, Field { name, oneof, .. }) in set.iter().enumerate() {
        if oneof.is_some() && set[..index].iter().any(|it| it.oneof == *oneof && it.name != *name) {
            let message = format!(
                "{name} conflicts with another field of the same object; set only one of them"
            );
            return Err(Error::new(Reason::InvalidRequest, message).with("field", name));
        }
    }
    Ok(())
}

fn find(fields: &'static [Field], name: &str) -> Option<&'static Field> {
    fields.iter().find(|field| is_named(field, name))
}

fn is_named(field: &Field, name: &str) -> bool {
    field.name == name || field.proto_name == name
}

fn is_same_value(field: &Field, first: &str, second: &str) -> bool {
    let full_name = |text| fields::enum_name(field.proto_name, text);
    first == second
        || (matches!(field.kind, Kind::Enum(_)) && full_name(first) == full_name(second))
}

fn has(set: &[&Field], name: &str) -> bool {
    set.iter().any(|field| field.name == name)
}
