//! What the request builders share: deferred argument errors, conversions and common options.

use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use super::finite::Finite;
use super::{Entry, Error, Result};
use crate::proto::v1 as pb;
use crate::raw;

/// Timeouts are capped at ten years, so that `Duration::MAX` does not overflow a deadline.
pub(super) const TIMEOUT_MAX: Duration = Duration::from_hours(10 * 365 * 24);

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub enum Consistency {
    /// Sees every write that completed before the read began.
    #[default]
    Linearizable,
    /// Also reads all shards and pages at one point in time.
    Snapshot,
    /// Reads any replica, which may lag behind.
    Stale,
    /// Reads under the leader lease, which saves a round trip but relies on bounded clock drift.
    Lease,
}

impl Consistency {
    pub(super) fn to_proto(self) -> i32 {
        i32::from(match self {
            Self::Linearizable => pb::Consistency::Linearizable,
            Self::Snapshot => pb::Consistency::Snapshot,
            Self::Stale => pb::Consistency::Stale,
            Self::Lease => pb::Consistency::Lease,
        })
    }
}

/// The first invalid argument of a builder. It is reported when the request would be sent, so that
/// options can be chained.
#[derive(Debug, Clone, Default)]
pub(super) struct ArgumentError(Option<Error>);

impl ArgumentError {
    /// Returns the value, or records the error.
    pub(super) fn check<T>(&mut self, argument: Result<T>) -> Option<T> {
        argument.map_err(|error| self.0.get_or_insert(error)).ok()
    }

    pub(super) fn or<T>(self, value: T) -> Result<T> {
        self.0.map_or(Ok(value), Err)
    }
}

/// The client and the per-call options of a builder.
#[derive(Debug, Clone)]
pub(super) struct Call {
    client: raw::Client,
    pub(super) timeout: Option<Duration>,
    error: ArgumentError,
}

impl Call {
    pub(super) fn new(client: raw::Client) -> Self {
        Self { client, timeout: None, error: ArgumentError::default() }
    }

    pub(super) fn check<T>(&mut self, argument: Result<T>) -> Option<T> {
        self.error.check(argument)
    }

    pub(super) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = Some(timeout.min(TIMEOUT_MAX));
    }

    /// Like [`Self::client`], for a call that polls. The call's timeout becomes a deadline, and each
    /// request keeps the client's timeout, so that a frozen node cannot use up the wait.
    pub(super) fn polling_client(self) -> Result<raw::Client> {
        self.error.or(match self.timeout {
            Some(timeout) => self.client.with_deadline(Instant::now() + timeout),
            None => self.client,
        })
    }

    /// Returns the client to send the request with, unless an argument was invalid.
    pub(super) fn client(self) -> Result<raw::Client> {
        self.error.or(match self.timeout {
            Some(timeout) => self.client.with_timeout(timeout),
            None => self.client,
        })
    }
}

pub(super) fn encode(value: &(impl Serialize + ?Sized)) -> Result<String> {
    serde_json::to_string(&Finite(value)).map_err(encoding_error)
}

pub(super) fn encoding_error(cause: serde_json::Error) -> Error {
    Error::invalid("INVALID_JSON", format!("cannot encode the value as JSON: {cause}"))
}

/// Returns the version that `key` has if it is unchanged since a read returned `entry`.
pub(super) fn unchanged_version(key: &str, entry: Option<&Entry>) -> Result<u64> {
    let Some(entry) = entry else { return Ok(0) };

    let problem = if entry.key() != key {
        format!("belongs to {:?}", entry.key())
    } else if entry.version() == 0 {
        "is an uncommitted write".to_owned()
    } else {
        return Ok(entry.version());
    };

    let message = format!("the condition's entry {problem}; pass the result of a get of {key:?}");
    Err(Error::invalid("INVALID_REQUEST", message))
}

/// Rounds a TTL up to whole seconds.
pub(super) fn seconds(ttl: Duration) -> Result<u32> {
    u32::try_from(ttl.as_nanos().div_ceil(1_000_000_000)).map_err(|_| {
        Error::invalid("INVALID_TTL", format!("the TTL is {ttl:?}; the maximum is {}s", u32::MAX))
    })
}

