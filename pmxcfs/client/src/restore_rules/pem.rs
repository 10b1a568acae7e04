//! Reads as much of a PEM file as it takes to tell keys and their issuers apart. Nothing is verified.

use base64::{Engine as _, engine::general_purpose::STANDARD};

/// The tag of the optional version, with which the fields of a certificate begin.
const VERSION: u8 = 0xa0;

/// A key or a certificate.
pub(super) struct Item {
    /// The key as it is encoded. All certificates for one key have the same.
    pub(super) key: Vec<u8>,
    /// The encoded names of a certificate; empty for a key.
    pub(super) issuer: Vec<u8>,
    pub(super) subject: Vec<u8>,
}

impl Item {
    pub(super) fn key(text: &[u8]) -> Self {
        Self {
            key: Vec::from_iter(text.iter().copied().filter(|it| !it.is_ascii_whitespace())),
            issuer: Vec::new(),
            subject: Vec::new(),
        }
    }
}

/// The complete keys and certificates in a text, in order.
pub(super) fn items(text: &[u8]) -> Vec<Item> {
    let text = String::from_utf8_lossy(text);
    Vec::from_iter(text.split("-----BEGIN ").skip(1).filter_map(item))
}

fn item(block: &str) -> Option<Item> {
    let (label, rest) = block.split_once("-----")?;
    let (body, _) = rest.split_once("-----END ")?;
    let item = Item::key(body.as_bytes());
    match label {
        "CERTIFICATE" => certificate(&STANDARD.decode(item.key).ok()?),
        _ => Some(item),
    }
}

fn certificate(mut der: &[u8]) -> Option<Item> {
    let mut fields = value(&mut value(&mut der)?)?;
    if fields.first() == Some(&VERSION) {
        value(&mut fields)?;
    }
    let [_serial, _algorithm, issuer, _validity, subject, key] =
        std::array::from_fn(|_| value(&mut fields).map(<[u8]>::to_vec));
    Some(Item {
        key: key?,
        issuer: issuer?,
        subject: subject?,
    })
}

/// Takes one DER element from the front, and returns its content.
fn value<'a>(der: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (&[_tag, first], rest) = der.split_first_chunk()?;
    let (length, rest) = match (first, rest) {
        (..=0x7f, rest) => (u16::from(first), rest),
        (0x81, [length, rest @ ..]) => (u16::from(*length), rest),
        (0x82, [high, low, rest @ ..]) => (u16::from_be_bytes([*high, *low]), rest),
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(length.into())?;
    *der = rest;
    Some(content)
}
