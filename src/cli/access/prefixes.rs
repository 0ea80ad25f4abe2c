//! Converts the prefixes of roles for etcd mode, in which each character of a native key is one byte
//! of an etcd key. Roles store native prefixes, so `ü` as etcd's clients send it is `Ã¼` in a role.

use kvstore_backup::etcd_mode_of;
use kvstore_core::command::etcd::notation;
use kvstore_net::Client;
use kvstore_net::proto::admin::{GetKeyspaceRequest, SetRoleRequest};
use kvstore_tools::error::Result;

use crate::admin::InspectArgs;

/// True if all prefixes are ASCII, and so mean the same in both modes.
pub(super) fn is_ascii<'a>(mut prefixes: impl Iterator<Item = &'a String>) -> bool {
    prefixes.all(|prefix| prefix.is_ascii())
}

/// In etcd mode, makes each prefix of the role cover the etcd keys that start with the same text.
pub(super) async fn add_etcd_spellings(client: &Client, role: &mut SetRoleRequest) -> Result<()> {
    if is_ascii(role.read.iter().chain(&role.write)) || !etcd_mode_of(client).await?.enabled {
        return Ok(());
    }

    for prefixes in [&mut role.read, &mut role.write] {
        let typed = std::mem::take(prefixes);
        for spelling in typed.iter().flat_map(|prefix| spellings(prefix)) {
            if !prefixes.contains(&spelling) {
                prefixes.push(spelling);
            }
        }
    }
    Ok(())
}

/// Returns the native prefixes for the text `typed`.
fn spellings(typed: &str) -> Vec<String> {
    let encoded = typed.bytes().map(char::from).collect();
    let bytes: Option<Vec<u8>> = typed.chars().map(|it| u8::try_from(it).ok()).collect();

    match bytes.map(String::from_utf8) {
        // No native key has a character above U+00FF.
        None => vec![encoded],
        // The text is ASCII or already encoded, as in the JSON output of `role list`.
        Some(Ok(_)) => vec![typed.to_owned()],
        // Clients of the native API keep their access to the keys with this text.
        Some(Err(_)) => vec![encoded, typed.to_owned()],
    }
}

/// Formats prefixes for a table.
pub(super) struct PrefixFormat {
    is_etcd: bool,
}

impl PrefixFormat {
    /// Requests the cluster's mode if it matters.
    pub(super) async fn of(look: &InspectArgs, is_ascii: bool) -> Self {
        if is_ascii {
            return Self { is_etcd: false };
        }

        let keyspace = look.connection.client().get_keyspace(GetKeyspaceRequest::default()).await;
        Self { is_etcd: keyspace.is_ok_and(|keyspace| keyspace.etcd_mode) }
    }

    pub(super) fn list(&self, prefixes: &[String]) -> String {
        prefixes.iter().map(|prefix| self.quoted(prefix)).collect::<Vec<_>>().join(" ")
    }

    fn quoted(&self, prefix: &str) -> String {
        if !self.is_etcd || prefix.is_ascii() {
            format!("{prefix:?}")
        } else if prefix.chars().all(|character| u8::try_from(character).is_ok()) {
            format!("\"{}\"", notation::display(prefix))
        } else {
            format!("{prefix:?} (matches no key; set the role again)")
        }
    }
}
