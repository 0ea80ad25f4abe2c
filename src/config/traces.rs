//! Trace export settings, and the `OTEL_*` environment variables of the OpenTelemetry specification.
//!
//! Most variables are plain aliases in the key table. [`translate`] converts those with a syntax of
//! their own, and [`resolve`] applies the rules that involve several variables. An invalid variable
//! causes a warning and never prevents startup, because it may be meant for another process.

use std::collections::HashMap;

use http::{HeaderName, HeaderValue, Uri};
use percent_encoding::percent_decode_str;

use super::layers::Target;
use super::names::shown;
use super::sanitize::unquoted;
use super::settings::{Sampler, TraceProtocol, Traces};
use super::{Origin, Setting, Sources, value};

const EXPORTER: &str = "OTEL_TRACES_EXPORTER";
const ENDPOINT_KEY: &str = "kvstore.traces.endpoint";
const SAMPLED_KEY: &str = "kvstore.traces.sampled";
const SERVICE_KEY: &str = "kvstore.traces.service";

/// Prefixes of the standard variables that concern traces but are not supported.
const UNSUPPORTED: [&str; 5] = [
    "OTEL_BSP_",
    "OTEL_SPAN_",
    "OTEL_ATTRIBUTE_",
    "OTEL_CONFIG_FILE",
    "OTEL_EXPERIMENTAL_CONFIG_FILE",
];

/// A parsed `kvstore.traces.endpoint`.
#[derive(Debug, Clone)]
pub struct CollectorUrl {
    /// The complete URL.
    pub uri: Uri,
    /// `SCHEME://HOST:PORT`, with the scheme's default port if the URL has none.
    pub address: String,
}

impl CollectorUrl {
    /// Parses an HTTP or HTTPS URL without a user or query, or `HOST:PORT`.
    pub fn parse(text: &str) -> Option<Self> {
        let scheme = if value::endpoint(text.trim_end_matches('/')) { "http://" } else { "" };
        let uri: Uri = format!("{scheme}{text}").parse().ok()?;
        let (scheme, authority) = (uri.scheme_str()?, uri.authority()?);
        let port = match scheme {
            "http" | "https" if authority.as_str() != authority.host() => "",
            "http" => ":80",
            "https" => ":443",
            _ => return None,
        };
        let is_valid = value::endpoint(&format!("{authority}{port}")) && !text.contains(['?', '#']);
        let address = format!("{scheme}://{authority}{port}");
        is_valid.then_some(Self { uri, address })
    }

    /// True if `protocol` selects OTLP/HTTP for this URL, and false for OTLP/gRPC.
    pub fn uses_http(&self, protocol: TraceProtocol) -> bool {
        match protocol {
            TraceProtocol::Auto => {
                self.has_path() || matches!(self.uri.port_u16(), None | Some(4318))
            }
            TraceProtocol::Grpc => false,
            TraceProtocol::Http => true,
        }
    }

    fn has_path(&self) -> bool {
        self.uri.path() != "/"
    }
}

/// Parses a percent-encoded `NAME=VALUE`.
pub fn attribute(text: &str) -> Option<(String, String)> {
    let decode =
        |text: &str| Some(percent_decode_str(text.trim()).decode_utf8().ok()?.into_owned());
    let (name, value) = text.split_once('=')?;
    Some((decode(name).filter(|name| !name.is_empty())?, decode(value)?))
}

/// Parses a percent-encoded `NAME=VALUE` as a confidential header.
pub fn header(text: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = attribute(text)?;
    let mut value = HeaderValue::try_from(value).ok()?;
    value.set_sensitive(true);
    Some((name.parse().ok()?, value))
}

/// Converts the value of the environment variable `name` to a value of the key for which it is an
/// alias. Returns `None` if the variable leaves the key unchanged.
pub(super) fn translate(name: &str, text: &str, warnings: &mut Vec<String>) -> Option<String> {
    let disables = match name {
        "OTEL_SDK_DISABLED" => is_true(name, text, warnings),
        EXPORTER => {
            let exporters = words(text);
            for other in exporters.iter().filter(|word| !matches!(word.as_str(), "otlp" | "none")) {
                let other = shown(other);
                warnings.push(format!("environment {name}: {other} is ignored; use otlp or none"));
            }
            exporters.iter().any(|word| word == "none")
        }
        _ => return Some(text.to_owned()),
    };
    disables.then(|| "true".to_owned())
}

/// Parses an OpenTelemetry boolean. Unlike in Spring, `1` and `yes` are not true.
fn is_true(name: &str, text: &str, warnings: &mut Vec<String>) -> bool {
    unquoted(text).to_ascii_lowercase().parse().unwrap_or_else(|_| {
        warnings
            .push(format!("environment {name} counts as false: its value must be true or false"));
        false
    })
}

fn words(text: &str) -> Vec<String> {
    value::list(&unquoted(text).to_ascii_lowercase())
}

/// Completes `traces` after all layers have been applied. Derived values are also recorded in
/// `values`, the explicitly set keys, so that `kvstore config` shows what the node uses.
pub(super) fn resolve(
    traces: &mut Traces,
    values: &mut HashMap<Target, Setting>,
    sources: &Sources,
    warnings: &mut Vec<String>,
) {
    let mut resolver = Resolver { traces, values, sources, warnings };
    resolver.endpoint();
    resolver.ratio();
    resolver.service();
    if resolver.traces.endpoint.is_some() && !resolver.traces.disabled {
        resolver.warn_of_unsupported();
    }
}

