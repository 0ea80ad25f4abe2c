//! `/actuator/health`: the components of [`Health`] in Spring Boot's format.

use std::collections::BTreeMap;

use kvstore_core::telemetry::{ComponentHealth, Health, Status};
use serde::Serialize;
use serde_json::{Map, Value};

use super::Answer;

/// Health groups listed by `/actuator/health`. Each can also be queried for just its status.
const GROUPS: [&str; 2] = ["liveness", "readiness"];

/// The JSON form of a component. `status` is serialized first.
#[derive(Serialize)]
struct Document<'a> {
    status: &'static str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    components: BTreeMap<&'a str, Document<'a>>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    details: &'a Map<String, Value>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    groups: &'static [&'static str],
}

impl<'a> Document<'a> {
    fn new(component: &'a ComponentHealth) -> Self {
        let parts = component.components.iter();
        Self {
            status: component.status.as_str(),
            components: parts.map(|(name, part)| (name.as_str(), Self::new(part))).collect(),
            details: &component.details,
            groups: &[],
        }
    }
}

/// Builds a response with the health of all components.
pub(super) fn all_components(health: &Health) -> Answer {
    let whole = health.overall();
    Answer::health(whole.status, &Document { groups: &GROUPS, ..Document::new(&whole) })
}

/// Returns the component at the path `names`, outermost first.
pub(super) fn component(health: &Health, names: &[String]) -> Answer {
    let whole = health.overall();
    match whole.at(names.iter().map(String::as_str)) {
        Some(component) => Answer::health(component.status, &Document::new(component)),
        None => Answer::not_found("there is no such component; GET /actuator/health lists them"),
    }
}

/// Builds a health response that contains only the status, without component details.
pub(super) fn state(status: Status) -> Answer {
    Answer::health(status, &Document::new(&ComponentHealth::new(status)))
}
