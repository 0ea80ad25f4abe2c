//! Writes the definition of an index as a shell command.

use kvstore_json::{Field, Pointer};

use super::IndexDefinition;
use crate::cluster::KeyGroups;

impl IndexDefinition {
    /// Returns the command that creates this index, quoted for a POSIX shell.
    pub fn create_command(&self) -> String {
        let mut words = vec![format!("kvstore index create {}", self.name)];
        if let Some(pattern) = &self.pattern {
            words.push(shell_option("pattern", pattern.as_str()));
        } else if !self.prefix.is_empty() {
            words.push(shell_option("prefix", &self.prefix));
        }

        let mut pointers = self.pointers.iter().map(Pointer::as_str);
        // In a list of fields, these characters end a pointer.
        let ends_field = |it: char| it.is_whitespace() || "=!<>,()".contains(it);
        if pointers.any(|pointer| pointer.is_empty() || pointer.contains(ends_field)) {
            words.extend(self.fields.iter().map(|field| shell_option("field", &field.to_string())));
        } else {
            let names: Vec<_> = self.fields.iter().map(short_expression).collect();
            words.push(shell_option("fields", &names.join(",")));
        }

        if let Some(KeyGroups { delimiter, segments }) = self.partition {
            if self.pattern.is_none() {
                words.push(format!("--segments {segments}"));
            }
            if self.pattern.is_none() || delimiter != '/' {
                words.push(shell_option("delimiter", &delimiter.to_string()));
            }
        }
        words.join(" ")
    }
}

/// Returns `field` as it is written in the option `--fields`.
fn short_expression(field: &Field) -> String {
    let mut text = field_name(field.pointer().as_str()).to_owned();
    if field.is_each() {
        text = format!("each({text})");
    }
    if let Some(function) = field.collation().function() {
        text = format!("{function}({text})");
    }
    if field.is_descending() {
        text.insert(0, '-');
    }
    text
}

/// Returns the plain name of a simple top-level member, or else the pointer.
fn field_name(pointer: &str) -> &str {
    let name = &pointer[1..];
    let is_simple = name.starts_with(|first: char| first.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_simple { name } else { pointer }
}

fn shell_option(name: &str, value: &str) -> String {
    let separator = if value.starts_with('-') { '=' } else { ' ' };
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/,._-:".contains(&byte);

    if !value.is_empty() && value.bytes().all(is_plain) {
        format!("--{name}{separator}{value}")
    } else {
        format!("--{name}{separator}'{}'", value.replace('\'', r"'\''"))
    }
}