struct Resolver<'a> {
    traces: &'a mut Traces,
    values: &'a mut HashMap<Target, Setting>,
    sources: &'a Sources,
    warnings: &'a mut Vec<String>,
}

impl Resolver<'_> {
    /// Returns the source of `key`, or `None` if no layer sets it.
    fn origin(&self, key: &str) -> Option<Origin> {
        self.values.get(&Target::named(key)).map(|setting| setting.origin.clone())
    }

    fn record(&mut self, key: &str, value: &str, origin: Origin) {
        let setting =
            Setting { key: key.to_owned(), value: value.to_owned(), origin, ignored: None };
        self.values.insert(Target::named(key), setting);
    }

    /// Determines the URL to which spans are sent.
    fn endpoint(&mut self) {
        let origin = self.origin(ENDPOINT_KEY);
        let text =
            if origin.is_some() { self.traces.endpoint.clone() } else { self.default_endpoint() };
        let Some(mut text) = text else { return };
        let Some(url) = CollectorUrl::parse(&text) else { return };
        let origin = origin.unwrap_or_else(|| variable(EXPORTER));
        if !text.contains("://") {
            let insecure = ["OTEL_EXPORTER_OTLP_TRACES_INSECURE", "OTEL_EXPORTER_OTLP_INSECURE"]
                .into_iter()
                .find_map(|name| Some(is_true(name, self.sources.variable(name)?, self.warnings)));
            if insecure == Some(false) {
                text.insert_str(0, "https://");
            } else if url.uses_http(self.traces.protocol) {
                text.insert_str(0, "http://");
            }
        }
        if url.uses_http(self.traces.protocol) {
            let is_base = origin == variable("OTEL_EXPORTER_OTLP_ENDPOINT")
                || (origin != variable("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT") && !url.has_path());
            if is_base {
                text = format!("{}/v1/traces", text.trim_end_matches('/'));
            }
        } else if url.has_path() {
            self.warnings.push(format!("{origin}: the path of {text} has no effect with gRPC"));
        }
        self.record(ENDPOINT_KEY, &text, origin);
        self.traces.endpoint = Some(text);
    }

    /// Returns the specification's default collector, if OTLP export was explicitly requested.
    fn default_endpoint(&self) -> Option<String> {
        let is_requested =
            words(self.sources.variable(EXPORTER)?).iter().any(|word| word == "otlp");
        let port = if self.traces.protocol == TraceProtocol::Grpc { 4317 } else { 4318 };
        is_requested.then(|| format!("http://localhost:{port}"))
    }

    /// Applies the specification's default ratio of 1 to a sampler chosen by `OTEL_TRACES_SAMPLER`.
    fn ratio(&mut self) {
        let (sampler, standard) = (self.traces.sampler, variable("OTEL_TRACES_SAMPLER"));
        let has_ratio = matches!(sampler, Sampler::Ratio | Sampler::ParentOrRatio);
        match self.origin(SAMPLED_KEY) {
            Some(origin) if !has_ratio => {
                self.warnings.push(format!("{origin}: {SAMPLED_KEY} has no effect with {sampler}"));
            }
            None if has_ratio
                && self.origin("kvstore.traces.sampler").as_ref() == Some(&standard) =>
            {
                self.traces.sampled = u64::MAX;
                self.record(SAMPLED_KEY, "1", standard);
            }
            _ => {}
        }
    }

    /// Takes the service name from the resource attributes, unless it is set explicitly.
    fn service(&mut self) {
        let mut attributes = self.traces.attributes.iter().filter_map(|text| attribute(text));
        let named = attributes.rfind(|(name, value)| name == "service.name" && !value.is_empty());
        if self.origin(SERVICE_KEY).is_none()
            && let Some(((_, service), origin)) =
                named.zip(self.origin("kvstore.traces.attributes"))
        {
            self.record(SERVICE_KEY, &service, origin);
            self.traces.service = service;
        }
    }

    fn warn_of_unsupported(&mut self) {
        for (name, text) in self.sources.environment.iter().filter(|(_, text)| !text.is_empty()) {
            let is_w3c = |word: &String| matches!(word.as_str(), "tracecontext" | "baggage");
            let why = if UNSUPPORTED.iter().any(|prefix| name.starts_with(prefix)) {
                "kvstore does not support it"
            } else if name == "OTEL_PROPAGATORS" && !words(text).iter().all(is_w3c) {
                "nodes always use W3C Trace Context"
            } else {
                continue;
            };
            self.warnings.push(format!("environment {name} has no effect: {why}"));
        }
        let Traces { endpoint, ca_file, certificate_file, key_file, .. } = &*self.traces;
        let url = endpoint.as_deref().and_then(CollectorUrl::parse);
        if url.is_some_and(|url| url.address.starts_with("http:"))
            && [ca_file, certificate_file, key_file].iter().any(|file| file.is_some())
        {
            self.warnings.push(format!(
                "the TLS files for traces have no effect: {ENDPOINT_KEY} is not an https:// URL"
            ));
        }
    }
}

fn variable(name: &str) -> Origin {
    Origin::Environment(name.to_owned())
}
