//! HTTP conditional requests on a key: `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! A key's entity tag is its version in quotes. To avoid a check-then-act race, the conditions of a
//! write are converted into a required version, which the key's shard checks atomically with the
//! write. Version 0 means that the key is absent, as in `ifVersion`.
//!
//! Keys have no modification date and range requests are not supported, so `If-Modified-Since`,
//! `If-Unmodified-Since` and `If-Range` are ignored, as the RFC requires.

use http::{HeaderMap, HeaderName, HeaderValue, header};
use kvstore_core::error::{Error, Reason, Result};

/// A version that no key ever has. A write that requires this version passes through validation as
/// usual, and then always fails with a version mismatch.
pub(crate) const NO_VERSION: u64 = u64::MAX;

/// The version of a key that does not exist.
pub(crate) const ABSENT: u64 = 0;

/// The preconditions of a request on the key's version.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Conditions {
    matching: Option<Tags>,
    none_matching: Option<Tags>,
}

#[derive(Debug, PartialEq, Eq)]
enum Tags {
    /// `*`: any version of a key that exists.
    Any,
    Listed(Vec<Tag>),
}

#[derive(Debug, PartialEq, Eq)]
struct Tag {
    is_weak: bool,
    /// The text between the quotes.
    text: String,
}

impl Conditions {
    /// Parses the preconditions of a request. Returns `None` if there are none.
    ///
    /// # Errors
    ///
    /// INVALID_VERSION if a header is not a list of entity tags.
    pub(crate) fn read(headers: &HeaderMap) -> Result<Option<Self>> {
        let conditions = Self {
            matching: Tags::read(headers, &header::IF_MATCH)?,
            none_matching: Tags::read(headers, &header::IF_NONE_MATCH)?,
        };
        Ok((conditions != Self::default()).then_some(conditions))
    }

    /// If the headers require the key to have one specific version, returns that version.
    pub(crate) fn only_version(&self) -> Option<u64> {
        match (&self.matching, &self.none_matching) {
            (Some(Tags::Listed(tags)), _) => {
                let versions = tags.iter().filter_map(Tag::version);
                let mut versions = versions.filter(|&version| self.hold(version));
                let first = versions.next()?;
                versions.all(|other| other == first).then_some(first)
            }
            (None, Some(Tags::Any)) => Some(ABSENT),
            _ => None,
        }
    }

    /// Returns an error that explains why the conditions fail at this version.
    pub(crate) fn refusal(&self, version: u64) -> Error {
        let state = match version {
            ABSENT => "the key does not exist".to_owned(),
            NO_VERSION => "this response has no ETag".to_owned(),
            version => format!("the key has version {version}"),
        };
        let is_weak = |tags: &Tags| match tags {
            Tags::Any => false,
            Tags::Listed(tags) => tags.iter().any(|tag| tag.is_weak && tag.names(version)),
        };
        let message = if self.matches(version) {
            format!("{state}, which does not satisfy If-None-Match")
        } else if self.matching.as_ref().is_some_and(is_weak) {
            format!(
                "{state}, but If-Match gives that version as a weak ETag, which never matches; leave out the W/"
            )
        } else {
            format!("{state}, which does not satisfy If-Match")
        };
        let error = Error::new(Reason::VersionMismatch, message);
        if version == NO_VERSION { error } else { error.with("actual", version) }
    }

    /// True if a key with this version satisfies the preconditions, so that a write may proceed.
    pub(crate) fn hold(&self, version: u64) -> bool {
        self.matches(version) && self.is_new(version)
    }

    /// Like [`Self::hold`], for a user or role, whose revision may be 0. `None` means that the user
    /// or role does not exist.
    pub(crate) fn hold_for(&self, revision: Option<u64>) -> bool {
        let names = |tags: &Tags, accepts_weak: bool| match (tags, revision) {
            (_, None) => false,
            (Tags::Any, Some(_)) => true,
            (Tags::Listed(tags), Some(revision)) => {
                tags.iter().any(|tag| (accepts_weak || !tag.is_weak) && tag.names(revision))
            }
        };
        self.matching.as_ref().is_none_or(|tags| names(tags, false))
            && !self.none_matching.as_ref().is_some_and(|tags| names(tags, true))
    }

    /// True if `If-Match` is absent or matches the version.
    pub(crate) fn matches(&self, version: u64) -> bool {
        match &self.matching {
            None => true,
            Some(Tags::Any) => version != ABSENT,
            // `If-Match` uses strong comparison, because a weak tag does not guarantee identical
            // bytes.
            Some(Tags::Listed(tags)) => {
                version != ABSENT && tags.iter().any(|tag| !tag.is_weak && tag.names(version))
            }
        }
    }

    /// True if `If-None-Match` is absent or does not match the version.
    pub(crate) fn is_new(&self, version: u64) -> bool {
        match &self.none_matching {
            None => true,
            Some(Tags::Any) => version == ABSENT,
            Some(Tags::Listed(tags)) => {
                version == ABSENT || !tags.iter().any(|tag| tag.names(version))
            }
        }
    }
}

