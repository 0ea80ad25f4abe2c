//! Tests of the standard OpenTelemetry environment variables and the keys that they set.

use super::*;

#[test]
fn variables_of_opentelemetry_set_the_traces() {
    let world = World::new()
        .env("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:4317")
        .env("OTEL_EXPORTER_OTLP_HEADERS", "x-key=a%20b,x-team=kv")
        .env("OTEL_SERVICE_NAME", "orders")
        .env("OTEL_TRACES_SAMPLER_ARG", "0.5");
    let traces = world.load().config.traces;
    assert_eq!(traces.endpoint.as_deref(), Some("http://all:4317"));
    assert_eq!(traces.headers, ["x-key=a%20b", "x-team=kv"]);
    assert_eq!((traces.service.as_str(), traces.sampled), ("orders", 1 << 63));
    assert_eq!(shown(&world.load(), "kvstore.traces.headers").0, MASK);
    let world = world.env("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "https://traces:4317/");
    assert_eq!(world.load().config.traces.endpoint.as_deref(), Some("https://traces:4317/"));
    let world = world.env("KVSTORE_TRACES_ENDPOINT", "own:4317");
    assert_eq!(world.load().config.traces.endpoint.as_deref(), Some("own:4317"));
    assert!(world.load().warnings.is_empty());
    let other = World::new().env("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf").load();
    assert!(other.warnings[0].contains("trace export always uses gRPC"), "{:?}", other.warnings);
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:4318/v1/traces"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all"),
        ("OTEL_TRACES_SAMPLER_ARG", "1.5"),
        ("OTEL_TRACES_SAMPLER_ARG", "NaN"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
    ] {
        let loaded = World::new().env(name, value).load();
        assert_eq!(loaded.config.traces, World::new().load().config.traces, "{name}={value}");
        let warning = format!("environment {name} has no effect: its value must be ");
        assert!(loaded.warnings[0].starts_with(&warning), "{:?}", loaded.warnings);
    }
    let refusal = World::new().env("KVSTORE_TRACES_ENDPOINT", "http://all").refusal();
    assert!(refusal.starts_with("environment KVSTORE_TRACES_ENDPOINT: "), "{refusal}");
}
