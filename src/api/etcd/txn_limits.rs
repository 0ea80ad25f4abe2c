//! Bounds the depth and the size of a transaction before it is decoded.
//!
//! Transactions nest, so an empty operation of two bytes can appear at any level, and takes a few
//! hundred bytes once it is decoded. etcd's own limit of 128 operations applies to each branch, and
//! does not bound their total.

use kvstore_core::command::etcd::TXN_DEPTH_MAX;
use kvstore_core::error::{Error, Reason, Result};
use prost::encoding::{WireType, decode_key, decode_varint};

/// Maximum number of comparisons and operations in a transaction, at all levels together.
const ELEMENTS_MAX: usize = 16_384;

/// Memory that a comparison or an operation needs as a message, a command and a result.
pub(crate) const TXN_ELEMENT_BYTES: usize = 768;

/// The field numbers of `TxnRequest`.
const COMPARE: u32 = 1;
const SUCCESS: u32 = 2;
const FAILURE: u32 = 3;

/// The field number of `RequestOp.request_txn`.
const NESTED_TXN: u32 = 4;

/// Returns the number of comparisons and operations in an encoded `TxnRequest`.
///
/// # Errors
///
/// LIMIT_EXCEEDED with etcd's text if the transaction is too deep or too large, and INVALID_REQUEST
/// if its framing is malformed. The latter cannot be left to the decoder, which detects a field
/// that overruns its parent only after it has decoded the field.
pub(crate) fn count_elements(message: &[u8]) -> Result<usize> {
    let mut elements = 0;
    scan_txn(message, 1, &mut elements)?;
    Ok(elements)
}

fn scan_txn(mut message: &[u8], depth: usize, elements: &mut usize) -> Result<()> {
    if depth > TXN_DEPTH_MAX {
        return Err(too_many_operations());
    }

    while !message.is_empty() {
        let (number, content) = next_field(&mut message).ok_or_else(malformed)?;
        *elements += usize::from(matches!(number, COMPARE | SUCCESS | FAILURE));
        if *elements > ELEMENTS_MAX {
            return Err(too_many_operations());
        }
        if matches!(number, SUCCESS | FAILURE) {
            scan_operation(content, depth, elements)?;
        }
    }
    Ok(())
}

fn scan_operation(mut message: &[u8], depth: usize, elements: &mut usize) -> Result<()> {
    while !message.is_empty() {
        let (number, content) = next_field(&mut message).ok_or_else(malformed)?;
        if number == NESTED_TXN {
            scan_txn(content, depth + 1, elements)?;
        }
    }
    Ok(())
}

/// Consumes a field, and returns its number and its content, which is empty for a varint. Groups
/// count as malformed, because proto3 has none.
fn next_field<'a>(message: &mut &'a [u8]) -> Option<(u32, &'a [u8])> {
    let (number, wire_type) = decode_key(message).ok()?;
    let length = match wire_type {
        WireType::Varint => decode_varint(message).ok().map(|_| 0)?,
        WireType::LengthDelimited => usize::try_from(decode_varint(message).ok()?).ok()?,
        WireType::SixtyFourBit => 8,
        WireType::ThirtyTwoBit => 4,
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, message.split_off(..length)?))
}

fn too_many_operations() -> Error {
    Error::new(Reason::LimitExceeded, "etcdserver: too many operations in txn request")
}

fn malformed() -> Error {
    Error::new(Reason::InvalidRequest, "the request is not a valid TxnRequest message")
}

