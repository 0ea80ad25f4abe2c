//! A canonical, order-preserving encoding of JSON values.
//!
//! Two values are equal exactly if their encodings are. For two numbers or two strings, the byte
//! order of the encodings is also the order of the values. No encoding is a prefix of another.

use crate::DEPTH_MAX;
use crate::scan::{Cursor, skip_value};
use crate::string::unquote;

pub(crate) const NUMBER: u8 = b'0';
pub(crate) const STRING: u8 = b'"';

/// Terminates strings, digits and containers, and sorts before their content.
const END: u8 = 0;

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

/// Encodes a value that has no leading white space.
pub(crate) fn encode(value: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.len() + 16);
    push_value(value, 0, DEPTH_MAX, &mut out);
    out
}

/// Encodes the value at `at`, and returns its end.
fn push_value(text: &[u8], at: usize, levels: usize, out: &mut Vec<u8>) -> usize {
    let kind = kind(&text[at..]);
    out.push(kind);
    let Some(mut cursor) = Cursor::enter(text, at).filter(|_| levels > 0) else {
        let end = skip_value(text, at);
        match kind {
            NUMBER => push_number(&text[at..end], out),
            STRING => push_string(&unquote(&text[at..end]), out),
            _ => {}
        }
        return end;
    };
    let base = out.len();
    let mut members = Vec::new();
    while let Some(item) = cursor.next_item() {
        let start = out.len() - base;
        cursor.at = push_value(text, item.value, levels - 1, out);
        if cursor.is_object {
            members.push((unquote(item.name), start..out.len() - base));
        }
    }
    if cursor.is_object {
        // The sort is stable, so the last of several members with one name survives.
        members.reverse();
        members.sort_by(|a, b| a.0.cmp(&b.0));
        members.dedup_by(|a, b| a.0 == b.0);
        let values = out.split_off(base);
        for (name, span) in members {
            out.extend_from_slice(&values[span]);
            push_string(&name, out);
        }
    }
    out.push(END);
    cursor.end()
}

fn push_string(content: &[u8], out: &mut Vec<u8>) {
    // UTF-8 never contains 0xff, so the increment frees 0 for the terminator.
    out.extend(content.iter().map(|byte| byte.wrapping_add(1)));
    out.push(END);
}

/// Normalizes a number to ±0.DIGITS × 10^EXPONENT, and encodes the sign, the exponent and the digits.
fn push_number(text: &[u8], out: &mut Vec<u8>) {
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
    let shift = point as i128 - first as i128 + i128::from(first > point);
    push_signed(negative, out, |out| {
        push_exponent(exponent, shift, out);
        out.extend(mantissa[first..=last].iter().filter(|&&byte| byte != b'.'));
        out.push(END);
    });
}

/// Encodes the sum of `shift` and a decimal integer of any length.
fn push_exponent(text: &[u8], shift: i128, out: &mut Vec<u8>) {
    let (negative, digits) = split_sign(text);
    let shift = if negative { -shift } else { shift };
    let small = digits
        .iter()
        .try_fold(0u64, |sum, digit| sum.checked_mul(10)?.checked_add((digit & 0xf).into()));
    // The shift can change the sign only of an exponent that fits into 64 bits.
    let (negative, digits, mut carry) = match small.map(|small| i128::from(small) + shift) {
        Some(0) => return out.push(ZERO),
        Some(sum) => (negative != (sum < 0), &[][..], sum.abs()),
        None => (negative, digits, shift),
    };
    push_signed(negative, out, |out| {
        // Long addition, written backwards: the digits, and then their count.
        let start = out.len();
        let mut digits = digits.iter().rev();
        while digits.len() > 0 || carry > 0 {
            carry += digits.next().map_or(0, |digit| i128::from(digit & 0xf));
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
        for byte in &mut out[start..] {
            *byte = !*byte;
        }
    }
}

fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    }
}
