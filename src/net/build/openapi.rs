//! Completes the generated OpenAPI document. Summaries and descriptions come from the comments in
//! `proto/`. Operation names, tags, servers and the paths that are not transcoded come from
//! `openapi.json` in this directory.

use std::collections::{HashMap, HashSet};
use std::error::Error;

use prost_types::source_code_info::Location;
use prost_types::{DescriptorProto, FileDescriptorProto, FileDescriptorSet};
use serde_json::{Map, Value, json};

use crate::PACKAGES;

/// The services whose methods have REST routes.
const SERVICES: [&str; 10] = [
    "KvService",
    "QueryService",
    "AggregationService",
    "UsageService",
    "HistoryService",
    "PastStateService",
    "QueueService",
    "FeedService",
    "AdminService",
    "SecurityService",
];

/// Fields that are passed in the URL path instead of the body.
const IN_PATH: [(&str, &str); 6] = [
    ("kvstore.v1.PutRequest", "key"),
    ("kvstore.admin.v1.SetRoleRequest", "name"),
    ("kvstore.admin.v1.SetUserRequest", "name"),
    ("kvstore.admin.v1.AddTokenRequest", "user"),
    ("kvstore.admin.v1.RevokeCertificateRequest", "id"),
    ("kvstore.admin.v1.AllowCertificatesRequest", "user"),
];

/// REST paths under this prefix work like those under `/api/v1/kv`, except that no key names are
/// reserved for other endpoints.
const KEYS_PREFIX: &str = "/api/v1/keys/";

/// Field numbers in `descriptor.proto`, which make up the source location paths of comments.
const FILE_MESSAGES: i32 = 4;
const FILE_SERVICES: i32 = 6;
const MESSAGE_FIELDS: i32 = 2;
const SERVICE_METHODS: i32 = 2;

/// The comments of the proto files, keyed by unqualified name, such as `PutRequest`,
/// `PutRequest.ttl` or `KvService.Put`. These names are unique across packages.
struct Comments {
    texts: HashMap<String, String>,
    /// Request message names by method name.
    requests: HashMap<String, String>,
}

/// The part of the document that is not generated.
const WRITTEN: &str = include_str!("openapi.json");

/// Conditional headers that single-key paths accept, as named in `components.parameters`.
const CONDITIONS: [&str; 2] = ["IfMatch", "IfNoneMatch"];

/// The methods whose messages contain JSON text, and which therefore accept `values` and `rawText`.
pub(crate) const WITH_DOCUMENTS: [&str; 18] = [
    "Put",
    "Get",
    "Patch",
    "BatchPut",
    "BatchGet",
    "Txn",
    "Range",
    "Scan",
    "Count",
    "Watch",
    "Poll",
    "Query",
    "Aggregate",
    "ListVersions",
    "GetVersion",
    "ReadAt",
    "ClaimJobs",
    "ReadFeed",
];

/// Merges the `generated` documents, one per package, into a single document.
pub(crate) fn complete(
    generated: &[String],
    descriptors: &FileDescriptorSet,
) -> Result<String, Box<dyn Error>> {
    let comments = Comments::read(descriptors);
    let mut written: Value = serde_json::from_str(WRITTEN)?;
    let operations = written["operations"].take();
    let mut document = json!({});
    for text in generated {
        let mut part: Value = serde_json::from_str(text)?;
        if document["paths"].is_null() {
            document = part;
            continue;
        }
        object(&mut document["paths"])?.append(object(&mut part["paths"])?);
        let schemas = object(&mut part["components"]["schemas"])?;
        object(&mut document["components"]["schemas"])?.append(schemas);
    }
    let mut names = HashSet::new();
    for (path, methods) in object(&mut document["paths"])?.iter_mut() {
        for (method, operation) in object(methods)?.iter_mut() {
            describe_operation(path, operation, &operations, &comments)?;
            // An operation may be bound to several HTTP methods, and each needs a unique id.
            let name = operation["operationId"].as_str().unwrap_or_default().to_owned();
            if names.contains(&name) {
                operation["operationId"] = format!("{name}By{}", method.to_uppercase()).into();
            }
            names.insert(name);
        }
    }
    for (name, schema) in object(&mut document["components"]["schemas"])?.iter_mut() {
        describe_schema(name, schema, &comments);
    }
    for (message, field) in IN_PATH {
        let properties = &mut document["components"]["schemas"][message]["properties"];
        object(properties)?.remove(field).ok_or_else(|| format!("{message} has no {field}"))?;
    }
    let mut document = short_names(&document)?;
    for member in ["servers", "tags"] {
        document[member] = written[member].take();
    }
    for (name, value) in object(&mut written["info"])?.iter() {
        document["info"][name] = value.clone();
    }
    object(&mut document["paths"])?.append(object(&mut written["paths"])?);
    for (kind, components) in object(&mut written["components"])?.iter_mut() {
        let known = object(&mut document["components"])?.entry(kind).or_insert_with(|| json!({}));
        object(known)?.append(object(components)?);
    }
    Ok(serde_json::to_string(&document)?)
}

/// Returns the document with the package prefix removed from schema names.
fn short_names(document: &Value) -> Result<Value, Box<dyn Error>> {
    let mut text = serde_json::to_string(document)?;
    for package in PACKAGES.into_iter().chain(["google.rpc"]) {
        let package = format!("{package}.");
        text = text.replace(&format!("#/components/schemas/{package}"), "#/components/schemas/");
        text = text.replace(&format!("\"{package}"), "\"");
    }
    Ok(serde_json::from_str(&text)?)
}

