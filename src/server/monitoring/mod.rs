//! The monitoring of a node: alarms, Prometheus metrics, shard health and the actuator endpoints.

pub mod actuator;
pub mod build_stamp;
mod components;
pub mod metrics;
pub mod monitor;
pub mod readiness;
pub mod resource_metrics;

pub use self::components::Components;
