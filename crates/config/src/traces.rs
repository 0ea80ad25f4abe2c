//! Trace export settings, and the `OTEL_*` environment variables of the OpenTelemetry
//! specification.

pub use kvstore_internal_config::traces::{CollectorUrl, attribute, header};
