//! Derives the definitions of the released Rust modules from `proto/`, by removing the additions that
//! would break a Rust program. `released.txt` records the definitions that cannot grow.

use std::collections::HashMap;

use protox::prost_reflect::prost_types::source_code_info::Location;
use protox::prost_reflect::prost_types::{FileDescriptorProto, FileDescriptorSet};

/// Field numbers in `descriptor.proto`, which make up the paths of source locations.
const MESSAGES: i32 = 4;
const ENUMS: i32 = 5;
const SERVICES: i32 = 6;
/// The fields of a message, the values of an enum, or the RPCs of a service.
const MEMBERS: i32 = 2;

/// The lines of `released.txt`, by qualified name.
pub(crate) struct Record(HashMap<&'static str, Entry>);

struct Entry {
    kind: &'static str,
    members: Vec<&'static str>,
}

impl Record {
    pub(crate) fn load() -> Self {
        let mut entries = HashMap::new();
        let lines = include_str!("released.txt").lines();
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let words: Vec<_> = line.split(' ').collect();
            let [kind @ ("exhaustive" | "pinned" | "service" | "closed"), name, ref members @ ..] =
                words[..]
            else {
                panic!("released.txt has an invalid line: {line}");
            };

            let previous = entries.insert(name, Entry { kind, members: members.to_vec() });
            assert!(previous.is_none(), "released.txt lists {name} twice");
        }
        Self(entries)
    }

    /// True if the line of the definition `name` lists `member`.
    pub(crate) fn lists(&self, package: &str, name: &str, member: &str) -> bool {
        self.entry(package, name).is_some_and(|entry| entry.members.contains(&member))
    }

    /// Returns the released part of the `current` definitions.
    pub(crate) fn freeze(&self, current: &FileDescriptorSet) -> FileDescriptorSet {
        let mut released = current.clone();
        for file in &mut released.file {
            self.freeze_file(file);
        }
        released
    }

    /// Makes every message, oneof and enum `#[non_exhaustive]`, unless it was released without that.
    pub(crate) fn mark_non_exhaustive(
        &self,
        mut builder: tonic_prost_build::Builder,
        released: &FileDescriptorSet,
    ) -> tonic_prost_build::Builder {
        for file in &released.file {
            let package = file.package();
            let messages = file.message_type.iter().map(|it| &it.name);
            let enums = file.enum_type.iter().map(|it| &it.name);

            for name in messages.chain(enums).flatten() {
                if self.entry(package, name).is_none_or(|entry| entry.kind != "exhaustive") {
                    builder =
                        builder.type_attribute(format!(".{package}.{name}"), "#[non_exhaustive]");
                }
            }
        }
        builder
    }

    fn entry(&self, package: &str, name: &str) -> Option<&Entry> {
        self.0.get(format!("{package}.{name}").as_str())
    }

    fn freeze_file(&self, file: &mut FileDescriptorProto) {
        let package = file.package().to_owned();
        let is_closed = self.0.contains_key(package.as_str());
        let entry = |name: &str| self.entry(&package, name);
        let mut comments = Comments(&mut file.source_code_info.get_or_insert_default().location);

        if is_closed {
            comments.retain(&[MESSAGES], &mut file.message_type, |it| entry(it.name()).is_some());
            comments.retain(&[ENUMS], &mut file.enum_type, |it| entry(it.name()).is_some());
            comments.retain(&[SERVICES], &mut file.service, |it| entry(it.name()).is_some());
        }

        for (message, index) in file.message_type.iter_mut().zip(0..) {
            let Some(Entry { members, .. }) = entry(message.name()) else { continue };
            let path = [MESSAGES, index, MEMBERS];
            comments.retain(&path, &mut message.field, |it| members.contains(&it.name()));
            assert_eq!(message.field.len(), members.len(), "{} lost a field", message.name());
        }

        for (values, index) in file.enum_type.iter_mut().zip(0..) {
            let Some(Entry { members, .. }) = entry(values.name()) else { continue };
            let path = [ENUMS, index, MEMBERS];
            comments.retain(&path, &mut values.value, |it| members.contains(&it.name()));
            assert_eq!(values.value.len(), members.len(), "{} lost a value", values.name());
        }

        for (service, index) in file.service.iter_mut().zip(0..) {
            let name = service.name().to_owned();
            // A response stream needs an associated type in the trait, which cannot have a default.
            comments.retain(&[SERVICES, index, MEMBERS], &mut service.method, |rpc| {
                self.lists(&package, &name, rpc.name()) || !(is_closed || rpc.server_streaming())
            });
        }
        comments.retain(&[SERVICES], &mut file.service, |service| !service.method.is_empty());
    }
}

/// The comments of a file, which refer to definitions by their indexes in lists.
struct Comments<'a>(&'a mut Vec<Location>);

impl Comments<'_> {
    /// Like [`Vec::retain`] on the list at `path`, but the remaining items keep their comments.
    fn retain<T>(&mut self, path: &[i32], items: &mut Vec<T>, keep: impl Fn(&T) -> bool) {
        let mut index = 0;
        items.retain(|item| {
            let is_kept = keep(item);
            if is_kept {
                index += 1;
            } else {
                self.remove(path, index);
            }
            is_kept
        });
    }

    fn remove(&mut self, path: &[i32], removed: i32) {
        let index_of = |location: &Location| location.path.strip_prefix(path)?.first().copied();
        self.0.retain(|location| index_of(location) != Some(removed));
        for location in self.0.iter_mut().filter(|location| index_of(location) > Some(removed)) {
            location.path[path.len()] -= 1;
        }
    }
}
