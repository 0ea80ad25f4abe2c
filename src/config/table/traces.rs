//! Keys for trace export.

use super::{HOUR, is_non_empty, key};
use crate::keys::{Key, Kind};
use crate::settings::{Sampler, TraceProtocol};
use crate::traces::{self, CollectorUrl};
use crate::value;

pub(super) const KEYS: &[Key] = &[
    key(
        "kvstore.traces.endpoint",
        "",
        "OpenTelemetry collector to which traces are exported with OTLP; empty disables tracing",
        Kind::Text(
            "an http:// or https:// URL without a user or query, or nothing",
            |v| v.is_empty() || CollectorUrl::parse(v).is_some(),
            |s, v| s.traces.endpoint = is_non_empty(v).then(|| v.into()),
        ),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT"]),
    key(
        "kvstore.traces.headers",
        "",
        "headers sent to the trace collector, such as an API key; values may be percent-encoded",
        Kind::List("NAME=VALUE", |v| traces::header(v).is_some(), |s, v| s.traces.headers = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_HEADERS", "OTEL_EXPORTER_OTLP_HEADERS"])
    .secret(),
    key(
        "kvstore.traces.sampled",
        "0",
        "fraction of requests that the `traceidratio` samplers trace; the default is 1 if `OTEL_TRACES_SAMPLER` selects the sampler",
        Kind::Text(
            "a number from 0 to 1",
            |v| value::fraction(v).is_some(),
            |s, v| s.traces.sampled = value::fraction(v).unwrap_or_default(),
        ),
    )
    .aliases(&["OTEL_TRACES_SAMPLER_ARG"]),
    key(
        "kvstore.traces.service",
        "kvstore",
        "service name reported in traces",
        Kind::Text("a name", is_non_empty, |s, v| s.traces.service = v.into()),
    )
    .aliases(&["OTEL_SERVICE_NAME"]),
    key(
        "kvstore.traces.attributes",
        "",
        "resource attributes reported in traces; names and values may be percent-encoded",
        Kind::List("NAME=VALUE", |v| traces::attribute(v).is_some(), |s, v| s.traces.attributes = v),
    )
    .aliases(&["OTEL_RESOURCE_ATTRIBUTES"]),
    key(
        "kvstore.traces.sampler",
        "parentbased_traceidratio",
        "selects the requests to trace; the `parentbased` samplers follow the client's `traceparent` header",
        Kind::Word(Sampler::WORDS, |s, v| {
            s.traces.sampler = Sampler::from_word(v).unwrap_or_default();
        }),
    )
    .aliases(&["OTEL_TRACES_SAMPLER"]),
    key(
        "kvstore.traces.disabled",
        "false",
        "turns tracing off even if a collector is set, as do `OTEL_SDK_DISABLED=true` and `OTEL_TRACES_EXPORTER=none`",
        Kind::Switch(|s, v| s.traces.disabled = v),
    )
    .aliases(&["OTEL_SDK_DISABLED", "OTEL_TRACES_EXPORTER"]),
    key(
        "kvstore.traces.protocol",
        "auto",
        "OTLP transport; auto uses HTTP if the collector's URL has a path, port 4318 or no port, and otherwise gRPC",
        Kind::Word(TraceProtocol::WORDS, |s, v| {
            s.traces.protocol = TraceProtocol::from_word(v).unwrap_or_default();
        }),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"]),
    key(
        "kvstore.traces.compression",
        "none",
        "compression of exported traces",
        Kind::Word(&["none", "gzip"], |s, v| s.traces.gzip = v == "gzip"),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_COMPRESSION", "OTEL_EXPORTER_OTLP_COMPRESSION"]),
    key(
        "kvstore.traces.timeout",
        "10s",
        "time limit for exporting one batch of spans, including retries; 0 means no limit",
        Kind::Duration(0, HOUR, |s, v| s.traces.timeout = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_TIMEOUT", "OTEL_EXPORTER_OTLP_TIMEOUT"]),
    key(
        "kvstore.traces.ca-file",
        "",
        "PEM file with the CAs trusted for the trace collector; if empty, the system's CAs are used",
        Kind::Path(false, |s, v| s.traces.ca_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CERTIFICATE", "OTEL_EXPORTER_OTLP_CERTIFICATE"]),
    key(
        "kvstore.traces.certificate-file",
        "",
        "PEM file with the client certificate for the trace collector",
        Kind::Path(false, |s, v| s.traces.certificate_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CLIENT_CERTIFICATE", "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"]),
    key(
        "kvstore.traces.key-file",
        "",
        "PEM file with the private key of the client certificate for the trace collector",
        Kind::Path(false, |s, v| s.traces.key_file = v),
    )
    .aliases(&["OTEL_EXPORTER_OTLP_TRACES_CLIENT_KEY", "OTEL_EXPORTER_OTLP_CLIENT_KEY"]),
];
