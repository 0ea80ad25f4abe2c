//! Exact sums: a 128-bit decimal that overflows into a long fixed-point (Kulisch) accumulator.
//!
//! The accumulator holds any sum of numbers that documents may have. An addition therefore never
//! fails, and the result does not depend on how the documents are divided into pages.

use std::fmt::Write as _;

use kvstore_storage::util::coding::Cursor;

use super::decimal::{Decimal, Digits, PLACES_MAX, POWERS};

/// Maximum number of digits before a sum's point. A count has at most 20 digits.
const INTEGER_DIGITS_MAX: usize = PLACES_MAX + 20;

const LIMB_DIGITS: usize = 37;
const LIMBS: usize = (PLACES_MAX + INTEGER_DIGITS_MAX).div_ceil(LIMB_DIGITS);
const BASE: i128 = POWERS[LIMB_DIGITS];

/// The sum of `recent` and `overflow`.
#[derive(Default)]
pub(super) struct Sum {
    recent: Decimal,
    overflow: Option<Box<Accumulator>>,
}

/// Digits in [`BASE`], from the least significant. Each has its own sign, which keeps carries short.
#[derive(Clone, Default)]
struct Accumulator([i128; LIMBS]);

impl Sum {
    /// The most memory that a sum allocates.
    pub(super) const HEAP_BYTES_MAX: usize = size_of::<Accumulator>();

    pub(super) fn add(&mut self, term: Decimal) {
        if let Some(sum) = self.recent.checked_add(term) {
            self.recent = sum;
        } else {
            self.overflow.get_or_insert_default().add(self.recent);
            self.recent = term;
        }
    }

    pub(super) fn digits(&self) -> Digits {
        let Some(mut total) = self.overflow.as_deref().cloned() else {
            return self.recent.digits();
        };
        total.add(self.recent);
        total.into_digits()
    }

    /// Encodes the sum as a list of terms.
    pub(super) fn put(&self, buffer: &mut Vec<u8>) {
        self.recent.put(buffer);

        let limbs = self.overflow.iter().flat_map(|overflow| overflow.0).enumerate();
        for (position, coefficient) in limbs.filter(|(_, limb)| *limb != 0) {
            buffer.push(1);
            Decimal { coefficient, place: position * LIMB_DIGITS }.put(buffer);
        }
        buffer.push(0);
    }

    /// Adds a sum that [`Self::put`] wrote. Returns `None` if it is malformed.
    pub(super) fn merge(&mut self, cursor: &mut Cursor<'_>) -> Option<()> {
        for _ in 0..=LIMBS {
            self.add(Decimal::read(cursor, INTEGER_DIGITS_MAX)?);
            if cursor.u8()? == 0 {
                return Some(());
            }
        }
        None
    }
}

impl Accumulator {
    fn add(&mut self, term: Decimal) {
        let shift = term.place % LIMB_DIGITS;
        let mut addend = term.coefficient % POWERS[LIMB_DIGITS - shift] * POWERS[shift];
        let mut carry = term.coefficient / POWERS[LIMB_DIGITS - shift];

        for limb in &mut self.0[term.place / LIMB_DIGITS..] {
            *limb += addend;
            carry += *limb / BASE;
            *limb %= BASE;
            if carry == 0 {
                break;
            }

            addend = carry % BASE;
            carry /= BASE;
        }
    }

    fn into_digits(mut self) -> Digits {
        // The first limb that is not zero outweighs all lower limbs.
        let sign = self.0.iter().rfind(|limb| **limb != 0).map_or(0, |limb| limb.signum());
        let mut borrow = 0;
        for limb in &mut self.0 {
            let magnitude = *limb * sign - borrow;
            borrow = i128::from(magnitude < 0);
            *limb = magnitude + borrow * BASE;
        }

        let mut text = String::with_capacity(LIMBS * LIMB_DIGITS);
        for limb in self.0.iter().rev() {
            write!(text, "{limb:0LIMB_DIGITS$}").expect("a string accepts any text");
        }
        Digits { is_negative: sign < 0, text, exponent: -PLACES_MAX.cast_signed() }
    }
}
