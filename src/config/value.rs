//! Parsers for setting values: sizes, durations, booleans, lists and addresses.
//!
//! The rules are Spring Boot's: size units are powers of 1024, a bare number means bytes or
//! milliseconds, and `true`, `on` and `yes` all mean true. Parsers return `None` for invalid
//! input, and the caller, which knows the key, reports the allowed values.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use kvstore_core::cluster::is_name;

use super::settings::Member;

/// Parses a size in bytes: `100MB`, `1.5 GiB`, or a bare number.
pub fn size(text: &str) -> Option<u64> {
    // parse-size 1.1 can overflow when it rounds a longer number.
    if text.bytes().filter(u8::is_ascii_digit).count() > 19 {
        return None;
    }
    parse_size::Config::new().with_binary().parse_size(text.trim()).ok()
}

/// Parses a duration with lower-case units (`150ms`, `1h30m`, `7d`) or in ISO 8601 (`PT5M`). A bare
/// number has the unit `bare_unit`. Months and years are invalid, because their length varies.
pub fn duration(text: &str, bare_unit: &str) -> Option<Duration> {
    // jiff accepts a decimal comma, and would read `1,800s` as 1.8 seconds.
    if text.contains(',') {
        return None;
    }

    let unit = if count(text).is_some() { bare_unit } else { "" };
    let span: jiff::Span = format!("{text}{unit}").parse().ok()?;
    span.to_duration(jiff::SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Parses an unsigned decimal integer, without a sign.
pub(super) fn count(text: &str) -> Option<u64> {
    let digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

/// Parses a boolean, accepting Spring's spellings.
pub(super) fn switch(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Some(true),
        "false" | "off" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// Reads an address to listen on: IPv4, IPv6 (also in brackets), or `localhost`.
pub(super) fn address(text: &str) -> Option<IpAddr> {
    if text.eq_ignore_ascii_case("localhost") {
        return Some(IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
    bare.parse().ok()
}

/// Splits a comma-separated list, trimming items and dropping empty ones.
pub(super) fn list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// True for a host name or IP address without a port. An IPv6 address must not have brackets.
pub(super) fn host(text: &str) -> bool {
    let name = |text: &str| {
        text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
    };
    (1..=253).contains(&text.len()) && (name(text) || text.parse::<IpAddr>().is_ok())
}

/// True for `host:port` with a port from 1 to 65535. An IPv6 address must be in brackets.
pub fn endpoint(text: &str) -> bool {
    let Some((name, port)) = text.rsplit_once(':') else { return false };
    let bracketed = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let named = bracketed.map_or_else(
        || !name.contains(':') && host(name),
        |address| address.parse::<std::net::Ipv6Addr>().is_ok(),
    );
    named && count(port).is_some_and(|port| (1..=65_535).contains(&port))
}

/// Parses a fraction from 0 to 1, and scales it so that 1 is `u64::MAX`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_precision_loss,
    clippy::cast_sign_loss,
    reason = "the fraction is between 0 and 1, and needs little precision"
)]
pub(super) fn fraction(text: &str) -> Option<u64> {
    let part: f64 = text.parse().ok()?;
    (0.0..=1.0).contains(&part).then_some((part * u64::MAX as f64) as u64)
}

/// Reads `id=host:port`.
pub(super) fn member(text: &str) -> Option<Member> {
    let (node, address) = text.split_once('=')?;
    let (node, address) = (node.trim(), address.trim());
    (is_name(node) && endpoint(address))
        .then(|| Member { node: node.to_owned(), address: address.to_owned() })
}

/// True for `scheme://host[:port]` without a path, as a browser sends it in `Origin`, and for `*`.
pub(super) fn origin(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once("://") else { return text == "*" };
    let scheme_is_plain = !scheme.is_empty()
        && scheme.bytes().all(|byte| byte.is_ascii_lowercase() || b"+.-".contains(&byte));
    scheme_is_plain && (endpoint(rest) || host(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_units_are_powers_of_1024() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512),
            ("512B", 512),
            ("4KB", 4096),
            ("4kib", 4096),
            ("100MB", 104_857_600),
            ("100 MB", 104_857_600),
            ("100M", 104_857_600),
            ("1GB", 1 << 30),
            ("1.5GB", 3 << 29),
            ("2TiB", 2 << 40),
        ] {
            assert_eq!(size(text), Some(bytes), "{text}");
        }
        for text in ["", "MB", "-1MB", "1,500MB", "100MBB", "99999999999TB", "0x10", "+5"] {
            assert_eq!(size(text), None, "{text}");
        }
        assert_eq!(size("184467440737095516155"), None);
    }

    #[test]
    fn durations_take_units_and_bare_milliseconds() {
        for (text, millis) in [
            ("150ms", 150),
            ("20s", 20_000),
            ("5m", 300_000),
            ("1h", 3_600_000),
            ("1d", 86_400_000),
            ("300000", 300_000),
            ("0", 0),
            ("1500us", 1),
            ("1.5s", 1_500),
            ("1h30m", 5_400_000),
            ("PT5M", 300_000),
            ("pt0.5s", 500),
            ("P1DT1H30M", 91_800_000),
        ] {
            assert_eq!(duration(text, "ms").map(|it| it.as_millis()), Some(millis), "{text}");
        }
        for text in [
            "",
            "s",
            "-1s",
            "1.5",
            "1,800s",
            "1M",
            "1mo",
            "1y",
            "5m ago",
            "18446744073709551615",
            "99999999999999999999s",
            "P1M",
            "-PT5M",
            "PT",
            "P",
        ] {
            assert_eq!(duration(text, "ms"), None, "{text}");
        }
    }

    #[test]
    fn booleans_accept_spring_spellings() {
        assert!(["true", "ON", "yes", "1"].iter().all(|text| switch(text) == Some(true)));
        assert!(["false", "Off", "no", "0"].iter().all(|text| switch(text) == Some(false)));
        assert!(["", "2", "truee", "y"].iter().all(|text| switch(text).is_none()));
    }

    #[test]
    fn endpoints_need_host_and_port() {
        assert!(
            ["n1:9090", "10.0.0.1:1", "[::1]:9090", "a.b-c_d:65535"].iter().all(|t| endpoint(t))
        );
        for text in ["n1", ":9090", "n1:0", "n1:65536", "::1:9090", "[n1]:9090", "n1:+1", "a b:1"] {
            assert!(!endpoint(text), "{text}");
        }
    }

    #[test]
    fn origins_are_those_that_browsers_send() {
        assert!(["*", "https://a.example", "http://localhost:3000"].iter().all(|t| origin(t)));
        assert!(
            ["", "a.example", "https://", "https://a/b", "HTTP://a"].iter().all(|t| !origin(t))
        );
    }
}
