//! Messages of the command service: reload, key change, kill and shutdown.

use bytes::Bytes;

use super::fields::{Source, decode_name, encode_name};
use super::{DecodeError, NodeId, Put, Reader};

const FUNCTION_RING_REENABLE: u16 = 0;
const FUNCTION_KILL_NODE: u16 = 1;
const FUNCTION_SHUTDOWN: u16 = 2;
const FUNCTION_RELOAD: u16 = 3;
const FUNCTION_CRYPTO_RECONFIG: u16 = 4;

/// A message of this service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Obsolete; ignored.
    RingReenable(Source),
    /// A node must stop at once.
    KillNode {
        /// The node to stop.
        node: NodeId,
        /// The reason for its log.
        reason: Bytes,
    },
    /// The sender is about to leave.
    Shutdown,
    /// All nodes must reload their configuration.
    Reload(Source),
    /// The sender's transport enters the next phase of a key change.
    CryptoReconfig(CryptoPhase),
}

/// The phases of a key change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CryptoPhase {
    /// Send with the new key.
    Activate,
    /// Drop the old key.
    Cleanup,
}

impl Message {
    pub(super) fn function(&self) -> u16 {
        match self {
            Self::RingReenable(_) => FUNCTION_RING_REENABLE,
            Self::KillNode { .. } => FUNCTION_KILL_NODE,
            Self::Shutdown => FUNCTION_SHUTDOWN,
            Self::Reload(_) => FUNCTION_RELOAD,
            Self::CryptoReconfig(_) => FUNCTION_CRYPTO_RECONFIG,
        }
    }

    pub(super) fn decode(
        function: u32,
        reader: &mut Reader<'_>,
        bytes: &Bytes,
    ) -> Result<Self, DecodeError> {
        let message = match u16::try_from(function) {
            Ok(FUNCTION_RING_REENABLE) => Self::RingReenable(Source::decode(reader)?),
            Ok(FUNCTION_KILL_NODE) => {
                let node = reader.node()?;
                reader.skip(4)?;
                let reason = decode_name(reader, bytes)?;
                Self::KillNode { node, reason }
            }
            Ok(FUNCTION_SHUTDOWN) => Self::Shutdown,
            Ok(FUNCTION_RELOAD) => Self::Reload(Source::decode(reader)?),
            Ok(FUNCTION_CRYPTO_RECONFIG) => {
                let phase = match reader.u32()? {
                    1 => CryptoPhase::Activate,
                    2 => CryptoPhase::Cleanup,
                    _ => return Err(DecodeError::Malformed("phase of a key change")),
                };
                reader.skip(4)?;
                Self::CryptoReconfig(phase)
            }
            _ => return Err(DecodeError::UnknownKind(function)),
        };
        Ok(message)
    }

    /// Truncates reasons of more than 256 bytes.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::RingReenable(source) | Self::Reload(source) => source.encode(out),
            Self::KillNode { node, reason } => {
                out.put_u32(node.0);
                out.put_zeros(4);
                encode_name(reason, out);
            }
            Self::Shutdown => (),
            Self::CryptoReconfig(phase) => {
                out.put_u32(match phase {
                    CryptoPhase::Activate => 1,
                    CryptoPhase::Cleanup => 2,
                });
                out.put_zeros(4);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::exec;
    use super::super::test_values::{assert_round_trip, bytes, node, source};
    use super::*;

    proptest! {
        #[test]
        fn encode_decode_round_trip(source in source(), node in node(), reason in bytes(256)) {
            for message in [
                Message::RingReenable(source),
                Message::Reload(source),
                Message::KillNode { node, reason },
                Message::Shutdown,
                Message::CryptoReconfig(CryptoPhase::Activate),
                Message::CryptoReconfig(CryptoPhase::Cleanup),
            ] {
                assert_round_trip(exec::Message::Cfg(message));
            }
        }
    }
}
