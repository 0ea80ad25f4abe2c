//! A canonical, order-preserving encoding of JSON scalars.
//!
//! Two scalars are equal exactly if their encodings are. For two numbers or two strings, the byte
//! order of the encodings is also the order of the values. No encoding is a prefix of another.

use crate::Collation;
use crate::case::push_folded;
use crate::string::unquote;
use crate::time::Time;

pub(crate) const NUMBER: u8 = b'0';
pub(crate) const STRING: u8 = b'"';

/// Terminates strings, digits and containers, and sorts before their content.
pub(crate) const END: u8 = 0;

const NEGATIVE: u8 = 1;
const ZERO: u8 = 2;
const POSITIVE: u8 = 3;

/// Returns a byte that identifies the type of a value, or the literal. Its encoding starts with the
/// same byte.
pub(crate) fn kind(value: &[u8]) -> u8 {
    match value.first() {
        None | Some(b'-' | b'0'..=b'9') => NUMBER,
        Some(&byte) => byte,
    }
}

/// Encodes a scalar that has no surrounding white space. A container yields only its [`kind`].
pub(crate) fn encode(value: &[u8], collation: Collation) -> Vec<u8> {
    let mut out = Vec::with_capacity(32);
    push_scalar(value, collation, &mut out);
    out
}

/// As [`encode`], but appends to `out`.
pub(crate) fn push_scalar(value: &[u8], collation: Collation, out: &mut Vec<u8>) {
    let kind = kind(value);
    out.push(kind);
    match kind {
        NUMBER => push_number(value, out),
        STRING => push_string(&unquote(value), collation, out),
        _ => {}
    }
}

pub(crate) fn push_string(content: &[u8], collation: Collation, out: &mut Vec<u8>) {
    let start = out.len();
    out.reserve(content.len() + 1);
    match collation {
        Collation::Sensitive => out.extend_from_slice(content),
        Collation::Insensitive => push_folded(content, out),
        Collation::Time => match Time::parse(content) {
            Some(time) => return time.push(out),
            None => out.extend_from_slice(content),
        },
    }

    // UTF-8 never contains 0xff, so the increment frees 0 for the terminator.
    for byte in &mut out[start..] {
        *byte = byte.wrapping_add(1);
    }
    out.push(END);
}

/// Normalizes a number to ±0.DIGITS × 10^EXPONENT, and encodes the sign, the exponent and the digits.
pub(crate) fn push_number(text: &[u8], out: &mut Vec<u8>) {
    let (negative, text) = split_sign(text);
    let mut parts = text.splitn(2, |byte| matches!(byte, b'e' | b'E'));
    let (mantissa, exponent) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let significant = |byte: &u8| matches!(byte, b'1'..=b'9');
    let (Some(first), Some(last)) =
        (mantissa.iter().position(significant), mantissa.iter().rposition(significant))
    else {
        return out.push(ZERO);
    };
    let point = mantissa.iter().position(|&byte| byte == b'.').unwrap_or(mantissa.len());
    let shift = (point.cast_signed() - first.cast_signed()) as i64 + i64::from(first > point);
    push_signed(negative, out, |out| {
        push_exponent(exponent, shift, out);
        out.extend(mantissa[first..=last].iter().filter(|&&byte| byte != b'.'));
        out.push(END);
    });
}

/// Reverses [`push_number`], and appends the number as `0.DIGITSeEXPONENT`. `mask` is 0xff if the bytes
/// are complemented, and otherwise 0. Returns `None` if they are cut off.
pub(crate) fn decode_number(bytes: &[u8], mask: u8, out: &mut Vec<u8>) -> Option<()> {
    let magnitude_mask = |sign: u8, mask: u8| if sign == NEGATIVE { !mask } else { mask };
    let sign = bytes.first()? ^ mask;
    if sign == ZERO {
        out.push(b'0');
        return Some(());
    }

    let mask = magnitude_mask(sign, mask);
    let exponent_sign = bytes.get(1)? ^ mask;
    let exponent_mask = magnitude_mask(exponent_sign, mask);
    let (exponent, digits) = if exponent_sign == ZERO {
        (&[][..], &bytes[2..])
    } else {
        let (count, rest) = bytes[2..].split_first_chunk()?;
        rest.split_at_checked(u32::from_be_bytes(count.map(|it| it ^ exponent_mask)) as usize)?
    };

    out.extend_from_slice(if sign == NEGATIVE { b"-0." } else { b"0." });
    out.extend(digits[..terminated_len(digits, mask)? - 1].iter().map(|digit| digit ^ mask));
    out.extend_from_slice(if exponent_sign == NEGATIVE { b"e-0" } else { b"e0" });
    out.extend(exponent.iter().map(|digit| (digit ^ exponent_mask) | b'0'));
    Some(())
}

