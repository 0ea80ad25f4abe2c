//! Repairs the `:authority` header of a gRPC client that has a list of addresses.
//!
//! For the target `ipv4:A:2379,B:2379`, gRPC's C core (Python, C++, Ruby and PHP) sends the whole list
//! as the authority, which h2 rejects with PROTOCOL_ERROR. This module overwrites the punctuation after
//! the first address in the received bytes. Lengths do not change, so both HPACK tables (RFC 7541)
//! stay in step. Authentication and routing do not depend on the authority.
//!
//! The parser understands only what the C core sends before the authority: indexed fields, and
//! literal fields with a literal name and without Huffman coding. It leaves any other block unchanged.

const NAME: &[u8] = b":authority";

/// The bits of an HPACK integer in each of its bytes. All are set in a first byte that others follow.
const DIGIT: u8 = 0x7f;

/// The parser's position in a header block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AuthorityRepair {
    /// At the start of a field.
    Field,
    /// After the first byte of a large index.
    Index,
    NameLength,
    Name {
        left: usize,
        is_authority: bool,
    },
    /// `is_long` is true at the second byte of the length.
    ValueLength {
        is_authority: bool,
        is_long: bool,
    },
    /// At the third byte of the authority's length.
    LengthEnd {
        partial: usize,
    },
    /// In the value of another field.
    Value {
        left: usize,
    },
    /// In the authority. `is_tail` is true from the first comma on.
    Authority {
        left: usize,
        is_tail: bool,
    },
    /// The rest of the frame needs no repair.
    Done,
}

impl AuthorityRepair {
    /// Parses and repairs the next bytes of the block.
    pub(super) fn feed(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            if *self == Self::Done {
                return;
            }

            if let Self::Authority { is_tail, .. } = self {
                *is_tail |= *byte == b',';
                if *is_tail && b",:[]%".contains(byte) {
                    *byte = b'_';
                }
            }
            *self = self.after(*byte);
        }
    }

    fn after(self, byte: u8) -> Self {
        let digit = usize::from(byte & DIGIT);
        match (self, byte) {
            (Self::Field, 0xff) => Self::Index,
            (Self::Field, 0x80..) | (Self::Index, ..=DIGIT) | (Self::Value { left: 1 }, _) => {
                Self::Field
            }
            (Self::Field, 0x00 | 0x40) => Self::NameLength,

            (Self::NameLength, 1..DIGIT) => {
                Self::Name { left: digit, is_authority: digit == NAME.len() }
            }
            (Self::Name { left, is_authority }, _) => {
                let is_authority = is_authority && NAME[NAME.len() - left] == byte;
                match left - 1 {
                    0 => Self::ValueLength { is_authority, is_long: false },
                    left => Self::Name { left, is_authority },
                }
            }

            (Self::ValueLength { is_authority, is_long: false }, DIGIT) => {
                Self::ValueLength { is_authority, is_long: true }
            }
            (Self::ValueLength { is_authority, is_long }, ..=DIGIT) => {
                match digit + if is_long { usize::from(DIGIT) } else { 0 } {
                    0 => Self::Field,
                    left if is_authority => Self::Authority { left, is_tail: false },
                    left => Self::Value { left },
                }
            }
            (Self::ValueLength { is_authority: true, is_long: true }, _) => {
                Self::LengthEnd { partial: usize::from(DIGIT) + digit }
            }
            (Self::LengthEnd { partial }, ..=DIGIT) => {
                Self::Authority { left: partial + (digit << 7), is_tail: false }
            }

            (Self::Value { left }, _) => Self::Value { left: left - 1 },
            (Self::Authority { left: left @ 2.., is_tail }, _) => {
                Self::Authority { left: left - 1, is_tail }
            }
            _ => Self::Done,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::uri::Authority;

    use super::*;

    fn repaired(block: &[u8]) -> Vec<u8> {
        let mut block = block.to_vec();
        let mut repair = AuthorityRepair::Field;
        repair.feed(&mut block);
        block
    }

    #[test]
    fn address_lists_become_valid_authorities() {
        for (count, length) in [(3, &b"\x20"[..]), (12, b"\x7f\x04"), (24, b"\x7f\x88\x01")] {
            for address in ["10.0.0.1:9", "[::1]:2379"] {
                let head = [b"\xff\x01@\x05:path\x02/,@\x0a:authority", length].concat();
                let list = vec![address; count].join(",");
                let block = repaired(&[&head[..], list.as_bytes(), b":"].concat());

                let value = block.strip_prefix(&head[..]).and_then(|rest| rest.strip_suffix(b":"));
                let authority = Authority::try_from(value.expect("only the value changes"));
                assert!(authority.expect("valid").as_str().starts_with(address));
            }
        }
    }

    #[test]
    fn other_values_are_unchanged() {
        let single = &b"@\x0a:authority\x03a:1"[..];
        let huffman = b"@\x0a:authority\x83a,b";
        let nested = b"@\x01x\x10@\x0a:authority\x03a,b";
        for block in [single, huffman, nested, b"@\x0auser-agent\x03a,b"] {
            assert_eq!(repaired(block), block);
        }
    }
}