fn describe_operation(
    path: &str,
    operation: &mut Value,
    operations: &Value,
    comments: &Comments,
) -> Result<(), Box<dyn Error>> {
    let name = operation["operationId"].as_str().ok_or("an operation has no id")?.to_owned();
    let text = SERVICES.into_iter().find_map(|service| comments.get(&format!("{service}.{name}")));
    let text = text.ok_or_else(|| format!("{name} has no comment"))?;
    let summary = text.split(". ").next().unwrap_or(text).trim_end_matches('.');
    operation["summary"] = summary.into();
    operation["description"] = text.into();
    let chosen = operations[&name][0].as_str().ok_or_else(|| format!("{name} has no name"))?;
    operation["operationId"] = if path.starts_with(KEYS_PREFIX) {
        chosen.replace("Key", "AnyKey").into()
    } else {
        chosen.into()
    };
    operation["tags"] = json!([operations[&name][1]]);
    let request = comments.requests.get(&name).ok_or_else(|| format!("{name} has no request"))?;
    if let Some(parameters) = operation.get_mut("parameters").and_then(Value::as_array_mut) {
        for parameter in parameters.iter_mut() {
            let field = parameter["name"].as_str().unwrap_or_default().to_owned();
            if let Some(text) = comments.get(&format!("{request}.{field}")) {
                parameter["description"] = text.into();
            }
        }
        if path.ends_with("/{key}") {
            parameters.extend(CONDITIONS.into_iter().map(parameter_reference));
        }
    }
    if WITH_DOCUMENTS.contains(&name.as_str()) {
        let parameters = object(operation)?.entry("parameters").or_insert_with(|| json!([]));
        parameters
            .as_array_mut()
            .ok_or("expected a list")?
            .extend(["Values", "RawText"].map(parameter_reference));
    }
    Ok(())
}

fn parameter_reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/parameters/{name}")})
}

fn describe_schema(name: &str, schema: &mut Value, comments: &Comments) {
    let Some((package, short)) = name.rsplit_once('.') else { return };
    if !PACKAGES.contains(&package) {
        return;
    }
    if let Some(text) = comments.get(short) {
        schema["description"] = text.into();
    }
    let Some(properties) = schema.get_mut("properties").and_then(Value::as_object_mut) else {
        return;
    };
    for (field, property) in properties {
        if let (Some(text), Some(property)) =
            (comments.get(&format!("{short}.{field}")), property.as_object_mut())
        {
            property.insert("description".to_owned(), text.into());
        }
        // The proto files declare both durations and counts as doubles. Document the counts as
        // integers, which is how they appear in JSON.
        if !field.ends_with("Seconds") {
            count(property);
            property.get_mut("additionalProperties").map(count);
        }
    }
}

/// Changes a schema of type double to an integer schema.
fn count(schema: &mut Value) {
    if schema["format"] == "double" {
        schema["type"] = "integer".into();
        schema["format"] = "int64".into();
    }
}

impl Comments {
    fn read(descriptors: &FileDescriptorSet) -> Self {
        let mut comments = Self { texts: HashMap::new(), requests: HashMap::new() };
        for file in descriptors.file.iter().filter(|file| PACKAGES.contains(&file.package())) {
            comments.read_file(file);
        }
        comments
    }

    fn read_file(&mut self, file: &FileDescriptorProto) {
        let locations = file.source_code_info.iter().flat_map(|info| &info.location);
        for Location { path, leading_comments, .. } in locations {
            let Some(text) = leading_comments.as_deref() else { continue };
            if let Some(name) = name_of(file, path) {
                self.texts.insert(name, one_line(text));
            }
        }
        for method in file.service.iter().flat_map(|service| &service.method) {
            let request = method.input_type().rsplit('.').next().unwrap_or_default();
            self.requests.insert(method.name().to_owned(), request.to_owned());
        }
    }

    fn get(&self, name: &str) -> Option<&str> {
        self.texts.get(name).map(String::as_str)
    }
}

/// Returns the name of the item at a source location path. Fields use their JSON name.
fn name_of(file: &FileDescriptorProto, path: &[i32]) -> Option<String> {
    let at = |index: &i32| usize::try_from(*index).ok();
    match path {
        [FILE_MESSAGES, message, rest @ ..] => {
            let message: &DescriptorProto = file.message_type.get(at(message)?)?;
            match rest {
                [] => Some(message.name().to_owned()),
                [MESSAGE_FIELDS, field] => Some(format!(
                    "{}.{}",
                    message.name(),
                    message.field.get(at(field)?)?.json_name()
                )),
                _ => None,
            }
        }
        [FILE_SERVICES, service, SERVICE_METHODS, method] => {
            let service = file.service.get(at(service)?)?;
            Some(format!("{}.{}", service.name(), service.method.get(at(method)?)?.name()))
        }
        _ => None,
    }
}

fn one_line(comment: &str) -> String {
    comment.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn object(value: &mut Value) -> Result<&mut Map<String, Value>, Box<dyn Error>> {
    value.as_object_mut().ok_or_else(|| "expected a JSON object in the OpenAPI document".into())
}
