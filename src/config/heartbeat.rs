//! Shortens the default heartbeat interval to fit a short election timeout.

use crate::memory::DerivedSetting;
use crate::problem::Origin;
use crate::settings::Config;

const KEY: &str = "kvstore.raft.heartbeat-interval";

/// Returns a quarter of the election timeout, if the interval is not set and its default is too long.
pub(super) fn derive(
    config: &Config,
    is_set: impl Fn(&'static str) -> bool,
) -> Option<DerivedSetting> {
    let timeout = config.raft.election_timeout;
    let is_too_long = timeout < 3 * config.raft.heartbeat_interval;

    (is_too_long && !is_set(KEY)).then(|| DerivedSetting {
        key: KEY,
        text: format!("{}ms", timeout.as_millis() / 4),
        origin: Origin::Found("kvstore.raft.election-timeout"),
    })
}
