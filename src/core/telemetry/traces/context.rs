//! Parsing and propagation of the W3C Trace Context headers `traceparent` and `tracestate`.
//!
//! The parsers do no I/O and are as strict as the specification. A malformed header is ignored and
//! never causes an error.
//!
//! A message between nodes carries the trace contexts of the traced client calls that it serves.
//! Each call takes one line: its `traceparent`, then a space and its `tracestate`.

use std::collections::HashSet;
use std::fmt::{self, Write as _};

use bytes::Bytes;

/// Length of a version 0 `traceparent`. Later versions only append to it.
const PARENT_BYTES: usize = 55;

/// The version that the specification forbids.
const NO_VERSION: u8 = 0xff;

/// The `sampled` flag: the client records its spans, and requests that we record ours.
const SAMPLED: u8 = 1;

/// Maximum size of a propagated `tracestate`. This is the size that the specification requires.
const STATE_BYTES_MAX: usize = 512;

/// Maximum number of members in a `tracestate`.
const STATE_MEMBERS_MAX: usize = 32;

/// Maximum size of a member's key or value, in bytes.
const STATE_WORD_MAX: usize = 256;

/// Maximum number of traced client calls whose trace contexts one peer message carries. Further
/// calls get no span on the receiving node.
const CALLS_MAX: usize = 64;

/// A trace id, which also serves as the id of a call. Never all zeros.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct TraceId([u8; 16]);

/// The id of a span within a trace. Never all zeros.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct SpanId([u8; 8]);

impl TraceId {
    /// Generates a random id.
    pub fn random() -> Self {
        // The random value is all zeros with probability 2^-128.
        Self::new(rand::random()).unwrap_or(Self([1; 16]))
    }

    /// Reads 32 hex digits in any case, as proxies write them into `x-request-id`.
    pub fn from_hex(text: &[u8]) -> Option<Self> {
        Self::new(hex::FromHex::from_hex(text).ok()?)
    }

    /// Returns the id in wire format.
    pub const fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    fn new(bytes: [u8; 16]) -> Option<Self> {
        (bytes != [0; 16]).then_some(Self(bytes))
    }
}

impl SpanId {
    /// Generates a random id.
    pub fn random() -> Self {
        Self::new(rand::random()).unwrap_or(Self([1; 8]))
    }

    /// Returns the id in wire format.
    pub const fn as_bytes(&self) -> &[u8; 8] {
        &self.0
    }

    fn new(bytes: [u8; 8]) -> Option<Self> {
        (bytes != [0; 8]).then_some(Self(bytes))
    }
}

impl fmt::Display for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for TraceId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TraceId({self})")
    }
}

impl fmt::Display for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for SpanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SpanId({self})")
    }
}

/// A parsed `traceparent` header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Parent {
    /// The trace.
    pub trace: TraceId,
    /// The client's span.
    pub span: SpanId,
    /// True if the client requests sampling.
    pub is_sampled: bool,
}

impl Parent {
    /// Reads the value of a `traceparent`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let head: &[u8; PARENT_BYTES] = text.first_chunk()?;
        let [version] = hex(&head[..2])?;
        let has_its_length = match version {
            0 => text.len() == PARENT_BYTES,
            NO_VERSION => false,
            _ => text.get(PARENT_BYTES).is_none_or(|next| *next == b'-'),
        };
        if !has_its_length || [2, 35, 52].iter().any(|&dash| head[dash] != b'-') {
            return None;
        }
        let [flags] = hex(&head[53..])?;
        Some(Self {
            trace: TraceId::new(hex(&head[3..35])?)?,
            span: SpanId::new(hex(&head[36..52])?)?,
            is_sampled: flags & SAMPLED != 0,
        })
    }
}

impl fmt::Display for Parent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-{:02x}", self.trace, self.span, u8::from(self.is_sampled))
    }
}

/// Parses and joins all `tracestate` headers of a request. Returns an empty string if any header is
/// malformed, or if the result exceeds the limits for propagation.
pub fn read_state<'a>(values: impl Iterator<Item = &'a [u8]>) -> String {
    let members = values.flat_map(|value| value.split(|byte| *byte == b','));
    let members = members.map(<[u8]>::trim_ascii).filter(|member| !member.is_empty());
    let (mut state, mut keys) = (String::new(), HashSet::new());
    for member in members {
        let key = member_key(member).filter(|key| keys.insert(*key));
        let Some(text) = key.and_then(|_| std::str::from_utf8(member).ok()) else {
            return String::new();
        };
        if !state.is_empty() {
            state.push(',');
        }
        state.push_str(text);
        if state.len() > STATE_BYTES_MAX || keys.len() > STATE_MEMBERS_MAX {
            return String::new();
        }
    }
    state
}

