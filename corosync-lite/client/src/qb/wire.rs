//! Encoding of the handshake and of message headers.
//!
//! All integers are little endian: the peer is always on the same machine, and all supported
//! machines are little endian. Padding between fields is written as zeros and ignored when read.
//!
//! Invariant: no input makes a decoder panic or read out of bounds.
//!
//! # Layout
//!
//! | step | bytes |
//! |---|---|
//! | client | ID -1 (i32), reserved (4), size 24 (i32), reserved (4), largest message u32, reserved (4) |
//! | server | 12328 bytes: ID -1 (i32), reserved (4), size (i32), reserved (4), error i32, reserved (4), type u32 (1 shared memory), largest message u32, connection ID u64, names of three rings (4096 each) |
//! | then | one byte for each request and each event as a wakeup; end of stream closes the connection |
//!
//! The error is -11 if the server is not ready yet, -13 if the client is neither root nor allowed by `uidgid`, -24 for
//! too many connections, and -22 if the largest message is over the limit.
//!
//! The largest message is what the client requests, but at least 12328 bytes and at most 16 MiB.
//!
//! A request starts with its ID and size, a response or event with ID, size and error. Each is an i32 followed by 4
//! reserved bytes.
//!
//! A request with ID -3 closes the connection.

#![warn(clippy::indexing_slicing)]

use std::str;

/// Encoded length of [`RequestHeader`].
pub const REQUEST_HEADER_LEN: usize = 16;
/// Encoded length of [`ResponseHeader`], also used for events.
pub const RESPONSE_HEADER_LEN: usize = 24;
/// Encoded length of [`Hello`].
pub(crate) const HELLO_LEN: usize = 24;
/// Encoded length of [`Welcome`], and minimum message size of a connection.
pub const WELCOME_LEN: usize = 12328;
/// The request with which a client closes its connection.
pub(crate) const ID_DISCONNECT: i32 = -3;

/// ID of both handshake messages.
const ID_AUTHENTICATE: i32 = -1;
const CHANNEL_NAME_LEN: usize = 4096;

/// An abstract name: clients connect to the full length, filled with zeros.
const ABSTRACT_LEN: usize = 107;

/// A name of the length that everybody uses.
pub(super) fn abstract_name(name: &str) -> Vec<u8> {
    let mut name = name.as_bytes().to_vec();
    name.resize(ABSTRACT_LEN, 0);
    name
}

/// Why a client's message is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The message is shorter than its header.
    #[error("message of {have} bytes is too short: {need} required")]
    TooShort {
        /// Minimum length.
        need: usize,
        /// Actual length.
        have: usize,
    },
    /// The size field in the header is invalid.
    #[error("size {size} in the header does not fit a message of {have} bytes")]
    BadSize {
        /// The value sent by the client.
        size: i32,
        /// Actual length of the message.
        have: usize,
    },
    /// The first message is not a handshake.
    #[error("first message has ID {id}, -1 required")]
    NotAHello {
        /// The value sent by the client.
        id: i32,
    },
    /// A field has an invalid value.
    #[error("invalid {field} in the reply")]
    BadField {
        /// Its name.
        field: &'static str,
    },
}

/// Header of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestHeader {
    /// The operation; negative numbers are reserved for the transport.
    pub id: i32,
    /// Length of the whole message, including this header.
    pub size: i32,
}

impl RequestHeader {
    /// Decodes the header of `message` and drops any bytes beyond the size that it states.
    ///
    /// # Errors
    /// If the message is shorter than a header, or its size field is out of range.
    pub fn split(message: &[u8]) -> Result<(Self, &[u8]), WireError> {
        let header = Self {
            id: i32_at(message, 0)?,
            size: i32_at(message, 8)?,
        };
        let bad = WireError::BadSize {
            size: header.size,
            have: message.len(),
        };
        let size = usize::try_from(header.size).map_err(|_| bad)?;
        if size < REQUEST_HEADER_LEN {
            return Err(bad);
        }
        Ok((header, message.get(..size).ok_or(bad)?))
    }

    /// Encodes the header.
    pub fn encode(&self) -> [u8; REQUEST_HEADER_LEN] {
        let mut bytes = [0; REQUEST_HEADER_LEN];
        put_i32(&mut bytes, 0, self.id);
        put_i32(&mut bytes, 8, self.size);
        bytes
    }
}

/// Header of a response or event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseHeader {
    /// ID of the response or event.
    pub id: i32,
    /// Length of the whole message, including this header.
    pub size: i32,
    /// Error code, specific to the service.
    pub error: i32,
}

