//! Legacy Java (Spring Boot) keys that are ignored or rejected.

/// Key prefixes of the legacy Java system and its frameworks that kvstore ignores. Each entry
/// explains why the prefix is ignored, or names the kvstore key to use instead. A key matches if it
/// equals the prefix, or starts with the prefix followed by a dot.
pub(crate) static FOREIGN: &[(&str, &str)] = &[
    ("spring.profiles", "only used to select profiles"),
    ("spring", "Spring Boot only"),
    ("management", "all of /actuator is always served on server.port"),
    ("info", "/actuator/info has fixed content"),
    ("springdoc", "/openapi.json is always served"),
    ("server.shutdown", "always graceful, see kvstore.shutdown.timeout"),
    ("server.compression", "compression follows the request's headers"),
    ("server.http2", "always on, see kvstore.http2"),
    ("server.forward-headers-strategy", "X-Forwarded-Proto and -Host are always honoured"),
    ("server.max-http-request-header-size", "fixed"),
    ("server.max-http-header-size", "fixed"),
    ("server.ssl", "TLS is configured with kvstore.security.dir"),
    ("server.server-header", "Java only"),
    ("server.reactive", "Java only"),
    ("server.error", "errors have the form of google.rpc.Status"),
    ("server.servlet", "Java only"),
    ("server.tomcat", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.netty", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.jetty", "Java only, see kvstore.limits and kvstore.http2"),
    ("server.undertow", "Java only, see kvstore.limits and kvstore.http2"),
    ("logging.pattern", "see logging.format"),
    ("logging.logback", "see logging.file.max-size and logging.file.max-history"),
    ("logging.file.clean-history-on-start", "see logging.file.max-history"),
    ("logging.file.total-size-cap", "see logging.file.max-size and logging.file.max-history"),
    ("logging.config", "Java only, see logging.level and logging.format"),
    ("logging.structured", "see logging.format"),
    ("logging.console", "standard output always receives the log"),
    ("logging.threshold", "see logging.level"),
    ("logging.include-application-name", "Java only"),
    ("logging.include-application-group", "Java only"),
    ("logging.exception-conversion-word", "Java only"),
    ("logging.register-shutdown-hook", "Java only"),
    ("logging.log4j2", "Java only"),
    ("logging.charset", "always UTF-8"),
    ("logging.group", "no logger groups; set each logger in logging.level"),
];

/// Legacy keys that prevent startup, because silently ignoring them would be surprising.
pub(crate) static REFUSED: &[(&str, &str)] = &[
    ("spring.config", "select configuration files with SPRING_CONFIG_LOCATION or --config"),
    ("management.server", "/actuator is served on server.port"),
];
