//! Generates proto3 JSON for the messages, which the REST API uses.

use std::io;

use protox::prost::Message as _;
use protox::prost_reflect::prost_types::FileDescriptorSet;

const RANGE_RESPONSE: &str = ".kvstore.v1.RangeResponse";

/// Returns the serde implementations of the packages, messages and enums at `paths`.
pub(crate) fn generate(files: &FileDescriptorSet, paths: &[String]) -> io::Result<Vec<u8>> {
    let packages = pbjson_build::Builder::new()
        .register_descriptors(&files.encode_to_vec())?
        // Emit fields that have their default value, because responses would otherwise omit
        // `{"deleted": false}` and `"items": []`. Unknown fields in requests are still errors.
        .emit_fields()
        // Sessions and pipelines are not exposed over REST, and google.protobuf.Any has no JSON form here.
        .exclude([".kvstore.v1.SessionRequest", ".kvstore.v1.SessionResponse"])
        .exclude([".kvstore.v1.PipelineResponse", ".kvstore.v1.PipelinedResult"])
        .exclude([RANGE_RESPONSE])
        .generate(paths, |_| Ok(Vec::<u8>::new()))?;
    Ok(packages.into_iter().flat_map(|(_, code)| code).collect())
}

/// Derives the JSON form of `RangeResponse` with serde, because pbjson emits the default values of
/// all fields or of none. Omitting an empty `prefixes` keeps a range without a delimiter readable for
/// clients that reject unknown fields.
pub(crate) fn derive_for_range(builder: tonic_prost_build::Builder) -> tonic_prost_build::Builder {
    let derive = r#"#[derive(serde::Serialize, serde::Deserialize)]
        #[serde(default, deny_unknown_fields, rename_all = "camelCase")]"#;
    let fields = [
        ("next_page_token", r#"alias = "next_page_token""#),
        ("watch_token", r#"alias = "watch_token", skip_serializing_if = "Option::is_none""#),
        ("prefixes", r#"skip_serializing_if = "Vec::is_empty""#),
    ];

    let builder = builder.message_attribute(RANGE_RESPONSE, derive);
    fields.iter().fold(builder, |builder, (name, options)| {
        builder.field_attribute(format!("{RANGE_RESPONSE}.{name}"), format!("#[serde({options})]"))
    })
}
