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
    for (name, value) in [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "unix:///collector"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://user:secret@all:4318"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://all:99999"),
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/json"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "x y=1"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "-1"),
        ("OTEL_TRACES_SAMPLER", "xray"),
        ("OTEL_RESOURCE_ATTRIBUTES", "a=1,b"),
        ("OTEL_RESOURCE_ATTRIBUTES", "a=%ff"),
        ("OTEL_TRACES_SAMPLER_ARG", "1.5"),
        ("OTEL_TRACES_SAMPLER_ARG", "NaN"),
        ("OTEL_EXPORTER_OTLP_HEADERS", "secret"),
    ] {
        let loaded = World::new().env(name, value).load();
        assert_eq!(loaded.config.traces, World::new().load().config.traces, "{name}={value}");
        let warning = format!("environment {name} has no effect: its value must be ");
        assert!(loaded.warnings[0].starts_with(&warning), "{:?}", loaded.warnings);
    }
    let refusal = World::new().env("KVSTORE_TRACES_ENDPOINT", "all").refusal();
    assert!(refusal.starts_with("environment KVSTORE_TRACES_ENDPOINT: "), "{refusal}");
}

/// Loads space-separated variables. `*` stands for `OTEL_EXPORTER_OTLP_`.
fn with_variables(variables: &str) -> NodeSettings {
    let variables = variables.replace('*', "OTEL_EXPORTER_OTLP_");
    let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
    pairs.fold(World::new(), |world, (name, value)| world.env(name, value)).load()
}

#[test]
fn collector_url_and_protocol_follow_the_specification() {
    for (variables, expected, uses_http) in [
        ("*ENDPOINT=http://c:4317", "http://c:4317", false),
        ("*ENDPOINT=http://c:4318", "http://c:4318/v1/traces", true),
        ("*ENDPOINT=[::1]:4318", "http://[::1]:4318/v1/traces", true),
        ("*ENDPOINT=https://c/otlp/", "https://c/otlp/v1/traces", true),
        ("*ENDPOINT=http://c:1 *PROTOCOL=http/protobuf", "http://c:1/v1/traces", true),
        ("*ENDPOINT=https://c *PROTOCOL=http/protobuf *TRACES_PROTOCOL=GRPC", "https://c", false),
        ("*ENDPOINT=c:4317 *INSECURE=false", "https://c:4317", false),
        ("*ENDPOINT=https://c:4317 *INSECURE=true", "https://c:4317", false),
        ("*TRACES_ENDPOINT=http://c:4318", "http://c:4318", true),
        ("KVSTORE_TRACES_ENDPOINT=http://c:4318", "http://c:4318/v1/traces", true),
        ("KVSTORE_TRACES_ENDPOINT=http://c:1/in", "http://c:1/in", true),
        ("OTEL_TRACES_EXPORTER=otlp", "http://localhost:4318/v1/traces", true),
        ("OTEL_TRACES_EXPORTER=otlp *PROTOCOL=grpc", "http://localhost:4317", false),
    ] {
        let loaded = with_variables(variables);
        assert_eq!(loaded.config.traces.endpoint.as_deref(), Some(expected), "{variables}");
        assert_eq!(shown(&loaded, "kvstore.traces.endpoint").0, expected);
        let url = crate::traces::CollectorUrl::parse(expected).expect("a URL");
        assert_eq!(url.uses_http(loaded.config.traces.protocol), uses_http, "{variables}");
        assert!(loaded.warnings.is_empty(), "{:?}", loaded.warnings);
    }
}

#[test]
fn variables_disable_tracing_or_cause_a_warning() {
    for (variables, disabled, warnings) in [
        ("OTEL_SDK_DISABLED=TRUE OTEL_TRACES_EXPORTER=otlp", true, 0),
        ("OTEL_SDK_DISABLED=false OTEL_TRACES_EXPORTER=none", true, 0),
        ("OTEL_SDK_DISABLED=true KVSTORE_TRACES_DISABLED=false", false, 0),
        ("OTEL_SDK_DISABLED=1", false, 1),
        ("OTEL_TRACES_EXPORTER=console,otlp", false, 1),
        ("OTEL_RESOURCE_ATTRIBUTES=pod=${UNSET}", false, 1),
        ("OTEL_TRACES_SAMPLER=always_on OTEL_TRACES_SAMPLER_ARG=0.5", false, 1),
        ("OTEL_BSP_MAX_QUEUE_SIZE=1 OTEL_PROPAGATORS=b3 *CERTIFICATE=ca.crt", false, 3),
    ] {
        let loaded = with_variables(&format!("*ENDPOINT=http://c:4317 {variables}"));
        assert_eq!(
            (loaded.config.traces.disabled, loaded.warnings.len()),
            (disabled, warnings),
            "{variables}"
        );
    }
}

#[test]
fn ratio_and_service_name_default_as_specified() {
    let both = "OTEL_TRACES_SAMPLER=traceidratio OTEL_RESOURCE_ATTRIBUTES=service.name=a%2Cb";
    let traces = with_variables(both).config.traces;
    assert_eq!((traces.sampled, traces.service.as_str()), (u64::MAX, "a,b"));
    let traces =
        with_variables(&format!("{both} OTEL_TRACES_SAMPLER_ARG=0 OTEL_SERVICE_NAME=kvstore"))
            .config
            .traces;
    assert_eq!((traces.sampled, traces.service.as_str()), (0, "kvstore"));
}