/// Encodes the sum of `shift` and a decimal integer of any length.
fn push_exponent(text: &[u8], shift: i64, out: &mut Vec<u8>) {
    let (negative, digits) = split_sign(text);
    let shift = if negative { -shift } else { shift };
    let small = digits
        .iter()
        .try_fold(0i64, |sum, digit| sum.checked_mul(10)?.checked_add((digit & 0xf).into()))
        .filter(|&small| small < 1 << 62);
    // The shift can change the sign only of an exponent that fits into 62 bits.
    let (negative, digits, mut carry) = match small.map(|small| small + shift) {
        Some(0) => return out.push(ZERO),
        Some(sum) => (negative != (sum < 0), &[][..], sum.abs()),
        None => (negative, digits, shift),
    };
    push_signed(negative, out, |out| {
        // Long addition, written backwards: the digits, and then their count.
        let start = out.len();
        let mut digits = digits.iter().rev();
        while digits.len() > 0 || carry > 0 {
            carry += digits.next().map_or(0, |digit| i64::from(digit & 0xf));
            out.push(carry.rem_euclid(10).to_le_bytes()[0]);
            carry = carry.div_euclid(10);
        }
        let count = out[start..].iter().rposition(|&digit| digit != 0).map_or(0, |last| last + 1);
        out.truncate(start + count);
        out.extend(u32::try_from(count).unwrap_or(u32::MAX).to_le_bytes());
        out[start..].reverse();
    });
}

/// Encodes a sign and a magnitude. A negative magnitude is inverted, which reverses its order.
fn push_signed(negative: bool, out: &mut Vec<u8>, push_magnitude: impl FnOnce(&mut Vec<u8>)) {
    out.push(if negative { NEGATIVE } else { POSITIVE });
    let start = out.len();
    push_magnitude(out);
    if negative {
        complement(&mut out[start..]);
    }
}

/// Inverts every bit, which reverses the order of prefix-free encodings.
pub(crate) fn complement(bytes: &mut [u8]) {
    for byte in bytes {
        *byte = !*byte;
    }
}

/// Returns the length of the string or the digits at the start of `bytes`, or `None` if their end is
/// cut off. `mask` is 0xff if the bytes are complemented, and otherwise 0.
pub(crate) fn terminated_len(bytes: &[u8], mask: u8) -> Option<usize> {
    bytes.iter().position(|&byte| byte == END ^ mask).map(|end| end + 1)
}

/// As [`terminated_len`], for the encoding of a number after its [`kind`].
pub(crate) fn number_len(bytes: &[u8], mask: u8) -> Option<usize> {
    signed_len(bytes, mask, |magnitude, mask| {
        let exponent = signed_len(magnitude, mask, |exponent, mask| {
            let count = u32::from_be_bytes(exponent.first_chunk()?.map(|byte| byte ^ mask));
            usize::try_from(count).ok()?.checked_add(size_of::<u32>())
        })?;
        Some(exponent + terminated_len(magnitude.get(exponent..)?, mask)?)
    })
}

fn signed_len(
    bytes: &[u8],
    mask: u8,
    magnitude_len: impl FnOnce(&[u8], u8) -> Option<usize>,
) -> Option<usize> {
    let (sign, magnitude) = bytes.split_first()?;
    match sign ^ mask {
        ZERO => Some(1),
        POSITIVE => magnitude_len(magnitude, mask)?.checked_add(1),
        NEGATIVE => magnitude_len(magnitude, !mask)?.checked_add(1),
        _ => None,
    }
}

fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    }
}
