//! Messages of the vote count.

use std::fmt;
use std::ops::BitOr;

use bytes::Bytes;

use super::{DecodeError, NodeId, Put, Reader};
use crate::service::votequorum::EXTRA_INFO_MAX;

const FUNCTION_NODE_INFO: u16 = 0;
const FUNCTION_RECONFIGURE: u16 = 1;
const FUNCTION_DEVICE: u16 = 2;
const FUNCTION_DEVICE_RENAME: u16 = 3;
const FUNCTION_EXTRA_INFO: u16 = 4;
/// Length of the field for a device's name, including its terminator.
const DEVICE_NAME_CAPACITY: usize = 255;

/// A message of this service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Message {
    /// Votes and state of a node or of the quorum device.
    NodeInfo(NodeInfo),
    /// A configuration change at run time.
    Reconfigure {
        /// The node concerned.
        node: NodeId,
        /// The new value.
        value: u32,
        /// The parameter to change.
        parameter: Parameter,
    },
    /// A quorum device is registered (`true`) or unregistered.
    Device {
        /// Registered or unregistered.
        registered: bool,
        /// The device's name, without its terminator.
        name: Bytes,
    },
    /// A quorum device is renamed.
    DeviceRename {
        /// The old name.
        old: Bytes,
        /// The new name.
        new: Bytes,
    },
    /// What a quorum device has attached to its node. Corosync 3.1 skips this message.
    ExtraInfo {
        /// The sender.
        node: NodeId,
        /// Empty if it was cleared.
        info: Bytes,
    },
}

/// Votes and state of a node or device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeInfo {
    /// The node; 0 for the sender's quorum device.
    pub node: NodeId,
    /// Its votes.
    pub votes: u32,
    /// Expected votes of the whole cluster according to this node; 0 for a device.
    pub expected_votes: u32,
    /// Its state.
    pub flags: NodeFlags,
}

/// A parameter that can be changed at run time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parameter {
    /// Expected votes of all nodes.
    ExpectedVotes,
    /// Votes of the node.
    Votes,
    /// Stop waiting for all nodes.
    CancelWaitForAll,
}

/// A node's state flags. Unknown flags are preserved.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub struct NodeFlags(pub u32);

impl NodeFlags {
    /// The node is in a quorate partition.
    pub(crate) const QUORATE: Self = Self(1);
    /// It is leaving.
    pub(crate) const LEAVING: Self = Self(2);
    /// It waits until all nodes have been seen once.
    pub(crate) const WAIT_FOR_ALL: Self = Self(4);
    /// It has not seen another member yet.
    pub(crate) const FIRST: Self = Self(8);
    /// It has a quorum device.
    pub(crate) const DEVICE_REGISTERED: Self = Self(16);
    /// The device polls.
    pub(crate) const DEVICE_ALIVE: Self = Self(32);
    /// The device casts its vote.
    pub(crate) const DEVICE_CAST_VOTE: Self = Self(64);
    /// The device alone decides.
    pub(crate) const DEVICE_MASTER_WINS: Self = Self(128);
    /// The device has extra information.
    pub(crate) const DEVICE_EXTRA_INFO: Self = Self(256);

    /// Whether all flags of `other` are set.
    #[must_use]
    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Sets or clears the flags of `other`.
    #[must_use]
    pub(crate) fn with(self, other: Self, on: bool) -> Self {
        if on {
            self | other
        } else {
            Self(self.0 & !other.0)
        }
    }
}

impl BitOr for NodeFlags {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl fmt::Debug for NodeFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeFlags({:#x})", self.0)
    }
}

impl Message {
    pub(super) fn function(&self) -> u16 {
        match self {
            Self::NodeInfo(_) => FUNCTION_NODE_INFO,
            Self::Reconfigure { .. } => FUNCTION_RECONFIGURE,
            Self::Device { .. } => FUNCTION_DEVICE,
            Self::DeviceRename { .. } => FUNCTION_DEVICE_RENAME,
            Self::ExtraInfo { .. } => FUNCTION_EXTRA_INFO,
        }
    }

