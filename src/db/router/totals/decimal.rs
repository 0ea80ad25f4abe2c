//! Decimal floating-point numbers with a 128-bit coefficient.

use std::cmp::Ordering;
use std::fmt;

use kvstore_storage::util::coding::{Cursor, put_varint};

/// Maximum number of significant digits in a document's number.
pub(super) const DIGITS_MAX: usize = 38;

/// Maximum number of digits that a document's number has on either side of the decimal point.
pub(super) const PLACES_MAX: usize = 100;

/// The powers of ten that fit into an `i128`.
pub(super) static POWERS: [i128; DIGITS_MAX + 1] = {
    let mut powers = [1; DIGITS_MAX + 1];
    let mut exponent = 1;
    while exponent <= DIGITS_MAX {
        powers[exponent] = 10 * powers[exponent - 1];
        exponent += 1;
    }
    powers
};

/// The number `coefficient` × 10^(`place` − [`PLACES_MAX`]).
#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal {
    pub(super) coefficient: i128,
    pub(super) place: usize,
}

/// Why a number is not a [`Decimal`].
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RangeError {
    /// It has this many significant digits.
    Digits(usize),
    /// It has this many digits on one side of the point.
    Places(usize),
}

impl Default for Decimal {
    fn default() -> Self {
        Self { coefficient: 0, place: PLACES_MAX }
    }
}

impl Decimal {
    /// Parses a JSON number. Other text gives a meaningless result, but never a panic.
    pub(super) fn parse(text: &[u8]) -> Result<Self, RangeError> {
        let mut coefficient: i128 = 0;
        let mut digits = 0;
        let mut trailing_zeros = 0;
        let mut exponent: isize = 0;
        let mut is_fraction = false;

        for (at, &byte) in text.iter().enumerate() {
            exponent -= isize::from(is_fraction && byte.is_ascii_digit());
            match byte {
                b'0' => trailing_zeros += usize::from(digits > 0),
                b'1'..=b'9' => {
                    digits += trailing_zeros + 1;
                    if digits <= DIGITS_MAX {
                        coefficient =
                            coefficient * POWERS[trailing_zeros + 1] + i128::from(byte - b'0');
                    }
                    trailing_zeros = 0;
                }
                b'.' => is_fraction = true,
                b'e' | b'E' => {
                    exponent = exponent.saturating_add(parse_exponent(&text[at + 1..]));
                    break;
                }
                _ => {}
            }
        }

        if digits == 0 {
            return Ok(Self::default());
        }
        if digits > DIGITS_MAX {
            return Err(RangeError::Digits(digits));
        }

        let exponent = exponent.saturating_add_unsigned(trailing_zeros);
        let places = exponent.unsigned_abs() + if exponent < 0 { 0 } else { digits };
        if places > PLACES_MAX {
            return Err(RangeError::Places(places));
        }

        let coefficient = if text.starts_with(b"-") { -coefficient } else { coefficient };
        Ok(Self { coefficient, place: PLACES_MAX.saturating_add_signed(exponent) })
    }

    pub(super) fn checked_add(self, other: Self) -> Option<Self> {
        let place = self.place.min(other.place);
        let coefficient = self.coefficient_at(place)?.checked_add(other.coefficient_at(place)?)?;
        Some(Self { coefficient, place })
    }

    pub(super) fn compare(self, other: Self) -> Ordering {
        let place = self.place.min(other.place);
        match (self.coefficient_at(place), other.coefficient_at(place)) {
            (Some(left), Some(right)) => left.cmp(&right),
            // The number that overflows has the larger magnitude.
            (None, _) => self.coefficient.cmp(&0),
            (_, None) => 0.cmp(&other.coefficient),
        }
    }

    /// Rescales the number to a `place` that is not above its own. Returns `None` on overflow.
    fn coefficient_at(self, place: usize) -> Option<i128> {
        if place == self.place || self.coefficient == 0 {
            return Some(self.coefficient);
        }
        self.coefficient.checked_mul(*POWERS.get(self.place - place)?)
    }