/// Defines the named options of a builder that has the fields `call` and `message`.
macro_rules! options {
    ($($name:ident),+) => { $(options!(@ $name);)+ };
    (@ timeout) => {
        /// Overrides the client's timeout, which covers all retries. If the call fetches several
        /// pages, the timeout applies to each page.
        pub fn timeout(mut self, timeout: std::time::Duration) -> Self {
            self.call.set_timeout(timeout);
            self
        }
    };
    (@ request_id) => {
        /// Replaces the generated idempotency key, so that the application can safely repeat the write
        /// after [`OutcomeUnknown`](crate::ErrorKind::OutcomeUnknown).
        pub fn request_id(mut self, id: impl Into<String>) -> Self {
            self.message.request_id = Some(id.into());
            self
        }
    };
    (@ comment) => {
        /// Adds a comment of 1 to 256 bytes to the [history](crate::Client::history). The write
        /// fails if no history policy covers any of its keys.
        pub fn comment(mut self, comment: impl Into<String>) -> Self {
            self.message.comment = Some(comment.into());
            self
        }
    };
    (@ if_version) => {
        /// Fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) unless the key has this
        /// version. A missing key has version 0.
        pub fn if_version(mut self, version: u64) -> Self {
            self.message.if_version = Some(version);
            self
        }
    };
    (@ if_unchanged) => {
        /// Fails with [`VersionMismatch`](crate::ErrorKind::VersionMismatch) unless the key is as a
        /// get returned it: at the entry's version, or still missing for `None`.
        pub fn if_unchanged<'a>(mut self, entry: impl Into<Option<&'a crate::Entry>>) -> Self {
            let version = super::request::unchanged_version(&self.message.key, entry.into());
            self.message.if_version = self.call.check(version);
            self
        }
    };
    (@ ttl) => {
        /// Sets the time to live, which is rounded up to whole seconds.
        pub fn ttl(mut self, ttl: std::time::Duration) -> Self {
            self.message.ttl = self.call.check(super::request::seconds(ttl));
            self
        }
    };
    (@ keep_ttl) => {
        /// Keeps the key's TTL or lease, which a put otherwise removes. The key must exist.
        pub fn keep_ttl(mut self) -> Self {
            self.message.keep_ttl = true;
            self
        }
    };
    (@ lease) => {
        /// Attaches the key to a lease, so that the key is deleted when the lease ends.
        pub fn lease(mut self, id: u64) -> Self {
            self.message.lease = Some(id);
            self
        }
    };
    (@ create) => {
        /// Creates a missing key instead of failing.
        pub fn create(mut self) -> Self {
            self.message.create = true;
            self
        }
    };
    (@ consistency) => {
        /// Sets the consistency level. The default is linearizable.
        pub fn consistency(mut self, level: crate::Consistency) -> Self {
            self.message.consistency = level.to_proto();
            self
        }
    };
    (@ prefix) => {
        /// Selects only the keys with this prefix.
        pub fn prefix(mut self, prefix: impl Into<String>) -> Self {
            self.message.prefix = Some(prefix.into());
            self
        }
    };
    (@ bounds) => {
        /// Sets the inclusive lower bound. An empty key means no bound.
        pub fn start(mut self, key: impl Into<String>) -> Self {
            self.message.start_key = key.into();
            self
        }

        /// Sets the exclusive upper bound. An empty key means no bound.
        pub fn end(mut self, key: impl Into<String>) -> Self {
            self.message.end_key = key.into();
            self
        }
    };
    (@ filter) => {
        /// Selects only the documents that pass this test, and the tests of earlier calls.
        pub fn filter(mut self, test: crate::FieldTest) -> Self {
            self.message.filter.extend(self.call.check(test.0));
            self
        }
    };
    (@ projection) => {
        /// Omits the values.
        pub fn keys_only(mut self) -> Self {
            self.message.keys_only = true;
            self
        }

        /// Replaces each value with an object that maps these JSON Pointers to their parts, such as
        /// `{"/name":"Ada"}`.
        pub fn fields(mut self, pointers: impl IntoIterator<Item = impl Into<String>>) -> Self {
            self.message.fields.extend(pointers.into_iter().map(Into::into));
            self
        }
    };
    (@ reverse) => {
        /// Returns the keys in descending order.
        pub fn reverse(mut self) -> Self {
            self.message.reverse = true;
            self
        }
    };
    (@ limit) => {
        /// Limits the total number of results. The limit must be at least 1.
        pub fn limit(mut self, limit: u64) -> Self {
            self.limit = Some(limit);
            self
        }
    };
    (@ page_size) => {
        /// Limits the number of results per request. By default, the server chooses.
        pub fn page_size(mut self, size: u32) -> Self {
            self.message.limit = Some(size);
            self
        }
    };
}
pub(super) use options;

/// Makes a builder awaitable through its `send` method.
macro_rules! awaitable {
    ($builder:ty => $output:ty) => {
        impl IntoFuture for $builder {
            type Output = crate::Result<$output>;
            type IntoFuture = futures::future::BoxFuture<'static, Self::Output>;

            fn into_future(self) -> Self::IntoFuture {
                Box::pin(self.send())
            }
        }
    };
}
pub(super) use awaitable;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ttl_rounds_up_and_never_wraps() {
        assert_eq!(seconds(Duration::from_nanos(1)).ok(), Some(1));
        assert_eq!(seconds(Duration::from_secs(2)).ok(), Some(2));
        assert!(seconds(Duration::new(u32::MAX.into(), 1)).is_err());
    }
}