/// Fuzzes the limits on etcd's transactions: the decoder must find no more than they have allowed.
#[cfg(any(test, feature = "testing"))]
pub fn etcd_txn(message: &[u8]) {
    use kvstore_net::proto::etcd::etcdserverpb::TxnRequest;
    use kvstore_net::proto::etcd::etcdserverpb::request_op::Request;
    use prost::Message as _;

    /// Returns the elements and the depth.
    fn measure(txn: &TxnRequest) -> (usize, usize) {
        let operations = txn.success.iter().chain(&txn.failure);
        operations.fold((txn.compare.len(), 1), |(elements, depth), operation| {
            let (nested, below) = match &operation.request {
                Some(Request::RequestTxn(nested)) => measure(nested),
                _ => (0, 0),
            };
            (elements + 1 + nested, depth.max(below + 1))
        })
    }

    let Ok(counted) = count_elements(message) else { return };

    // `merge` keeps what it has decoded before an error.
    let mut txn = TxnRequest::default();
    let is_valid = txn.merge(message).is_ok();
    let (elements, depth) = measure(&txn);
    assert!(elements <= counted && depth <= TXN_DEPTH_MAX, "{elements} elements, depth {depth}");

    if is_valid {
        assert_eq!(count_elements(&txn.encode_to_vec()).ok(), Some(elements));
    }
}

#[cfg(test)]
mod tests {
    use kvstore_net::proto::etcd::etcdserverpb::TxnRequest;
    use kvstore_storage::fuzzing::Target;
    use kvstore_storage::fuzzing::seeds::{run_mutations, run_seeds};
    use proptest::collection::vec;
    use proptest::prelude::*;
    use prost::Message as _;
    use prost::encoding::bytes::encode;

    use super::*;

    fn field(number: u32, content: &Vec<u8>) -> Vec<u8> {
        let mut field = Vec::new();
        encode(number, content, &mut field);
        field
    }

    fn nested(depth: usize) -> Vec<u8> {
        (1..depth).fold(Vec::new(), |inner, _| field(FAILURE, &field(NESTED_TXN, &inner)))
    }

    /// Generates transactions with unknown fields, repeated `request_txn` fields and random bytes.
    fn messages() -> impl Strategy<Value = Vec<u8>> {
        let known = prop::sample::select(vec![vec![0x0a, 0], vec![0x12, 0], vec![0x78, 0x80, 1]]);
        let leaf = prop_oneof![30 => known, 1 => vec(any::<u8>(), 1..4)];
        leaf.prop_recursive(5, 48, 4, |inner| {
            let txn = vec(inner, 0..4).prop_map(|fields| field(NESTED_TXN, &fields.concat()));
            (SUCCESS..=FAILURE, vec(txn, 1..3))
                .prop_map(|(number, txns)| field(number, &txns.concat()))
        })
    }

    proptest! {
        #[test]
        fn decoder_never_finds_more_than_was_counted(fields in vec(messages(), 0..4)) {
            etcd_txn(&fields.concat());
        }
    }

    #[test]
    fn every_seed_and_mutation_is_rejected_or_counted() {
        let targets: &[(&str, Target)] = &[("etcd_txn", etcd_txn)];
        run_seeds(targets);
        run_mutations(targets);
    }

    #[test]
    fn deepest_allowed_transaction_can_be_decoded() {
        assert_eq!(count_elements(&nested(TXN_DEPTH_MAX)).ok(), Some(TXN_DEPTH_MAX - 1));
        assert!(TxnRequest::decode(&nested(TXN_DEPTH_MAX)[..]).is_ok());

        let error = count_elements(&nested(TXN_DEPTH_MAX + 1)).expect_err("too deep");
        assert_eq!(error.reason(), Reason::LimitExceeded);
    }

    #[test]
    fn elements_of_nested_transactions_are_limited() {
        let wrapped = |count| field(SUCCESS, &field(NESTED_TXN, &[0x0a, 0].repeat(count)));

        assert_eq!(count_elements(&wrapped(ELEMENTS_MAX - 1)).ok(), Some(ELEMENTS_MAX));
        assert!(count_elements(&wrapped(ELEMENTS_MAX)).is_err());
    }

    #[test]
    fn field_that_overruns_its_parent_is_rejected() {
        let error = count_elements(&[0x12, 2, 0x22, 4, 0x12, 0, 0x12, 0]).expect_err("malformed");
        assert_eq!(error.reason(), Reason::InvalidRequest);
    }
}