impl ResponseHeader {
    /// Decodes the header of `message`.
    ///
    /// # Errors
    /// If the message is shorter than a header.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        let error = i32_at(message, 16)?;
        short(message, RESPONSE_HEADER_LEN)?;
        Ok(Self {
            id: i32_at(message, 0)?,
            size: i32_at(message, 8)?,
            error,
        })
    }

    /// Encodes the header.
    pub fn encode(&self) -> [u8; RESPONSE_HEADER_LEN] {
        let mut bytes = [0; RESPONSE_HEADER_LEN];
        put_i32(&mut bytes, 0, self.id);
        put_i32(&mut bytes, 8, self.size);
        put_i32(&mut bytes, 16, self.error);
        bytes
    }
}

/// The client's handshake message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// Largest message, in bytes, that the client wants to send and receive.
    pub max_message: u32,
}

impl Hello {
    /// Decodes the client's handshake message.
    ///
    /// # Errors
    /// If it is too short or a different message.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        short(message, HELLO_LEN)?;
        let id = i32_at(message, 0)?;
        if id != ID_AUTHENTICATE {
            return Err(WireError::NotAHello { id });
        }
        let max_message = u32::from_le_bytes(array_at(message, 16)?);
        Ok(Self { max_message })
    }

    /// Encodes the message.
    pub fn encode(&self) -> [u8; HELLO_LEN] {
        let mut bytes = [0; HELLO_LEN];
        put_i32(&mut bytes, 0, ID_AUTHENTICATE);
        put_i32(&mut bytes, 8, 24);
        put(&mut bytes, 16, &self.max_message.to_le_bytes());
        bytes
    }
}

/// The type of a connection's channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// Datagram sockets and a small shared file.
    Socket,
    /// Rings in shared memory.
    SharedMemory,
}

/// The server's reply to the handshake.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Welcome {
    /// The client is rejected with the service's error code (never 0).
    Refused(i32),
    /// The client may open the channels.
    Accepted(Channels),
}

/// The location of a client's channels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channels {
    /// Their type.
    pub kind: ChannelKind,
    /// Maximum message size in bytes, which determines the size of the rings.
    pub max_message: u32,
    /// An arbitrary number, unused by clients.
    pub connection: u64,
    /// Name of the request channel. All names are shorter than 4096 bytes.
    pub request: String,
    /// Name of the response channel.
    pub response: String,
    /// Name of the event channel.
    pub event: String,
}

impl Welcome {
    /// Decodes the server's reply.
    ///
    /// # Errors
    /// If it is too short or a field is invalid.
    pub fn decode(message: &[u8]) -> Result<Self, WireError> {
        short(message, WELCOME_LEN)?;
        match i32_at(message, 16)? {
            0 => {}
            error => return Ok(Self::Refused(error)),
        }
        let kind = match i32_at(message, 24)? {
            0 => ChannelKind::Socket,
            1 => ChannelKind::SharedMemory,
            _ => return Err(WireError::BadField { field: "type" }),
        };
        Ok(Self::Accepted(Channels {
            kind,
            max_message: u32::from_le_bytes(array_at(message, 28)?),
            connection: u64::from_le_bytes(array_at(message, 32)?),
            request: name_at(message, 40, "request")?,
            response: name_at(message, 40 + CHANNEL_NAME_LEN, "response")?,
            event: name_at(message, 40 + 2 * CHANNEL_NAME_LEN, "event")?,
        }))
    }

    /// Encodes the message. Names that are too long are truncated.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; WELCOME_LEN];
        put_i32(&mut bytes, 0, ID_AUTHENTICATE);
        put_i32(&mut bytes, 8, 12328);
        match self {
            Self::Refused(error) => put_i32(&mut bytes, 16, *error),
            Self::Accepted(channels) => {
                let kind = match channels.kind {
                    ChannelKind::Socket => 0,
                    ChannelKind::SharedMemory => 1,
                };
                put_i32(&mut bytes, 24, kind);
                put(&mut bytes, 28, &channels.max_message.to_le_bytes());
                put(&mut bytes, 32, &channels.connection.to_le_bytes());
                let names = [&channels.request, &channels.response, &channels.event];
                for (index, name) in names.into_iter().enumerate() {
                    let length = name.len().min(CHANNEL_NAME_LEN - 1);
                    let name = name.as_bytes().get(..length).unwrap_or_default();
                    put(&mut bytes, 40 + index * CHANNEL_NAME_LEN, name);
                }
            }
        }
        bytes
    }
}

fn short(message: &[u8], need: usize) -> Result<(), WireError> {
    let have = message.len();
    if have < need {
        return Err(WireError::TooShort { need, have });
    }
    Ok(())
}

