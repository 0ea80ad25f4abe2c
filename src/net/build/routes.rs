//! Generates the table of `proto::routes` from the `google.api.http` annotations. The build fails on
//! a request that the REST decoder does not support.

use protox::prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor,
};

use crate::openapi::WITH_DOCUMENTS;

/// Maximum nesting depth of a request message, which bounds the decoder's recursion.
const DEPTH_MAX: usize = 8;

/// Returns a Rust expression of type `&[Route]`.
pub(crate) fn generate(pool: &DescriptorPool) -> String {
    let http = pool.get_extension_by_name("google.api.http").expect("kv.proto imports it");
    let mut routes = Vec::new();
    for service in pool.services() {
        for rpc in service.methods() {
            if let Some(rule) = rpc.options().get_extension(&http).as_message() {
                add_routes(&rpc, rule, &mut routes);
            }
        }
    }
    format!("&[{}]", routes.join(",\n"))
}

fn add_routes(rpc: &MethodDescriptor, rule: &DynamicMessage, routes: &mut Vec<String>) {
    let get = |name| rule.get_field_by_name(name).expect("a field of HttpRule");
    let text = |name| get(name).as_str().expect("a string field").to_owned();
    let methods = ["get", "put", "post", "patch", "delete"];
    let Some(method) = methods.into_iter().find(|it| rule.has_field_by_name(it)) else { return };

    let template = text(method);
    let (prefix, rest) = template.split_once("/{").unwrap_or((&template, ""));
    let (variable, suffix) = rest.split_once('}').unwrap_or_default();
    assert!(!suffix.contains('{'), "{template} has more than one variable");
    routes.push(format!(
        "Route {{ rpc: {:?}, method: {:?}, prefix: {prefix:?}, variable: {variable:?}, \
         suffix: {suffix:?}, body: {:?}, has_documents: {}, fields: {} }}",
        rpc.name(),
        method.to_uppercase(),
        text("body"),
        WITH_DOCUMENTS.contains(&rpc.name()),
        fields(&rpc.input(), 0),
    ));

    for binding in get("additional_bindings").as_list().unwrap_or_default() {
        add_routes(rpc, binding.as_message().expect("an HttpRule"), routes);
    }
}

fn fields(message: &MessageDescriptor, depth: usize) -> String {
    assert!(depth < DEPTH_MAX, "{} is nested too deeply", message.name());
    let fields = message.fields().map(|field| {
        format!(
            "Field {{ name: {:?}, proto_name: {:?}, number: {}, is_list: {}, oneof: {:?}, kind: Kind::{} }}",
            field.json_name(),
            field.name(),
            field.number(),
            field.is_list(),
            field.field_descriptor_proto().oneof_index,
            kind(&field, depth),
        )
    });
    format!("&[{}]", fields.collect::<Vec<_>>().join(", "))
}

fn kind(field: &FieldDescriptor, depth: usize) -> String {
    match field.kind() {
        Kind::String => "String".to_owned(),
        Kind::Bytes => "Bytes".to_owned(),
        Kind::Bool => "Bool".to_owned(),
        Kind::Uint32 => "Unsigned(0xffff_ffff)".to_owned(),
        Kind::Uint64 => "Unsigned(u64::MAX)".to_owned(),
        Kind::Sint64 => "Signed".to_owned(),
        Kind::Enum(values) if values.values().zip(0..).all(|(it, index)| it.number() == index) => {
            let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
            format!("Enum(&{names:?})")
        }
        Kind::Message(inner) if !field.is_map() => {
            format!("Message({})", fields(&inner, depth + 1))
        }
        Kind::Message(entry) if entry.fields().all(|it| it.kind() == Kind::String) => {
            "Map".to_owned()
        }
        _ => panic!("the REST decoder does not support the type of {}", field.full_name()),
    }
}
