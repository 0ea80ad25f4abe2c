//! How commands read and print keys, values and lease ids.
//!
//! The subcommands of `kvstore etcd` use etcdctl's notation. All other commands and all JSON output
//! use the native API's notation even in etcd mode, because scripts and exports depend on it.

use std::any::TypeId;
use std::borrow::Cow;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;

use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Arg, ArgMatches, FromArgMatches as _};
use kvstore_core::command::etcd::notation::{display, parse};
use kvstore_core::types::as_text;
use kvstore_net::proto::admin::GetKeyspaceRequest;

use super::args::Connection;
use super::output::{Content, Item, RawForm, print_message, quoted, visible};

/// The ids of the arguments that hold keys or bounds.
const KEY_ARGUMENTS: [&str; 6] = ["key", "keys", "prefix", "start_of_keys", "start", "end"];

/// The commands with key arguments that `kvstore etcd` also has.
const KEY_COMMANDS: [&str; 12] = [
    "get",
    "put",
    "patch",
    "delete",
    "ls",
    "range",
    "scan",
    "count",
    "aggregate",
    "watch",
    "usage",
    "quota",
];

/// The notation of a command's text output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notation {
    Native,
    /// UTF-8 keys, text values and hexadecimal lease ids.
    Etcd,
}

impl Notation {
    /// Formats a key on one line.
    pub fn key(self, key: &str) -> Cow<'_, str> {
        match self {
            Self::Native => visible(key, false),
            Self::Etcd => display(key).into(),
        }
    }

    /// Formats a key for use in a sentence.
    pub fn quoted_key(self, key: &str) -> String {
        match self {
            Self::Native => quoted(key),
            Self::Etcd => format!("\"{}\"", display(key)),
        }
    }

    /// Formats a key and its value on one line, separated by a tab.
    pub fn item(self, item: &Item, raw_form: RawForm) -> String {
        let key = self.key(&item.key);
        if self == Self::Etcd
            && let Some(Content::Raw(bytes)) = &item.content
            && let Some(text) = as_text(bytes)
        {
            return format!("{key}\t{}", visible(text, false));
        }
        item.to_text_with(&key, raw_form)
    }

    pub fn lease(self, id: u64) -> String {
        match self {
            Self::Native => id.to_string(),
            Self::Etcd if id.cast_signed() < 0 => format!("-{:015x}", id.wrapping_neg()),
            Self::Etcd => format!("{id:016x}"),
        }
    }
}

/// Returns the parser that converts an etcd key or bound to its native form.
pub fn etcd_key() -> impl TypedValueParser<Value = String> {
    OsStringValueParser::new().map(|typed| parse(typed.as_bytes()))
}

/// Parses a lease id as etcdctl does.
pub fn etcd_lease_id(text: &str) -> Result<u64, String> {
    let id = i64::from_str_radix(text, 16).ok().filter(|id| *id != 0);
    id.map(i64::cast_unsigned).ok_or_else(|| {
        "expected a hexadecimal lease id as etcdctl prints it, such as 694d77aa9e38260f".to_owned()
    })
}

/// Adapts an argument of a native command to etcd's notation, or hides it if etcd mode rejects it.
pub fn etcd_argument(argument: Arg) -> Arg {
    let is_text = argument.get_value_parser().type_id() == TypeId::of::<String>();
    match argument.get_id().as_str() {
        id if KEY_ARGUMENTS.contains(&id) => argument.value_parser(etcd_key()),
        "delimiter" if is_text => argument.value_parser(etcd_key().try_map(|delimiter| {
            if delimiter.is_empty() { Err("the delimiter is empty") } else { Ok(delimiter) }
        })),
        "pattern" => argument.value_parser(etcd_key().try_map(|pattern| {
            if pattern.is_empty() { Err("the pattern is empty") } else { Ok(pattern) }
        })),
        "id" | "ids" | "lease" => argument.value_parser(etcd_lease_id),
        "ttl" if !argument.is_positional() => argument.hide(true),
        "at" | "comment" | "version" => argument.hide(true),
        "keep_ttl" => argument.help("Keep the key's current lease"),
        "value" => argument.help("Any text or bytes; `-` reads standard input, `@FILE` a file"),
        "raw" => argument.help("Store even valid JSON as bytes, which filters and indexes ignore"),
        _ => argument,
    }
}

/// A native command to which a person has passed a key that is not ASCII. In etcd mode, that is not
/// the key that etcdctl would send.
pub struct NativeKeyWarning {
    command: String,
    connection: Connection,
}

impl NativeKeyWarning {
    /// Returns `None` without a terminal, so that scripts make no additional call.
    pub fn of(line: &ArgMatches) -> Option<Self> {
        let (command, matches) = line.subcommand()?;
        // The arguments of `quota` belong to its subcommands.
        let matches = matches.subcommand().map_or(matches, |(_, nested)| nested);

        let ids = KEY_ARGUMENTS.into_iter().chain(["pattern"]);
        let keys = ids.filter_map(|id| matches.try_get_raw(id).ok()?);
        let is_ascii = keys.flatten().all(std::ffi::OsStr::is_ascii);
        if is_ascii || !KEY_COMMANDS.contains(&command) || !io::stderr().is_terminal() {
            return None;
        }

        let connection = Connection::from_arg_matches(matches).ok()?;
        Some(Self { command: command.to_owned(), connection })
    }

    /// Prints the warning if the cluster is in etcd mode. The command itself reports any error.
    pub async fn print(self) {
        let keyspace = self.connection.client().get_keyspace(GetKeyspaceRequest::default()).await;
        if keyspace.is_ok_and(|keyspace| keyspace.etcd_mode) {
            print_message(&format!(
                "warning: in etcd mode, this command treats each character of a key as one byte; for UTF-8 keys, use `kvstore etcd {}`",
                self.command
            ));
        }
    }
}

/// For any `data`, a printed key or lease id must parse to the same value.
#[cfg(any(test, feature = "testing"))]
pub fn check_round_trip(data: &[u8]) {
    for key in [parse(data), data.iter().copied().map(char::from).collect()] {
        let shown = display(&key);
        assert!(!shown.contains(char::is_control), "{shown:?}");
        assert_eq!(parse(shown.as_bytes()), key);
    }

    if let Ok(id) = etcd_lease_id(&String::from_utf8_lossy(data)) {
        assert_eq!(etcd_lease_id(&Notation::Etcd.lease(id)), Ok(id));
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    proptest! {
        #[test]
        fn printed_keys_can_be_typed(data in vec(select(&b"\\\\xx5cF\0\xc3\xb6\xc2\x9f\xff"[..]), 0..40)) {
            check_round_trip(&data);
        }
    }

    #[test]
    fn only_ambiguous_bytes_are_escaped() {
        for typed in ["größe/日本", r"C:\xyz", r"a\x00\xff\xc3", r"\x5cx41", r"\xe2\x80\xae"] {
            assert_eq!(display(&parse(typed.as_bytes())), typed);
        }
    }

    #[test]
    fn lease_ids_are_signed_and_padded() {
        for (id, text) in
            [(16, "0000000000000010"), (-5, "-000000000000005"), (i64::MIN, "-8000000000000000")]
        {
            assert_eq!(Notation::Etcd.lease(id.cast_unsigned()), text);
            assert_eq!(etcd_lease_id(text), Ok(id.cast_unsigned()));
        }
    }
}
