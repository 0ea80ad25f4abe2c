//! Converts the text of field values to the protobuf wire format, from which `prost` builds any
//! request type.

use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{Engine as _, alphabet};
use kvstore_core::error::{Error, Reason, Result};
use kvstore_net::proto::routes::{Field, Kind};
use prost::encoding::{self, WireType};

use super::errors;
use crate::rest::fields::{enum_name, parse_integer};

const ANY_PADDING: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);

static BASE64: [GeneralPurpose; 2] = [
    GeneralPurpose::new(&alphabet::STANDARD, ANY_PADDING),
    GeneralPurpose::new(&alphabet::URL_SAFE, ANY_PADDING),
];

/// Spare capacity after a string, so that the small fields that follow do not move a large value.
const SPARE_BYTES: usize = 128;

/// Decodes base64 in either alphabet, with or without padding.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.iter().find_map(|alphabet| alphabet.decode(text).ok())
}

/// Appends a length-delimited field to `wire`.
pub(crate) fn write_bytes(number: u32, value: &[u8], wire: &mut Vec<u8>) {
    encoding::encode_key(number, WireType::LengthDelimited, wire);
    encoding::encode_varint(value.len() as u64, wire);
    wire.extend_from_slice(value);
}

/// An encoded protobuf message.
#[derive(Default)]
pub(in crate::rest) struct Wire(Vec<u8>);

impl Wire {
    pub(in crate::rest) fn into_message<M: prost::Message + Default>(self) -> Result<M> {
        M::decode(&self.0[..]).map_err(|error| Error::new(Reason::Internal, error.to_string()))
    }

    /// Writes the contents of a JSON string. Returns `None` if `field` cannot have that value.
    pub(super) fn quoted(&mut self, field: &Field, text: &str) -> Option<()> {
        match field.kind {
            Kind::String => self.bytes(field.number, text.as_bytes()),
            Kind::Bytes => self.bytes(field.number, &decode_base64(text)?),
            Kind::Enum(names) => {
                let find = |name: &str| names.iter().position(|it| *it == name);
                let number = find(text).or_else(|| find(&enum_name(field.proto_name, text)))?;
                self.varint(field, number as u64);
            }
            Kind::Unsigned(_) | Kind::Signed => self.literal(field, text)?,
            Kind::Bool | Kind::Message(_) | Kind::Map => return None,
        }
        Some(())
    }

    /// Writes a number or a boolean. Returns `None` if `field` cannot have that value.
    pub(super) fn literal(&mut self, field: &Field, text: &str) -> Option<()> {
        let up_to = |max| parse_integer::<u64>(text).filter(|number| *number <= max);
        match field.kind {
            Kind::Bool => self.varint(field, text.parse::<bool>().ok()?.into()),
            Kind::Unsigned(max) => self.varint(field, up_to(max)?),
            Kind::Enum(names) => self.varint(field, up_to(names.len() as u64 - 1)?),
            Kind::Signed => {
                encoding::sint64::encode(field.number, &parse_integer(text)?, &mut self.0);
            }
            Kind::String | Kind::Bytes | Kind::Message(_) | Kind::Map => return None,
        }
        Some(())
    }

    /// Writes a value from the URL, where strings have no quotes.
    pub(super) fn parameter(&mut self, field: &Field, name: &str, text: &str) -> Result<()> {
        let written = self.quoted(field, text).or_else(|| self.literal(field, text));
        written.ok_or_else(|| errors::invalid_parameter(field, name, text))
    }

    pub(super) fn nested(
        &mut self,
        field: &Field,
        write: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        let mut inner = Self::default();
        write(&mut inner)?;
        self.bytes(field.number, &inner.0);
        Ok(())
    }

    pub(super) fn entry(&mut self, map: &Field, key: &str, value: &str) {
        let mut entry = Self::default();
        entry.bytes(1, key.as_bytes());
        entry.bytes(2, value.as_bytes());
        self.bytes(map.number, &entry.0);
    }

    pub(super) fn append(&mut self, other: &Self) {
        self.0.extend_from_slice(&other.0);
    }

    fn varint(&mut self, field: &Field, value: u64) {
        encoding::uint64::encode(field.number, &value, &mut self.0);
    }

    fn bytes(&mut self, number: u32, value: &[u8]) {
        if self.0.capacity() - self.0.len() < value.len() {
            self.0.reserve(value.len() + SPARE_BYTES);
        }
        write_bytes(number, value, &mut self.0);
    }
}