    /// Encodes the place, and the two halves of the zigzag-encoded coefficient, as varints.
    pub(super) fn put(self, buffer: &mut Vec<u8>) {
        let zigzag = ((self.coefficient << 1) ^ (self.coefficient >> 127)).cast_unsigned();
        put_varint(buffer, self.place as u64);
        for half in [zigzag & u128::from(u64::MAX), zigzag >> 64] {
            put_varint(buffer, u64::try_from(half).expect("a half has 64 bits"));
        }
    }

    /// Decodes a number that has at most `integer_digits` before the point.
    pub(super) fn read(cursor: &mut Cursor<'_>, integer_digits: usize) -> Option<Self> {
        let place = usize::try_from(cursor.varint()?).ok()?;
        let zigzag = u128::from(cursor.varint()?) | (u128::from(cursor.varint()?) << 64);
        let coefficient = (zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed();

        let bound = POWERS.get((PLACES_MAX + integer_digits).checked_sub(place)?);
        let fits = bound.is_none_or(|bound| coefficient.unsigned_abs() < bound.unsigned_abs());
        fits.then_some(Self { coefficient, place })
    }

    pub(super) fn digits(self) -> Digits {
        Digits {
            is_negative: self.coefficient < 0,
            text: self.coefficient.unsigned_abs().to_string(),
            exponent: self.place.cast_signed() - PLACES_MAX.cast_signed(),
        }
    }
}

fn parse_exponent(text: &[u8]) -> isize {
    let digits = text.iter().filter(|byte| byte.is_ascii_digit());
    let magnitude = digits.fold(0_isize, |sum, digit| {
        sum.saturating_mul(10).saturating_add(isize::from(digit - b'0'))
    });
    if text.starts_with(b"-") { -magnitude } else { magnitude }
}

/// The number ±`text` × 10^`exponent`. It is displayed without an exponent or needless zeros.
pub(super) struct Digits {
    pub(super) is_negative: bool,
    pub(super) text: String,
    pub(super) exponent: isize,
}

impl Digits {
    /// Divides by long division, and rounds half to even to the 34 digits of IEEE 754's decimal128.
    pub(super) fn divided_by(&self, divisor: u64) -> Self {
        const FULL_QUOTIENT: u128 = 10_u128.pow(34);
        assert!(divisor > 0, "an average needs a value");

        let divisor = u128::from(divisor);
        let mut digits = self.text.bytes().map(|digit| u128::from(digit - b'0'));
        let mut exponent = self.exponent + self.text.len().cast_signed();
        let mut quotient = 0;
        let mut remainder = 0;
        while quotient < FULL_QUOTIENT && (digits.len() > 0 || remainder > 0) {
            remainder = 10 * remainder + digits.next().unwrap_or(0);
            quotient = 10 * quotient + remainder / divisor;
            remainder %= divisor;
            exponent -= 1;
        }

        if quotient >= FULL_QUOTIENT {
            let guard_digit = quotient % 10;
            let is_inexact = remainder > 0 || digits.any(|digit| digit > 0);
            quotient /= 10;
            quotient += u128::from(
                guard_digit > 5 || guard_digit == 5 && (is_inexact || quotient % 2 == 1),
            );
            exponent += 1;
        }
        Self { is_negative: self.is_negative, text: quotient.to_string(), exponent }
    }
}

impl fmt::Display for Digits {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let padded = self.text.trim_start_matches('0');
        let digits = padded.trim_end_matches('0');
        if digits.is_empty() {
            return formatter.write_str("0");
        }

        let sign = if self.is_negative { "-" } else { "" };
        let exponent = self.exponent + (padded.len() - digits.len()).cast_signed();
        let places = exponent.unsigned_abs();
        if exponent >= 0 {
            return write!(formatter, "{sign}{digits}{:0<places$}", "");
        }

        let (integer, fraction) = digits.split_at(digits.len().saturating_sub(places));
        write!(formatter, "{sign}{integer:0>1}.{fraction:0>places$}")
    }
}
