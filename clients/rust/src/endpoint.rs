//! Parsing and formatting of node addresses.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

use tokio::net::TcpStream;

/// The address of a node: `http://host:port`, `https://host:port` for TLS, or `host:port`, which
/// uses TLS if the client has a security directory or a token.
#[derive(Debug, Clone)]
pub struct Endpoint {
    host: String,
    port: u16,
    scheme: Option<Scheme>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Scheme {
    Http,
    Https,
}

impl Endpoint {
    /// The default address for the command line and the clients.
    pub const DEFAULT: &'static str = "http://127.0.0.1:9090";

    /// A hint to show when a connection is refused.
    pub const NOBODY_THERE: &'static str = "is a node running? start one with kvstore serve";

    /// The default address for clients with a security directory.
    pub const DEFAULT_SECURE: &'static str = "https://127.0.0.1:9090";

    /// Returns `http://host:port` or `https://host:port`.
    pub fn url(&self) -> String {
        let scheme = if self.is_secure() { "https" } else { "http" };
        format!("{scheme}://{self}")
    }

    /// The host name or address, without brackets.
    pub fn host(&self) -> &str {
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// True if the endpoint uses TLS.
    pub const fn is_secure(&self) -> bool {
        matches!(self.scheme, Some(Scheme::Https))
    }

    /// True if the host is a loopback address or `localhost`.
    pub fn is_loopback(&self) -> bool {
        let address = self.host().parse::<IpAddr>();
        address.map_or(self.host == "localhost", |address| address.to_canonical().is_loopback())
    }

    /// Returns the same address with TLS enabled.
    #[must_use]
    pub fn secured(self) -> Self {
        Self { scheme: Some(Scheme::Https), ..self }
    }

    /// Returns the same address with TLS enabled, unless it was written with `http://`.
    #[must_use]
    pub fn secured_by_default(self) -> Self {
        Self { scheme: self.scheme.or(Some(Scheme::Https)), ..self }
    }

    /// Returns the same address with the scheme of `other`, or without one if `other` has none.
    #[must_use]
    pub fn with_scheme_of(self, other: &Self) -> Self {
        Self { scheme: other.scheme, ..self }
    }

    /// True if traffic to the endpoint is safe from eavesdropping: it uses TLS or loopback.
    pub fn is_private(&self) -> bool {
        self.is_secure() || self.is_loopback()
    }

    /// What identifies a connection, for which `host:port` equals `http://host:port`.
    fn identity(&self) -> (&str, u16, bool) {
        (&self.host, self.port, self.is_secure())
    }
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.identity() == other.identity()
    }
}

impl Eq for Endpoint {}

impl Hash for Endpoint {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity().hash(state);
    }
}

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let refuse = |why: &str| Err(format!("{why}: expected http://HOST:PORT or HOST:PORT"));
        // Lists often contain spaces, and env files may leave quotes in the value.
        let text = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '"' | '\''));
        if text.is_empty() {
            return refuse("an address is empty, check for an extra comma");
        }
        if text.contains(|c: char| c.is_whitespace() || c == ';') {
            return refuse("multiple addresses must be separated by commas");
        }
        let (scheme, authority) = match text.split_once("://") {
            None => (None, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => {
                (Some(Scheme::Http), rest)
            }
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => {
                (Some(Scheme::Https), rest)
            }
            Some((scheme, _)) => return refuse(&format!("{scheme}:// is not supported")),
        };
        let authority = authority.strip_suffix('/').unwrap_or(authority);
        if authority.contains(['/', '?', '#']) {
            return refuse("nothing is allowed after host and port");
        }
        if authority.contains('@') {
            return refuse("a user name is not allowed before the host");
        }
        let Some((host, port)) = authority.rsplit_once(':').filter(|_| !authority.ends_with(']'))
        else {
            return refuse("the port is missing");
        };
        if host.contains(':') && !(host.starts_with('[') && host.ends_with(']')) {
            let is_ipv6 = host.parse::<Ipv6Addr>().is_ok() || authority.parse::<Ipv6Addr>().is_ok();
            return refuse(if is_ipv6 {
                "an IPv6 address must be in brackets"
            } else {
                "there is more than one colon"
            });
        }
        if host.is_empty() {
            return refuse("the host is missing");
        }
        match port.parse() {
            Ok(port) if port > 0 => Ok(Self { host: host.to_owned(), port, scheme }),
            _ => refuse("the port is not a number from 1 to 65535"),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

/// Opens a TCP connection with Nagle's algorithm disabled.
///
/// # Errors
///
/// Returns the operating system's error.
pub async fn connect(endpoint: &Endpoint) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(endpoint.to_string()).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_is_a_host_and_a_port() {
        for text in [
            "http://127.0.0.1:9090",
            "127.0.0.1:9090",
            "HTTP://127.0.0.1:9090/",
            " http://127.0.0.1:9090\u{a0}",
            "\"http://127.0.0.1:9090",
            "'127.0.0.1:9090'",
        ] {
            let endpoint: Endpoint = text.parse().expect("legal");
            assert_eq!(endpoint.url(), "http://127.0.0.1:9090", "{text}");
        }
        let endpoint: Endpoint = "[::1]:9090".parse().expect("legal");
        assert_eq!(endpoint.to_string(), "[::1]:9090");
        assert_eq!((endpoint.host(), endpoint.is_loopback()), ("::1", true));
    }

    #[test]
    fn https_endpoint_differs_from_plaintext_endpoint() {
        let secure: Endpoint = "HTTPS://kv.example:9090/".parse().expect("legal");
        assert_eq!(secure.url(), "https://kv.example:9090");
        assert_eq!((secure.is_secure(), secure.is_loopback()), (true, false));
        let plain: Endpoint = "kv.example:9090".parse().expect("legal");
        assert_ne!(plain, secure);
        assert_eq!(plain.secured(), secure);
    }

    #[test]
    fn invalid_endpoints_are_rejected_with_a_reason() {
        for (text, why) in [
            ("localhost", "port is missing"),
            ("http://:9090", "host"),
            ("a:0", "1 to 65535"),
            ("a:65536", "1 to 65535"),
            ("::1:9090", "brackets"),
            ("http://a/b:1", "after host and port"),
            ("http://a:1/api", "after host and port"),
            ("http://a:1 http://b:1", "separated by commas"),
            ("a:1;b:1", "separated by commas"),
            (" ", "extra comma"),
            ("a:1:2", "more than one colon"),
            ("[::1]", "port is missing"),
            ("me@a:1", "user"),
            ("grpc://a:1", "grpc:// is not supported"),
        ] {
            let error = text.parse::<Endpoint>().expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
