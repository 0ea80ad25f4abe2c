//! Describes for the audit log what an admin call changed, by comparing the states before and after
//! the change. For example: `user ada: disabled false -> true; token 3f2a9c0d1e8b7a65: deleted`.

use std::collections::{BTreeMap, BTreeSet};

use kvstore_core::access::{Document, TokenHash};
use serde::Serialize;
use serde_json::Value;

/// Maximum logged length of one value, in characters. Limiting each value instead of the whole
/// description means that a long value cannot hide the change of another field.
const VALUE_MAX: usize = 4_096;

/// The name of the field that holds the author and time of a change. Descriptions omit this field,
/// because the audit entry already has that information.
const CHANGE_RECORD: &str = "changed";

/// Describes how users, roles and tokens differ between `before` and `after`. Tokens are identified
/// by their id.
pub(super) fn of_users(before: &Document, after: &Document) -> String {
    let token = |hash: &str| TokenHash::parse(hash).map_or_default(|hash| hash.id());
    let mut changes = entries(&before.roles, &after.roles, |name| format!("role {name}"));
    changes.extend(entries(&before.users, &after.users, |name| format!("user {name}")));
    changes.extend(entries(&before.tokens, &after.tokens, |hash| format!("token {}", token(hash))));
    changes.extend(after.users.keys().filter_map(|name| of_password(before, after, name)));

    let old = before.certificate_rules();
    let new = after.certificate_rules();
    changes.extend(entries(&old.revoked, &new.revoked, |id| format!("revocation of {id}")));
    changes.extend(entries(&old.allowed, &new.allowed, |id| format!("exemption of {id}")));
    changes.join("; ")
}

fn of_password(before: &Document, after: &Document, user: &str) -> Option<String> {
    let change = match (before.password(user), after.password(user)) {
        (old, new) if old == new => return None,
        (None, _) => "set",
        (_, None) => "removed",
        _ => "changed",
    };
    Some(format!("user {user}: password {change}"))
}

fn entries<K: Ord, T: Serialize + PartialEq>(
    before: &BTreeMap<K, T>,
    after: &BTreeMap<K, T>,
    label: impl Fn(&K) -> String,
) -> Vec<String> {
    let names: BTreeSet<&K> = before.keys().chain(after.keys()).collect();
    let describe = |name: &K| {
        let change = match (before.get(name), after.get(name)) {
            (before, after) if before == after => return None,
            (_, None) => "deleted".to_owned(),
            (None, Some(after)) => format!("created with {}", of_fields(None, after)),
            (before, Some(after)) => of_fields(before, after),
        };
        (!change.is_empty()).then(|| format!("{}: {change}", label(name)))
    };
    names.into_iter().filter_map(describe).collect()
}

/// Lists the fields that differ between two values. Without `before`, lists all fields of `after`.
pub fn of_fields<T: Serialize>(before: Option<&T>, after: &T) -> String {
    let fields = |value: &T| match serde_json::to_value(value) {
        Ok(Value::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    };
    let (before, after) = (before.map(fields), fields(after));
    let names = before.iter().flat_map(|fields| fields.keys()).chain(after.keys());
    let names: BTreeSet<&String> = names.filter(|name| *name != CHANGE_RECORD).collect();
    let describe = |name: &String| {
        let new = after.get(name);
        match before.as_ref().map(|fields| fields.get(name)) {
            None => Some(format!("{name} {}", shortened(new))),
            Some(old) if old == new => None,
            Some(old) => Some(format!("{name} {} -> {}", shortened(old), shortened(new))),
        }
    };
    names.into_iter().filter_map(describe).collect::<Vec<_>>().join(", ")
}

/// Describes one text field of a request.
pub fn of_field(name: &str, value: &str) -> String {
    format!("{name} {}", shortened(Some(&value.into())))
}

fn shortened(value: Option<&Value>) -> String {
    let mut text = value.unwrap_or(&Value::Null).to_string();
    if let Some((end, _)) = text.char_indices().nth(VALUE_MAX) {
        text.replace_range(end.., "...");
    }
    text
}

#[cfg(test)]
mod tests {
    use kvstore_core::access::{ChangeRecord, Role};

    use super::*;

    #[test]
    fn only_differences_are_listed_and_a_long_value_hides_none() {
        let with = |role: Role| {
            let mut document = Document::default();
            document.set_role("r", role).expect("legal");
            document
        };
        let before = with(Role::default());
        let touched = ChangeRecord { by: "ada".to_owned(), at: 1 };
        assert_eq!(of_users(&before, &with(Role { changed: touched, ..Role::default() })), "");
        assert_eq!(of_users(&before, &Document::default()), "role r: deleted");
        let read = vec!["é".repeat(2_000); 200];
        let wider = with(Role { read, write: vec![String::new()], ..Role::default() });
        let changes = of_users(&before, &wider);
        assert!(changes.ends_with(r#"..., write [] -> [""]"#) && changes.len() < 3 * VALUE_MAX);
    }
}
