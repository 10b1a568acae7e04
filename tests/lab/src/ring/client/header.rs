//! The header of the messages that clients send in measurements.

use anyhow::{Result, ensure};
use bytes::{Buf as _, BufMut as _};

/// Size of [`Header`] in bytes, and the minimum size of a message.
pub(crate) const HEADER_LEN: usize = 32;
const MAGIC: u32 = 0x7269_6e67;

/// The header of each message; the rest is padding.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Header {
    /// Whether receivers record the latency.
    pub timed: bool,
    /// Number of the measurement.
    pub run: u32,
    /// Sequence number of the message, starting at 0 for each sender and run.
    pub seq: u64,
    /// Time of sending.
    pub sent: u64,
}

impl Header {
    /// Writes the header and the length of `message` to its start, which must have room for them.
    pub(crate) fn write(&self, mut message: &mut [u8]) -> Result<()> {
        let size = u32::try_from(message.len())?;
        for word in [MAGIC, u32::from(self.timed), self.run, size] {
            message.put_u32_le(word);
        }
        message.put_u64_le(self.seq);
        message.put_u64_le(self.sent);
        Ok(())
    }

    /// Reads the header of a delivered message. Fails if the message is foreign or truncated.
    pub(crate) fn read(mut message: &[u8]) -> Result<Self> {
        let len = message.len();
        ensure!(len >= HEADER_LEN, "a message of {len} bytes was delivered");
        let [magic, timed, run, size] = std::array::from_fn(|_| message.get_u32_le());
        ensure!(magic == MAGIC, "a message of unknown type was delivered");
        ensure!(
            u32::try_from(len) == Ok(size),
            "a message of {size} bytes was delivered with {len} bytes"
        );
        Ok(Self {
            timed: timed != 0,
            run,
            seq: message.get_u64_le(),
            sent: message.get_u64_le(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_round_trip_and_truncation_is_detected() {
        let header = Header {
            timed: true,
            run: 7,
            seq: (3 << 32) + 9,
            sent: u64::MAX - 5,
        };
        let mut message = vec![0; 64];
        header.write(&mut message).unwrap();
        assert_eq!(Header::read(&message).unwrap(), header);
        assert!(Header::read(&message[..63]).is_err());
        assert!(Header::read(&message[..5]).is_err());
        message[0] ^= 1;
        assert!(Header::read(&message).is_err());
    }
}
