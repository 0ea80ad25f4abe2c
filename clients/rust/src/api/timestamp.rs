//! Serializes a `SystemTime` as an RFC 3339 string.

use std::time::{SystemTime, UNIX_EPOCH};

use serde::ser::Error as _;
use serde::{Serialize, Serializer};

const NANOS_PER_SECOND: i128 = 1_000_000_000;

const SECONDS_PER_DAY: i128 = 86_400;

/// The Gregorian calendar repeats every 400 years.
const DAYS_PER_400_YEARS: i128 = 146_097;

/// A time that serializes as an RFC 3339 string in UTC, for documents and for the operands of
/// tests. A plain `SystemTime` serializes as an object instead.
///
/// ```
/// # use kvstore_client::{Field, Timestamp};
/// # use std::time::SystemTime;
/// let overdue = Field::at("/due").less(&Timestamp::from(SystemTime::now()));
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(SystemTime);

impl From<SystemTime> for Timestamp {
    fn from(time: SystemTime) -> Self {
        Self(time)
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&rfc_3339(self.0).map_err(S::Error::custom)?)
    }
}

fn rfc_3339(time: SystemTime) -> Result<String, String> {
    let nanos = match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos().cast_signed(),
        Err(before) => -before.duration().as_nanos().cast_signed(),
    };
    let seconds = nanos.div_euclid(NANOS_PER_SECOND);

    let (year, month, day) = date(seconds.div_euclid(SECONDS_PER_DAY));
    if !(0..=9999).contains(&year) {
        return Err(format!("the time is in the year {year}; RFC 3339 allows 0 to 9999"));
    }

    let second = seconds.rem_euclid(SECONDS_PER_DAY);
    let clock = format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60);
    let fraction = format!(".{:09}", nanos.rem_euclid(NANOS_PER_SECOND));
    let fraction = fraction.trim_end_matches(['0', '.']);
    Ok(format!("{year:04}-{month:02}-{day:02}T{clock}{fraction}Z"))
}

/// Converts days since the Unix epoch to a year, a month and a day.
fn date(days: i128) -> (i128, i128, i128) {
    let leap_days = |year: i128| i128::from(year % 4 == 0 && (year % 100 != 0 || year % 400 == 0));

    let mut year = 1970 + 400 * days.div_euclid(DAYS_PER_400_YEARS);
    let mut remaining = days.rem_euclid(DAYS_PER_400_YEARS);
    while remaining >= 365 + leap_days(year) {
        remaining -= 365 + leap_days(year);
        year += 1;
    }

    let mut month = 1;
    for length in [31, 28 + leap_days(year), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if remaining < length {
            break;
        }
        remaining -= length;
        month += 1;
    }
    (year, month, remaining + 1)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn formats_leap_days_fractions_and_times_before_the_epoch() {
        let after = |seconds, nanos| UNIX_EPOCH + Duration::new(seconds, nanos);
        for (time, expected) in [
            (UNIX_EPOCH, "1970-01-01T00:00:00Z"),
            (UNIX_EPOCH - Duration::from_millis(950), "1969-12-31T23:59:59.05Z"),
            (after(951_827_696, 1), "2000-02-29T12:34:56.000000001Z"),
            (after(4_107_542_400, 0), "2100-03-01T00:00:00Z"),
            (after(253_402_300_799, 0), "9999-12-31T23:59:59Z"),
        ] {
            assert_eq!(rfc_3339(time).as_deref(), Ok(expected));
        }

        assert!(serde_json::to_string(&Timestamp(after(253_402_300_800, 0))).is_err());
    }
}