    pub(super) fn decode(
        function: u32,
        reader: &mut Reader<'_>,
        bytes: &Bytes,
    ) -> Result<Self, DecodeError> {
        let message = match u16::try_from(function) {
            Ok(FUNCTION_NODE_INFO) => Self::NodeInfo(NodeInfo {
                node: reader.node()?,
                votes: reader.u32()?,
                expected_votes: reader.u32()?,
                flags: NodeFlags(reader.u32()?),
            }),
            Ok(FUNCTION_RECONFIGURE) => {
                let node = reader.node()?;
                let value = reader.u32()?;
                let parameter = match reader.u8()? {
                    1 => Parameter::ExpectedVotes,
                    2 => Parameter::Votes,
                    3 => Parameter::CancelWaitForAll,
                    _ => return Err(DecodeError::Malformed("parameter")),
                };
                reader.skip(7)?;
                Self::Reconfigure {
                    node,
                    value,
                    parameter,
                }
            }
            Ok(FUNCTION_DEVICE) => {
                let registered = match reader.u32()? {
                    0 => false,
                    1 => true,
                    _ => return Err(DecodeError::Malformed("operation on a quorum device")),
                };
                let name = decode_device_name(reader, bytes)?;
                reader.skip(5)?;
                Self::Device { registered, name }
            }
            Ok(FUNCTION_DEVICE_RENAME) => {
                let old = decode_device_name(reader, bytes)?;
                let new = decode_device_name(reader, bytes)?;
                reader.skip(2)?;
                Self::DeviceRename { old, new }
            }
            Ok(FUNCTION_EXTRA_INFO) => {
                let (node, len) = (reader.node()?, reader.length()?);
                if len > EXTRA_INFO_MAX {
                    return Err(DecodeError::Malformed("length of the extra information"));
                }
                let info = Bytes::copy_from_slice(reader.take(len)?);
                Self::ExtraInfo { node, info }
            }
            _ => return Err(DecodeError::UnknownKind(function)),
        };
        Ok(message)
    }

    /// Truncates device names that are too long.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::NodeInfo(info) => {
                out.put_u32s([info.node.0, info.votes, info.expected_votes, info.flags.0]);
            }
            Self::Reconfigure {
                node,
                value,
                parameter,
            } => {
                out.put_u32s([node.0, *value]);
                out.put_u8(match parameter {
                    Parameter::ExpectedVotes => 1,
                    Parameter::Votes => 2,
                    Parameter::CancelWaitForAll => 3,
                });
                out.put_zeros(7);
            }
            Self::Device { registered, name } => {
                out.put_u32(u32::from(*registered));
                encode_device_name(name, out);
                out.put_zeros(5);
            }
            Self::DeviceRename { old, new } => {
                encode_device_name(old, out);
                encode_device_name(new, out);
                out.put_zeros(2);
            }
            Self::ExtraInfo { node, info } => {
                out.put_u32(node.0);
                out.put_length(info.len());
                out.put_bytes(info);
            }
        }
    }
}

fn decode_device_name(reader: &mut Reader<'_>, bytes: &Bytes) -> Result<Bytes, DecodeError> {
    let start = reader.position();
    let field = reader.take(DEVICE_NAME_CAPACITY)?;
    let len = field
        .iter()
        .position(|byte| *byte == 0)
        .ok_or(DecodeError::Malformed("name of a quorum device"))?;
    Ok(bytes.slice(start..start + len))
}

fn encode_device_name(name: &[u8], out: &mut Vec<u8>) {
    let name = name.get(..DEVICE_NAME_CAPACITY - 1).unwrap_or(name);
    out.put_bytes(name);
    out.put_zeros(DEVICE_NAME_CAPACITY - name.len());
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::exec;
    use super::super::test_values::{assert_round_trip, node};
    use super::*;

    fn name() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(1..=u8::MAX, 0..255).prop_map(Bytes::from)
    }

    proptest! {
        #[test]
        fn encode_decode_round_trip(
            node in node(),
            [votes, expected_votes, flags, value] in any::<[u32; 4]>(),
            registered: bool,
            (old, new) in (name(), name()),
        ) {
            let flags = NodeFlags(flags);
            for message in [
                Message::NodeInfo(NodeInfo { node, votes, expected_votes, flags }),
                Message::Reconfigure { node, value, parameter: Parameter::ExpectedVotes },
                Message::Reconfigure { node, value, parameter: Parameter::Votes },
                Message::Reconfigure { node, value, parameter: Parameter::CancelWaitForAll },
                Message::Device { registered, name: old.clone() },
                Message::ExtraInfo { node, info: new.clone() },
                Message::DeviceRename { old, new },
            ] {
                assert_round_trip(exec::Message::Votequorum(message));
            }
        }
    }

    #[test]
    fn oversized_extra_info_is_rejected() {
        let decode = |len| {
            let (node, info) = (NodeId(1), vec![7; len].into());
            let mut out = Vec::new();
            exec::Message::Votequorum(Message::ExtraInfo { node, info }).encode(&mut out);
            exec::Message::decode(&out.into())
        };
        assert!(decode(EXTRA_INFO_MAX).is_ok());
        assert!(decode(EXTRA_INFO_MAX + 1).is_err());
    }

    #[test]
    fn flags_are_set_and_cleared() {
        let flags = NodeFlags::default().with(NodeFlags::QUORATE | NodeFlags::FIRST, true);
        assert!(flags.contains(NodeFlags::FIRST));
        assert!(
            !flags
                .with(NodeFlags::FIRST, false)
                .contains(NodeFlags::FIRST)
        );
        assert!(!flags.contains(NodeFlags::LEAVING));
    }
}