/// Returns the key of one `key=value` member of a `tracestate`, or `None` if the member is
/// malformed.
fn member_key(member: &[u8]) -> Option<&[u8]> {
    let (key, value) = member.split_at(member.iter().position(|byte| *byte == b'=')?);
    let value = &value[1..];
    let begins = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    let is_key = key.first().is_some_and(begins)
        && key.len() <= STATE_WORD_MAX
        && key.iter().all(|byte| begins(byte) || b"_-*/@".contains(byte));
    let is_value = (1..=STATE_WORD_MAX).contains(&value.len())
        && value.iter().all(|byte| (b' '..=b'~').contains(byte) && *byte != b'=');
    (is_key && is_value).then_some(key)
}

/// The trace context of a sampled call, as propagated to other nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceContext {
    /// The trace.
    pub trace: TraceId,
    /// This node's span, which is the parent of the other node's spans.
    pub span: SpanId,
    /// The client's `tracestate`, which may be empty.
    pub state: String,
}

impl TraceContext {
    /// Encodes the trace contexts of `calls` for a peer message. If there are none, returns an
    /// empty buffer without allocating.
    pub fn write<'a>(calls: impl Iterator<Item = &'a Self>) -> Bytes {
        let mut lines = String::new();
        for Self { trace, span, state } in calls.take(CALLS_MAX) {
            let parent = Parent { trace: *trace, span: *span, is_sampled: true };
            let space = if state.is_empty() { "" } else { " " };
            writeln!(lines, "{parent}{space}{state}").expect("writing to a string cannot fail");
        }
        lines.into()
    }

    /// Decodes the output of [`Self::write`], skipping malformed lines.
    pub fn read(lines: &[u8]) -> Vec<Self> {
        let call = |line: &[u8]| {
            let mut parts = line.splitn(2, |byte| *byte == b' ');
            let Parent { trace, span, is_sampled } = Parent::parse(parts.next()?)?;
            let state = read_state(parts);
            is_sampled.then_some(Self { trace, span, state })
        };
        lines.split(|byte| *byte == b'\n').filter_map(call).take(CALLS_MAX).collect()
    }
}