impl Tags {
    /// Parses the tags from all occurrences of a header.
    fn read(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Self>> {
        let lines: Vec<_> = headers.get_all(name).iter().map(HeaderValue::as_bytes).collect();
        if lines.is_empty() {
            return Ok(None);
        }
        let text = String::from_utf8_lossy(&lines.join(&b","[..])).into_owned();
        Self::parse(&text).map(Some).ok_or_else(|| {
            let message = format!(
                "{name} is {text:?}; it must be * or a list of quoted versions, as in the ETag: \"7\", \"8\""
            );
            Error::new(Reason::InvalidVersion, message).with("header", name)
        })
    }

    /// Parses a list of tags, or returns `None` if it is malformed. Accepts unquoted digits,
    /// because a shell may have removed the quotes.
    fn parse(text: &str) -> Option<Self> {
        let is_space = |letter: char| matches!(letter, ' ' | '\t');
        if text.trim_matches(is_space) == "*" {
            return Some(Self::Any);
        }

        let mut tags = Vec::new();
        let mut rest = text;
        loop {
            rest = rest.trim_start_matches(|letter: char| is_space(letter) || letter == ',');
            if rest.is_empty() {
                return Some(Self::Listed(tags));
            }

            let weak = rest.strip_prefix("W/");
            let (text, after) = if let Some(quoted) = weak.unwrap_or(rest).strip_prefix('"') {
                quoted.split_once('"')?
            } else {
                let end = rest.find(|letter: char| !letter.is_ascii_digit());
                let (digits, after) = rest.split_at(end.unwrap_or(rest.len()));
                (!digits.is_empty()).then_some((digits, after))?
            };
            tags.push(Tag { is_weak: weak.is_some(), text: text.to_owned() });

            rest = after.trim_start_matches(is_space);
            if !rest.is_empty() && !rest.starts_with(',') {
                return None;
            }
        }
    }
}

impl Tag {
    /// The version that a strong tag names.
    fn version(&self) -> Option<u64> {
        let version = self.text.parse().ok().filter(|_| !self.is_weak)?;
        self.names(version).then_some(version)
    }

    fn names(&self, version: u64) -> bool {
        self.text == version.to_string()
    }
}

/// The entity tag of a version.
pub(crate) fn entity_tag(version: u64) -> HeaderValue {
    HeaderValue::try_from(format!("\"{version}\"")).expect("digits in quotes")
}

/// Parses the version from an entity tag that this server generated.
pub(crate) fn version_of(tag: &HeaderValue) -> Option<u64> {
    tag.to_str().ok()?.trim_matches('"').parse().ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn conditions(lines: &[(&HeaderName, &str)]) -> Result<Option<Conditions>> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_str(value).expect("legal"));
        }
        Conditions::read(&headers)
    }

    #[test]
    fn a_write_requires_the_only_version_that_fits() {
        let (is, not) = (&header::IF_MATCH, &header::IF_NONE_MATCH);
        for (lines, expected) in [
            (vec![(is, "\"7\"")], Some(7)),
            (vec![(is, "7")], Some(7)),
            (vec![(is, "\"7\", \"7\", W/\"8\"")], Some(7)),
            (vec![(is, "\"7\",\"8\""), (not, "W/\"8\"")], Some(7)),
            (vec![(not, "*")], Some(ABSENT)),
            (vec![(is, "\"7\""), (is, "\"8\"")], None),
            (vec![(is, "W/\"7\"")], None),
            (vec![(is, "\"07\"")], None),
            (vec![(is, "\"0\"")], None),
            (vec![(is, "\"a,7\"")], None),
            (vec![(is, "*")], None),
            (vec![(not, "*"), (is, "*")], None),
            (vec![(not, "\"7\"")], None),
        ] {
            let read = conditions(&lines).expect("legal").expect("there");
            assert_eq!(read.only_version(), expected, "{lines:?}");
        }
        assert_eq!(conditions(&[]).expect("legal"), None);
    }

    #[test]
    fn reads_compare_weakly_and_writes_strongly() {
        let weak = |name| conditions(&[(&name, "W/\"7\"")]).expect("legal").expect("there");
        assert!(!weak(header::IF_NONE_MATCH).is_new(7) && weak(header::IF_NONE_MATCH).is_new(8));
        assert!(!weak(header::IF_MATCH).matches(7));
        assert!(weak(header::IF_MATCH).refusal(7).message().ends_with("leave out the W/"));
    }

    #[test]
    fn malformed_tag_lists_are_rejected() {
        for text in ["abc", "\"7", "7\"", "W/7", "\"7\" \"8\"", "*, \"7\"", "-7"] {
            let error = conditions(&[(&header::IF_MATCH, text)]).expect_err(text);
            assert_eq!(error.reason(), Reason::InvalidVersion, "{text}");
        }
    }

    proptest! {
        #[test]
        fn listed_tags_are_read_as_they_were_written(
            tags in prop::collection::vec((any::<bool>(), "[!#-~]{0,8}"), 1..6),
            separator in "[ \t]{0,2},[ \t,]{0,3}",
        ) {
            let written = tags.iter().map(|(is_weak, text)| {
                format!("{}\"{text}\"", if *is_weak { "W/" } else { "" })
            });
            let written = written.collect::<Vec<_>>().join(&separator);
            let expected = tags.into_iter().map(|(is_weak, text)| Tag { is_weak, text }).collect();
            prop_assert_eq!(Tags::parse(&written), Some(Tags::Listed(expected)));
        }

        #[test]
        fn only_version_is_the_only_one_that_satisfies_the_conditions(
            matching in prop::option::of("(W/)?\"[0-3]\"(,\"[0-3]\"){0,2}|\\*"),
            none in prop::option::of("(W/)?\"[0-3]\"|\\*"),
        ) {
            let tags = |text: Option<String>| text.and_then(|text| Tags::parse(&text));
            let conditions = Conditions { matching: tags(matching), none_matching: tags(none) };
            if let Some(only) = conditions.only_version() {
                for version in 0..4 {
                    prop_assert_eq!(conditions.hold(version), version == only);
                }
            }
        }
    }
}
