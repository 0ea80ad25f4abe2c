//! Gives default bodies to the methods that a service has gained, so that earlier implementations
//! of its gRPC and REST traits compile.
//!
//! tonic's `generate_default_stubs` is unsuitable, because it removes the associated stream types.

use std::path::Path;
use std::{fs, io};

use heck::ToSnakeCase as _;
use protox::prost_reflect::prost_types::FileDescriptorProto;

use crate::released::Record;

/// Gives `body` to the trait methods in the generated `file`, except those that `record` lists.
pub(crate) fn add(
    file: &Path,
    definitions: &FileDescriptorProto,
    record: &Record,
    body: &str,
) -> io::Result<()> {
    let mut code = fs::read_to_string(file)?;

    for service in &definitions.service {
        for rpc in &service.method {
            // A REST trait declares only the RPCs that have a route.
            if !record.lists(definitions.package(), service.name(), rpc.name())
                && let Some((start, end)) = find_declaration(&code, service.name(), rpc.name())
            {
                code.replace_range(end..=end, &format!(" {{ {body} }}"));
                code.insert_str(start, "#[allow(unused_variables)] ");
            }
        }
    }

    fs::write(file, code)
}

/// Returns the offsets of the first keyword and the final semicolon of a method's declaration.
fn find_declaration(code: &str, service: &str, rpc: &str) -> Option<(usize, usize)> {
    let in_trait = code.find(&format!("pub trait {service}"))?;
    let method = rpc.to_snake_case();

    // tonic formats its output, and rest_over_grpc separates all tokens with spaces.
    let forms = [format!("async fn {method}("), format!("fn {method} (")];
    let start = in_trait + forms.iter().find_map(|form| code[in_trait..].find(form))?;
    let end = start + code[start..].find([';', '{'])?;
    code[end..].starts_with(';').then_some((start, end))
}