/// Reads lower-case hex digits, two for each byte.
fn hex<const N: usize>(text: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.iter().any(u8::is_ascii_uppercase)).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The example `traceparent` from the W3C specification.
    const EXAMPLE: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn state(values: &[&str]) -> String {
        read_state(values.iter().map(|value| value.as_bytes()))
    }

    fn traced() -> impl Strategy<Value = TraceContext> {
        let member = "[a-z0-9][a-z0-9_*/@-]{0,9}=[!-+.-<>-~ ]{0,9}[!-+.-<>-~]";
        let members = proptest::collection::btree_map("[a-z]{1,8}", member, 0..4);
        (any::<[u8; 16]>(), any::<[u8; 8]>(), members).prop_map(|(trace, span, members)| {
            // The prefix makes the keys unique.
            let members = members.into_iter().map(|(prefix, member)| format!("{prefix}_{member}"));
            TraceContext {
                trace: TraceId::new(trace).unwrap_or_else(TraceId::random),
                span: SpanId::new(span).unwrap_or_else(SpanId::random),
                state: members.collect::<Vec<_>>().join(","),
            }
        })
    }

    #[test]
    fn example_of_the_specification_is_read() {
        let parent = Parent::parse(EXAMPLE.as_bytes()).expect("legal");
        assert_eq!(parent.trace.to_string(), "4bf92f3577b34da6a3ce929d0e0e4736");
        assert_eq!(parent.span.to_string(), "00f067aa0ba902b7");
        assert!(parent.is_sampled);
        assert_eq!(parent.to_string(), EXAMPLE);
    }

    #[test]
    fn malformed_traceparent_is_ignored() {
        let parse = |text: &str| Parent::parse(text.as_bytes());
        let with = |from: &str, to: &str| EXAMPLE.replacen(from, to, 1);
        for wrong in [
            String::new(),
            EXAMPLE[..54].to_owned(),
            format!("{EXAMPLE}-"),
            format!("{EXAMPLE}-00"),
            format!(" {EXAMPLE}"),
            with("00-", "ff-"),
            with("00-", "0-"),
            with("00-", "0x-"),
            with("4bf9", "4BF9"),
            with("4bf9", "4bg9"),
            with("-01", "-0A"),
            with("-01", "_01"),
            with("4bf92f3577b34da6a3ce929d0e0e4736", &"0".repeat(32)),
            with("00f067aa0ba902b7", &"0".repeat(16)),
        ] {
            assert_eq!(parse(&wrong), None, "{wrong}");
        }
    }

    #[test]
    fn known_fields_of_later_versions_are_parsed() {
        let parse = |text: String| Parent::parse(text.as_bytes());
        let later = EXAMPLE.replacen("00-", "cc-", 1);
        assert_eq!(parse(later.clone()), parse(EXAMPLE.to_owned()));
        assert_eq!(parse(format!("{later}-what-the-future-brings")), parse(EXAMPLE.to_owned()));
        assert_eq!(parse(format!("{later}.what")), None);
        // Undefined flags do not affect sampling.
        let flags = |flags: &str| parse(EXAMPLE.replacen("-01", flags, 1));
        assert_eq!(flags("-fe").map(|parent| parent.is_sampled), Some(false));
        assert_eq!(flags("-ff").map(|parent| parent.is_sampled), Some(true));
    }

    #[test]
    fn tracestate_is_passed_on_or_dropped_as_a_whole() {
        assert_eq!(state(&["a=1", " b@x=2 ,, c/d=x y\t"]), "a=1,b@x=2,c/d=x y");
        assert_eq!(state(&[]), "");
        let long = "x".repeat(STATE_WORD_MAX);
        assert_eq!(state(&[&format!("a={long}")]).len(), 2 + STATE_WORD_MAX);
        let many = |count: usize| {
            (0..count).map(|number| format!("k{number}=1")).collect::<Vec<_>>().join(",")
        };
        assert_eq!(state(&[&many(STATE_MEMBERS_MAX)]), many(STATE_MEMBERS_MAX));
        for wrong in [
            "a",
            "a=",
            "=1",
            "A=1",
            "a b=1",
            "a=1=2",
            "a=1,a=2",
            "a=\u{e9}",
            "a=\u{7f}",
            &format!("a={long}x"),
            &format!("{long}x=1"),
            &format!("a={long},b={long}"),
            &many(STATE_MEMBERS_MAX + 1),
        ] {
            assert_eq!(state(&["ok=1", wrong]), "", "{wrong}");
        }
    }

    #[test]
    fn message_lists_a_bounded_number_of_calls() {
        let call =
            TraceContext { trace: TraceId::random(), span: SpanId::random(), state: "a=1".into() };
        let lines = TraceContext::write(std::iter::repeat_n(&call, 3 * CALLS_MAX));
        assert_eq!(TraceContext::read(&lines).len(), CALLS_MAX);
        assert_eq!(TraceContext::read(&lines.repeat(2)).len(), CALLS_MAX);
        assert!(TraceContext::write(std::iter::empty()).is_empty());
    }

    proptest! {
        #[test]
        fn trace_contexts_round_trip(
            calls in proptest::collection::vec(traced(), 0..5),
        ) {
            prop_assert_eq!(TraceContext::read(&TraceContext::write(calls.iter())), calls);
        }

        #[test]
        fn mutated_traceparent_is_rejected_or_still_valid(at in 0..PARENT_BYTES, byte: u8) {
            let mut text = EXAMPLE.as_bytes().to_vec();
            text[at] = byte;
            if let Some(parent) = Parent::parse(&text) {
                let written = parent.to_string();
                // Version and unknown flags are not kept.
                prop_assert_eq!(&written.as_bytes()[3..53], &text[3..53]);
                prop_assert!(text.iter().all(|byte| b"0123456789abcdef-".contains(byte)));
            }
        }

        #[test]
        fn any_bytes_are_read_or_ignored(bytes: Vec<u8>) {
            let _ = (Parent::parse(&bytes), TraceId::from_hex(&bytes), TraceContext::read(&bytes));
            let state = read_state([&bytes[..]].into_iter());
            prop_assert!(state.len() <= STATE_BYTES_MAX);
            prop_assert_eq!(read_state([state.as_bytes()].into_iter()), state);
        }
    }
}
