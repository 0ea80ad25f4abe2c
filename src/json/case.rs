//! Unicode case folding, frozen at version 16.0.
//!
//! The standard library's tables change with the compiler, so two releases would write different
//! index rows for one document. A newer folding needs a new variant of [`crate::Collation`].

use crate::case_table::{EXPANSIONS, RUNS};

/// Appends the folding of WTF-8 text. Lone surrogates stay unchanged.
pub(crate) fn push_folded(text: &[u8], out: &mut Vec<u8>) {
    if text.is_ascii() {
        return out.extend(text.iter().map(u8::to_ascii_lowercase));
    }

    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            out.extend_from_slice(fold(character, &mut [0; 4]).as_bytes());
        }
        out.extend_from_slice(chunk.invalid());
    }
}

fn fold(character: char, buffer: &mut [u8; 4]) -> &str {
    if character.is_ascii() {
        return character.to_ascii_lowercase().encode_utf8(buffer);
    }

    let code = u32::from(character);
    let run = RUNS.get(RUNS.partition_point(|&(_, last, ..)| last < code));
    if let Some(&(first, _, step, target)) = run
        && let Some(distance) = code.checked_sub(first)
        && distance.is_multiple_of(step)
    {
        let folded = char::from_u32(target + distance).expect("runs map to characters");
        return folded.encode_utf8(buffer);
    }

    match EXPANSIONS.binary_search_by_key(&code, |&(code, _)| code) {
        Ok(index) => EXPANSIONS[index].1,
        Err(_) => character.encode_utf8(buffer),
    }
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;
    use crate::string::push_code_point;

    /// Python 3.14 computes the same checksum:
    ///
    /// ```python
    /// text = " ".join(map(chr, range(0x110000))).casefold()
    /// hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()
    /// ```
    #[test]
    fn folding_of_every_code_point_is_pinned() {
        let mut text = vec![0];
        for code in 1..=u32::from(char::MAX) {
            text.push(b' ');
            push_code_point(code, &mut text);
        }

        let mut folded = Vec::new();
        push_folded(&text, &mut folded);
        assert_eq!(
            Sha256::digest(folded)
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<Vec<_>>()
                .concat(),
            "6e2f85c4e09cc2459f5235f4f1d65de211956be1cda92a753b80e13faa70f159"
        );
    }
}
