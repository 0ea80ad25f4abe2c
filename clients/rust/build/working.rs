//! Generates the working module of a protobuf package, which has everything in `proto/`. It copies the
//! definitions that differ from the released module, and re-exports the others.

use std::collections::BTreeSet;
use std::error::Error;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use heck::{ToSnakeCase as _, ToUpperCamelCase as _};
use protox::prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};

/// A function body that converts `source` like a call between an older and a newer program.
const TRANSCODE: &str = r#"
    let encoded = ::prost::Message::encode_to_vec(&source);
    ::prost::Message::decode(&encoded[..]).expect("both types have the same encoding")
"#;

/// The current and the released definitions of a package, which consists of one file.
pub(crate) struct Package<'a> {
    /// The current definitions, with their imports.
    files: &'a FileDescriptorSet,
    current: &'a FileDescriptorProto,
    pub(crate) released: &'a FileDescriptorProto,
    /// The messages, enums and services that differ, by paths such as `.kvstore.raft.v1.Hello`.
    pub(crate) copies: BTreeSet<String>,
}

impl<'a> Package<'a> {
    /// Finds the definitions of the package `name` that have grown, or that use one that has.
    pub(crate) fn compare(
        name: &str,
        files: &'a FileDescriptorSet,
        released: &'a FileDescriptorSet,
    ) -> Self {
        let current = only_file(files, name);
        let released = only_file(released, name);
        let path = |definition: &str| format!(".{name}.{definition}");

        let enums = current.enum_type.iter().filter(|it| !released.enum_type.contains(it));
        let mut copies: BTreeSet<_> = enums.map(|it| path(it.name())).collect();

        // Every pass but the last adds a message.
        let mut has_added = true;
        while has_added {
            has_added = false;
            for message in &current.message_type {
                if !released.message_type.contains(message) || uses_any(message, &copies) {
                    has_added |= copies.insert(path(message.name()));
                }
            }
        }

        for service in &current.service {
            let mut types =
                service.method.iter().flat_map(|it| [it.input_type(), it.output_type()]);
            if !released.service.contains(service) || types.any(|it| copies.contains(it)) {
                copies.insert(path(service.name()));
            }
        }
        Self { files, current, released, copies }
    }

    /// True if the working module has its own copy of the message, enum or service `name`.
    pub(crate) fn is_copied(&self, name: &str) -> bool {
        self.copies.contains(&self.path(name))
    }

    /// Writes the working module to `PACKAGE.rs` in `directory`. `released_module` is a Rust path that
    /// starts with `crate`.
    pub(crate) fn generate(
        &self,
        builder: tonic_prost_build::Builder,
        has_server: bool,
        released_module: &str,
        directory: &Path,
    ) -> Result<(), Box<dyn Error>> {
        let file = directory.join(format!("{}.rs", self.current.package()));
        fs::create_dir_all(directory)?;

        let mut code = String::new();
        if !self.copies.is_empty() {
            let builder = builder.build_server(has_server).out_dir(directory);
            self.generate_copies(builder, released_module)?;
            crate::erasure::erase_unary_rpcs(&file)?;
            code = fs::read_to_string(&file)?;
        }

        for item in self.shared_items(has_server) {
            writeln!(code, "pub use {released_module}::{item};")?;
        }
        for message in self.released.message_type.iter().filter(|it| self.is_copied(it.name())) {
            code += &conversions(message, &self.copies, released_module);
        }
        Ok(fs::write(file, code)?)
    }

    fn generate_copies(
        &self,
        mut builder: tonic_prost_build::Builder,
        released_module: &str,
    ) -> std::io::Result<()> {
        for name in self.shared_types() {
            let rust_path = format!("{released_module}::{}", name.to_upper_camel_case());
            builder = builder.extern_path(self.path(name), rust_path);
        }

        // The other packages of kvstore are left out, because their modules would be overwritten.
        let imports = self.files.file.iter().filter(|it| it.package().starts_with("google."));
        let mut own = self.current.clone();
        own.service.retain(|service| self.is_copied(service.name()));
        // Comments refer to services by index, so they would describe the wrong service.
        if own.service.len() < self.current.service.len() {
            own.source_code_info = None;
        }
        builder.compile_fds(FileDescriptorSet { file: imports.cloned().chain([own]).collect() })
    }

    fn path(&self, name: &str) -> String {
        format!(".{}.{name}", self.current.package())
    }

    /// Returns the names of the messages and enums that are the same in both modules.
    fn shared_types(&self) -> impl Iterator<Item = &String> {
        let messages = self.released.message_type.iter().map(|it| &it.name);
        let enums = self.released.enum_type.iter().map(|it| &it.name);
        messages.chain(enums).flatten().filter(|name| !self.is_copied(name))
    }

