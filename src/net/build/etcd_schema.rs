//! Generates the tables of `proto::etcd_schema`. The build fails on a field type that etcd's JSON
//! gateway does not support.

use protox::prost_reflect::{DescriptorPool, FieldDescriptor, Kind, MessageDescriptor};

/// Returns Rust source that defines `MESSAGES` and `METHODS`.
pub(crate) fn generate(pool: &DescriptorPool) -> String {
    let messages: Vec<_> = pool.all_messages().collect();
    let id = |message: &MessageDescriptor| {
        let index = messages.iter().position(|it| it == message).expect("a message of the pool");
        format!("MessageType({index})")
    };

    let mut tables = Vec::new();
    for message in &messages {
        let fields: Vec<_> = message.fields().map(|field| describe(&field, &id)).collect();
        assert!(fields.len() <= 64, "the decoder tracks the fields of a message in 64 bits");
        tables.push(format!("&[{}]", fields.join(", ")));
    }

    let mut methods = Vec::new();
    for service in pool.services() {
        for rpc in service.methods() {
            methods.push(format!(
                "Method {{ path: \"/{}/{}\", request: {}, response: {}, \
                 streams_requests: {}, streams_responses: {} }}",
                service.full_name(),
                rpc.name(),
                id(&rpc.input()),
                id(&rpc.output()),
                rpc.is_client_streaming(),
                rpc.is_server_streaming(),
            ));
        }
    }

    format!(
        "static MESSAGES: &[&[Field]] = &[{}];\nstatic METHODS: &[Method] = &[{}];\n",
        tables.join(",\n"),
        methods.join(",\n"),
    )
}

fn describe(field: &FieldDescriptor, id: &dyn Fn(&MessageDescriptor) -> String) -> String {
    let kind = match field.kind() {
        Kind::String => "String".to_owned(),
        Kind::Bytes => "Bytes".to_owned(),
        Kind::Bool => "Bool".to_owned(),
        Kind::Int64 => "Int64".to_owned(),
        Kind::Uint64 => "Uint64".to_owned(),
        // An enum without names has the same JSON form, a number.
        Kind::Uint32 => "Enum(&[])".to_owned(),
        Kind::Enum(values) if values.values().zip(0..).all(|(it, index)| it.number() == index) => {
            let names: Vec<_> = values.values().map(|value| value.name().to_owned()).collect();
            format!("Enum(&{names:?})")
        }
        Kind::Message(inner) if !field.is_map() => format!("Message({})", id(&inner)),
        _ => panic!("the JSON gateway does not support the type of {}", field.full_name()),
    };

    format!(
        "Field {{ name: {:?}, json_name: {:?}, number: {}, is_list: {}, oneof: {:?}, kind: Kind::{kind} }}",
        field.name(),
        field.json_name(),
        field.number(),
        field.is_list(),
        field.field_descriptor_proto().oneof_index,
    )
}