fn array_at<const N: usize>(message: &[u8], offset: usize) -> Result<[u8; N], WireError> {
    let bytes = message.get(offset..).and_then(|rest| rest.first_chunk());
    bytes.copied().ok_or(WireError::TooShort {
        need: offset + N,
        have: message.len(),
    })
}

fn i32_at(message: &[u8], offset: usize) -> Result<i32, WireError> {
    array_at(message, offset).map(i32::from_le_bytes)
}

fn name_at(message: &[u8], offset: usize, field: &'static str) -> Result<String, WireError> {
    let bad = WireError::BadField { field };
    let buffer = message.get(offset..offset + CHANNEL_NAME_LEN).ok_or(bad)?;
    let length = buffer.iter().position(|byte| *byte == 0).ok_or(bad)?;
    let name = buffer.get(..length).ok_or(bad)?;
    Ok(str::from_utf8(name).map_err(|_| bad)?.to_owned())
}

fn put(bytes: &mut [u8], offset: usize, value: &[u8]) {
    if let Some(target) = bytes.get_mut(offset..offset + value.len()) {
        target.copy_from_slice(value);
    }
}

fn put_i32(bytes: &mut [u8], offset: usize, value: i32) {
    put(bytes, offset, &value.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::testing::vectors::{Direction, frames};

    #[test]
    fn captured_handshakes_decode_and_encode() {
        let mut kinds = Vec::new();
        for frame in frames("ipc/qb-handshake.hex") {
            match frame.direction {
                Direction::Request => {
                    let hello = Hello::decode(&frame.bytes).unwrap();
                    assert_eq!(hello.max_message, 1 << 20);
                    assert!(frame.matches(&hello.encode()));
                }
                _ => {
                    let welcome = Welcome::decode(&frame.bytes).unwrap();
                    assert!(
                        frame.matches(&welcome.encode()),
                        "{}: {welcome:?}",
                        frame.note
                    );
                    kinds.push(match welcome {
                        Welcome::Accepted(channels) => Ok((channels.kind, channels.max_message)),
                        Welcome::Refused(error) => Err(error),
                    });
                }
            }
        }
        let shared = Ok((ChannelKind::SharedMemory, 1 << 20));
        let socket = Ok((ChannelKind::Socket, 1 << 20));
        assert_eq!(kinds, [shared, shared, socket, Err(-13), Err(1)]);
    }

    #[test]
    fn request_is_cut_to_its_size() {
        let mut message = RequestHeader { id: 7, size: 18 }.encode().to_vec();
        message.extend(b"abcd");
        let (header, whole) = RequestHeader::split(&message).unwrap();
        assert_eq!((header.id, &whole[16..]), (7, &b"ab"[..]));
        for size in [i32::MIN, -1, 0, 15, 21, i32::MAX] {
            message[8..12].copy_from_slice(&size.to_le_bytes());
            let error = RequestHeader::split(&message).unwrap_err();
            assert_eq!(error, WireError::BadSize { size, have: 20 });
        }
        assert!(RequestHeader::split(&message[..11]).is_err());
    }

    #[test]
    fn unexpected_first_messages_are_rejected() {
        let mut hello = Hello { max_message: 5 }.encode();
        assert!(Hello::decode(&hello[..23]).is_err());
        hello[0] = 3;
        hello[1..4].fill(0);
        assert_eq!(Hello::decode(&hello), Err(WireError::NotAHello { id: 3 }));
    }

    proptest! {
        #[test]
        fn headers_round_trip(id: i32, size: i32, error: i32) {
            let header = ResponseHeader { id, size, error };
            prop_assert_eq!(ResponseHeader::decode(&header.encode()), Ok(header));
        }

        #[test]
        fn welcomes_round_trip(
            kind: bool, max_message: u32, connection: u64,
            names in proptest::array::uniform3("[a-z/]{0,80}"),
        ) {
            let [request, response, event] = names;
            let kind = if kind { ChannelKind::Socket } else { ChannelKind::SharedMemory };
            let welcome = Welcome::Accepted(Channels {
                kind, max_message, connection, request, response, event,
            });
            prop_assert_eq!(Welcome::decode(&welcome.encode()), Ok(welcome));
        }

        #[test]
        fn decode_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            Hello::decode(&bytes).ok();
            RequestHeader::split(&bytes).ok();
            ResponseHeader::decode(&bytes).ok();
            let mut long = bytes.clone();
            long.resize(WELCOME_LEN, 0x41);
            drop(Welcome::decode(&long));
        }
    }
}