    /// Returns the Rust types and modules to re-export.
    fn shared_items(&self, has_server: bool) -> Vec<String> {
        let mut items: Vec<_> = self.shared_types().map(|it| it.to_upper_camel_case()).collect();

        for message in self.released.message_type.iter().filter(|it| !self.is_copied(it.name())) {
            if has_module(message) {
                items.push(message.name().to_snake_case());
            }
        }

        for service in self.released.service.iter().filter(|it| !self.is_copied(it.name())) {
            let name = service.name().to_snake_case();
            items.push(format!("{name}_client"));
            items.extend(has_server.then(|| format!("{name}_server")));
        }
        items
    }
}

fn only_file<'a>(files: &'a FileDescriptorSet, package: &str) -> &'a FileDescriptorProto {
    let matches: Vec<_> = files.file.iter().filter(|file| file.package() == package).collect();
    let [file] = matches[..] else { panic!("{package} must consist of one file") };
    let is_fixed = |import: &String| import.starts_with("google/") || import == "etcd/mvcc.proto";
    assert!(
        file.dependency.iter().all(is_fixed),
        "{package} may import only files that never grow, because packages are compared separately"
    );
    file
}

/// True if a field of `message`, or the value of one of its maps, has one of the `types`.
fn uses_any(message: &DescriptorProto, types: &BTreeSet<String>) -> bool {
    message.field.iter().any(|field| types.contains(field.type_name()))
        || message.nested_type.iter().any(|nested| uses_any(nested, types))
}

/// True if prost generates a module for the oneofs or nested types of `message`.
fn has_module(message: &DescriptorProto) -> bool {
    message.field.iter().any(|field| field.oneof_index.is_some() && !field.proto3_optional())
        || !message.enum_type.is_empty()
        || !message.nested_type.iter().all(is_map)
}

fn is_map(message: &DescriptorProto) -> bool {
    message.options.as_ref().is_some_and(|it| it.map_entry == Some(true))
}

/// Returns the conversions between the two types of the released `message`. They move the fields if
/// those have the same types on both sides, and otherwise encode and decode the message.
fn conversions(
    message: &DescriptorProto,
    copies: &BTreeSet<String>,
    released_module: &str,
) -> String {
    let name = message.name().to_upper_camel_case();
    let is_movable = !uses_any(message, copies) && message.nested_type.iter().all(is_map);
    let convert = |from, to| {
        if is_movable { move_fields(message, from, to) } else { TRANSCODE.to_owned() }
    };

    let to_working = convert(released_module, "self");
    let to_released = convert("self", released_module);
    format!(
        "
#[allow(unreachable_patterns, unused)]
impl From<{released_module}::{name}> for {name} {{
    fn from(source: {released_module}::{name}) -> Self {{
        {to_working}
    }}
}}
#[allow(unreachable_patterns, unused)]
impl {name} {{
    /// Converts to the released type, and drops the fields that it lacks.
    pub fn into_released(self) -> {released_module}::{name} {{
        let source = self;
        {to_released}
    }}
}}
"
    )
}

/// Returns a function body that moves the fields of `source`, whose type is in the module `from`,
/// into the type in the module `to`.
fn move_fields(message: &DescriptorProto, from: &str, to: &str) -> String {
    let type_name = message.name().to_upper_camel_case();
    let mut lines = vec![format!("let mut target = {to}::{type_name}::default();")];

    let (variants, fields): (Vec<_>, Vec<_>) =
        message.field.iter().partition(|it| it.oneof_index.is_some() && !it.proto3_optional());
    for field in fields {
        lines.push(format!("target.r#{0} = source.r#{0};", field.name().to_snake_case()));
    }

    let module = message.name().to_snake_case();
    for (index, oneof) in (0..).zip(&message.oneof_decl) {
        let own: Vec<_> = variants.iter().filter(|it| it.oneof_index == Some(index)).collect();
        if own.is_empty() {
            continue;
        }

        let oneof_type = oneof.name().to_upper_camel_case();
        lines.push(format!("target.r#{0} = match source.r#{0} {{", oneof.name().to_snake_case()));
        for variant in own {
            let path = format!("{module}::{oneof_type}::{}", variant.name().to_upper_camel_case());
            lines.push(format!("Some({from}::{path}(it)) => Some({to}::{path}(it)),"));
        }
        lines.push("_ => None };".to_owned());
    }

    lines.push("target".to_owned());
    lines.join("\n")
}
