//! `kvstore reference`: prints the settings, error reasons and alarms as JSON. The command is
//! hidden, because it only serves `scripts/reference`, which generates the reference pages.

use kvstore_config::{KEYS, environment_name};
use kvstore_core::error::Reason;
use kvstore_core::telemetry::alarms::DEFINITIONS;
use serde_json::{Value, json};

pub(super) fn document() -> Value {
    let settings = KEYS.iter().map(|key| {
        let aliases = key.aliases.iter().map(|alias| (*alias).to_owned());
        let environment: Vec<_> = [environment_name(key.path)].into_iter().chain(aliases).collect();
        json!({
            "key": key.path,
            "default": key.default,
            "allowed": key.allowed(),
            "description": key.about,
            "environment": environment,
            "secret": key.secret,
        })
    });

    let errors = Reason::ALL.map(|reason| {
        let (grpc, http) = kvstore_api::codes(reason.kind());
        json!({
            "reason": reason.as_str(),
            "grpc": screaming_snake_case(&format!("{grpc:?}")),
            "http": http.as_u16(),
            "description": reason.description(),
            "retry": reason.retry_advice(),
        })
    });

    let alarms = DEFINITIONS.iter().map(|alarm| {
        json!({
            "name": alarm.name,
            "severity": alarm.severity.as_str(),
            "afterSeconds": alarm.after.as_secs(),
            "description": alarm.description,
            "remedy": alarm.remedy,
        })
    });

    json!({
        "settings": settings.collect::<Vec<_>>(),
        "errors": errors.as_slice(),
        "alarms": alarms.collect::<Vec<_>>(),
    })
}

/// Converts `NotFound` to `NOT_FOUND`.
fn screaming_snake_case(name: &str) -> String {
    let mut converted = String::new();
    for character in name.chars() {
        if character.is_ascii_uppercase() && !converted.is_empty() {
            converted.push('_');
        }
        converted.push(character.to_ascii_uppercase());
    }
    converted
}
