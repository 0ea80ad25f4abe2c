//! RFC 3339 times, and their order-preserving encoding. This is a stored format, so neither the
//! encoding nor the set of accepted strings ever changes.
//!
//! | Bytes | Content |
//! |---|---|
//! | 1 | [`TIME`] |
//! | 5 | The UTC minutes since the day before 0000-01-01, in big-endian groups of 7 bits, each plus 1 |
//! | 1 | The second, which is 60 in a leap second, plus 1 |
//! | any | The digits of the fraction, without trailing zeros |
//! | 1 | [`END`] |
//!
//! Only the last byte is zero, so the encoding can take the place of a string's.

use std::ops::Range;

use crate::canonical::END;
use crate::string::unquote;

/// The first byte of an encoded time. It exceeds every byte of an encoded string.
pub(crate) const TIME: u8 = 0xfe;

const MINUTES_PER_DAY: i64 = 24 * 60;

/// True if the JSON text `value` is a string with an RFC 3339 time, such as
/// `"2026-03-01T09:30:00.5+01:00"`.
///
/// The fraction may have any length, `T` and `Z` may be in lower case, and a space may replace the
/// `T`. The second 60 is valid in the last minute of any UTC day.
pub fn is_time(value: &[u8]) -> bool {
    let value = value.trim_ascii();
    value.starts_with(b"\"") && Time::parse(&unquote(value)).is_some()
}

/// An instant. Counting minutes instead of seconds orders leap seconds without a table of them.
pub(crate) struct Time<'a> {
    utc_minutes: i64,
    second: i64,
    fraction: &'a [u8],
}

impl<'a> Time<'a> {
    /// Parses the unescaped content of a string.
    pub(crate) fn parse(text: &'a [u8]) -> Option<Self> {
        let (head, rest) = text.split_first_chunk::<19>()?;
        if !matches!(head[10], b'T' | b't' | b' ') || head[16] != b':' {
            return None;
        }

        let (fraction, zone) = split_fraction(rest)?;
        let offset = match zone {
            [b'Z' | b'z'] => 0,
            [b'+', clock @ ..] => minutes(clock)?,
            [b'-', clock @ ..] => -minutes(clock)?,
            _ => return None,
        };

        let utc_minutes = days(&head[..10])? * MINUTES_PER_DAY + minutes(&head[11..16])? - offset;
        debug_assert!((0..1 << 35).contains(&utc_minutes), "the minutes fit into their encoding");

        let is_last_minute = (utc_minutes + 1) % MINUTES_PER_DAY == 0;
        let second = number(&head[17..], 59 + i64::from(is_last_minute))?;
        Some(Self { utc_minutes, second, fraction })
    }

    /// Returns the earliest local date that this instant has at any offset, and the date after the
    /// latest. All texts of later instants sort after the first, and those of earlier instants before
    /// the second.
    pub(crate) fn local_dates(&self) -> Range<String> {
        let offset_max = MINUTES_PER_DAY - 1;
        let day = |minutes: i64| minutes.div_euclid(MINUTES_PER_DAY);
        date(day(self.utc_minutes - offset_max))..date(day(self.utc_minutes + offset_max) + 1)
    }

    /// Appends the encoding.
    pub(crate) fn push(&self, out: &mut Vec<u8>) {
        let group = |bits: i64| (bits.to_le_bytes()[0] & 0x7f) + 1;

        out.push(TIME);
        out.extend([28, 21, 14, 7, 0].map(|shift| group(self.utc_minutes >> shift)));
        out.push(group(self.second));
        out.extend_from_slice(self.fraction);
        out.push(END);
    }
}

/// Returns the digits of an optional fraction without trailing zeros, and the remaining text.
fn split_fraction(text: &[u8]) -> Option<(&[u8], &[u8])> {
    let Some(text) = text.strip_prefix(b".") else { return Some((&[], text)) };

    let (digits, rest) = text.split_at(text.iter().position(|byte| !byte.is_ascii_digit())?);
    let significant = digits.iter().rposition(|&digit| digit != b'0').map_or(0, |last| last + 1);
    (!digits.is_empty()).then_some((&digits[..significant], rest))
}

/// Converts `YYYY-MM-DD` to a day of the proleptic Gregorian calendar, where 0000-01-01 is day 1.
fn days(date: &[u8]) -> Option<i64> {
    let [_, _, _, _, b'-', _, _, b'-', _, _] = date else { return None };

    let year = number(&date[..4], 9999)?;
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let month_days = [31, 28 + i64::from(is_leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let earlier_months = usize::try_from(number(&date[5..7], 12)? - 1).ok()?;
    let day = number(&date[8..], month_days[earlier_months]).filter(|&day| day > 0)?;

    let earlier_leap_years = (year + 3) / 4 - (year + 99) / 100 + (year + 399) / 400;
    Some(365 * year + earlier_leap_years + month_days[..earlier_months].iter().sum::<i64>() + day)
}

/// The inverse of [`days`]. A day outside the calendar gives a text that sorts before or after all dates.
fn date(day: i64) -> String {
    let first = |year: i64, month: i64| {
        days(format!("{year:04}-{month:02}-01").as_bytes()).expect("each month has a first day")
    };
    let years = ((day / 366 - 1).max(0)..=9999).take_while(|&year| first(year, 1) <= day);
    let Some(year) = years.last() else { return String::new() };

    let month = (1..=12).rfind(|&month| first(year, month) <= day).expect("the year has begun");
    format!("{year:04}-{month:02}-{:02}", day - first(year, month) + 1)
}

/// Converts `HH:MM` to minutes.
fn minutes(clock: &[u8]) -> Option<i64> {
    let [_, _, b':', _, _] = clock else { return None };
    Some(60 * number(&clock[..2], 23)? + number(&clock[3..], 59)?)
}

fn number(digits: &[u8], max: i64) -> Option<i64> {
    let append =
        |sum: i64, digit: &u8| digit.is_ascii_digit().then(|| 10 * sum + i64::from(digit - b'0'));
    digits.iter().try_fold(0, append).filter(|&number| number <= max)
}
