//! Accessors for the generated message of a feed.

use super::v1::Feed;

impl Feed {
    /// Returns true if the lag has reached 80 % of the feed's time or size limit.
    pub fn is_near_limit(&self) -> bool {
        self.lag_seconds >= 0.8 * f64::from(self.keep) || self.lag_bytes >= self.max_bytes / 5 * 4
    }
}
