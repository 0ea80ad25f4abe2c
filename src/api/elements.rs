//! Counts the list elements of a request before it is decoded.
//!
//! An empty element takes two or three bytes on the wire, but about a hundred when decoded. The
//! size limit alone would thus let one request allocate fifty times its size.

use kvstore_core::error::Result;
use kvstore_core::types::RequestLimits;
use prost::encoding::{WireType, decode_key, decode_varint};

use super::kv::validate;

/// A request is rejected before decoding only if its element count exceeds both this value and
/// twice the batch limit. The margin allows for fields other than batch entries, and lets
/// validation report the exact entry count in most cases.
const ELEMENTS_MIN: usize = 100_000;

/// The largest number of JSON values in one entry of a batch or transaction.
const VALUES_PER_ENTRY: usize = 4;

/// The field number of `SessionRequest.renew_leases`.
const SESSION_RENEWAL: u32 = 13;

/// Counts the fields of a protobuf message, and the fields of its direct submessages if
/// `is_envelope`. No native request has lists at a deeper level. Counting stops at malformed data, where
/// decoding stops too.
pub(super) fn in_protobuf(mut message: &[u8], is_envelope: bool) -> usize {
    let mut fields = 0;
    while let Ok((number, wire_type)) = decode_key(&mut message) {
        if is_envelope && number == SESSION_RENEWAL {
            return fields + in_packed(message);
        }

        let length = match wire_type {
            WireType::Varint => decode_varint(&mut message).map(|_| 0),
            WireType::LengthDelimited => decode_varint(&mut message),
            WireType::SixtyFourBit => Ok(8),
            WireType::ThirtyTwoBit => Ok(4),
            // The decoder skips unknown groups, and continues after them.
            WireType::StartGroup | WireType::EndGroup => Ok(0),
        };
        let length = length.ok().and_then(|length| usize::try_from(length).ok());
        let Some((content, rest)) = length.and_then(|it| message.split_at_checked(it)) else {
            break;
        };

        fields += 1;
        if is_envelope && wire_type == WireType::LengthDelimited {
            fields += in_protobuf(content, false);
        }
        message = rest;
    }
    fields
}

/// Returns an upper bound for the elements of a message that has a packed list of integers, in
/// which one field holds any number of elements. Every varint ends with a byte below 0x80.
pub(super) fn in_packed(message: &[u8]) -> usize {
    message.iter().filter(|byte| **byte < 0x80).count()
}

/// Estimates the number of entries in a JSON request from the commas outside its strings.
pub(super) fn in_json(text: &[u8]) -> usize {
    let (mut commas, mut in_string, mut is_escaped) = (0_usize, false, false);
    for byte in text {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = in_string,
            b'"' => in_string = !in_string,
            b',' if !in_string => commas += 1,
            _ => {}
        }
    }
    commas.div_ceil(VALUES_PER_ENTRY)
}

/// Rejects a request with far more `elements` than a batch may have.
///
/// # Errors
///
/// LIMIT_EXCEEDED.
pub(super) fn check(elements: usize, limits: &RequestLimits) -> Result<()> {
    if elements <= ELEMENTS_MIN.max(2 * limits.batch_entries) {
        return Ok(());
    }
    validate::batch_entries(elements, limits.batch_entries)
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::v1::session_request::Operation;
    use kvstore_net::proto::v1::{RenewLeasesRequest, SessionRequest, TxnRequest};
    use proptest::prelude::*;
    use prost::Message as _;

    use super::*;

    fn entries(txn: &TxnRequest) -> usize {
        txn.conditions.len() + txn.operations.len() + txn.otherwise.len()
    }

    /// Generates encoded requests that mix empty operations with unknown fields of every wire type.
    fn fields() -> impl Strategy<Value = Vec<u8>> {
        let known = prop::sample::select(vec![
            vec![0x12, 0],
            vec![0x0a, 0],
            vec![0x78, 0x80, 1],
            vec![0x7a, 2, 0x12, 0],
            vec![0x7b, 0x12, 0, 0x7c],
            vec![0x7d, 0x12, 0, 0x12, 0],
            vec![0x79, 1, 2, 3, 4, 5, 6, 7, 8],
        ]);
        let field = prop_oneof![20 => known, 1 => prop::collection::vec(any::<u8>(), 1..4)];
        prop::collection::vec(field, 0..12).prop_map(|fields| fields.concat())
    }

    proptest! {
        #[test]
        fn decoder_never_allocates_more_elements_than_were_counted(message in fields()) {
            // `merge` keeps what it has decoded before an error.
            let mut txn = TxnRequest::default();
            let _ = txn.merge(&message[..]);
            prop_assert!(entries(&txn) <= in_protobuf(&message, false));

            let empty = SessionRequest { id: 0, operation: Some(Operation::Txn(TxnRequest::default())) };
            let length = u8::try_from(message.len()).expect("it is short");
            let envelope = [&[empty.encode_to_vec()[0], length], &message[..]].concat();
            if let Ok(SessionRequest { operation: Some(Operation::Txn(txn)), .. }) =
                SessionRequest::decode(&envelope[..])
            {
                prop_assert!(entries(&txn) <= in_protobuf(&envelope, true));
            }
        }
    }

    #[test]
    fn packed_lease_ids_are_elements() {
        let renewal = RenewLeasesRequest { ids: [1, u64::MAX].repeat(500) };
        assert!((1_000..1_010).contains(&in_packed(&renewal.encode_to_vec())));
        let envelope = SessionRequest { id: 1, operation: Some(Operation::RenewLeases(renewal)) };
        assert!((1_000..1_010).contains(&in_protobuf(&envelope.encode_to_vec(), true)));
    }

    #[test]
    fn commas_in_json_strings_are_not_elements() {
        assert_eq!(in_json(br#"{"value": "[1,2,\",\\\",3,4,5,6,7,8]"}"#), 0);
        assert_eq!(in_json(br#"{"a\\": [{},{},{},{},{},{},{},{},{}]}"#), 2);
    }
}
