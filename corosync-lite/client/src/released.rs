//! Names that earlier releases of `corosync-lite` had in the modules that it exports from here.

use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use crate::qb::client::{Client, ClientError};

#[cfg(feature = "status")]
pub(crate) mod in_status {
    pub use crate::client::Error as AskError;
}

#[doc(hidden)]
impl Client {
    #[deprecated = "use `caller.call`"]
    pub fn call(&mut self, request: &[u8], timeout: Duration) -> Result<Vec<u8>, ClientError> {
        self.caller.call(&[request], timeout)
    }

    #[deprecated = "use `caller.send`"]
    pub fn send(&mut self, request: &[u8]) -> Result<(), ClientError> {
        self.caller.send(&[request])
    }

    #[deprecated = "use `listener.wait`"]
    pub fn event(&mut self, until: Instant) -> Result<Option<Vec<u8>>, ClientError> {
        self.listener.wait(until)
    }
}

#[doc(hidden)]
impl AsFd for Client {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.listener.as_fd()
    }
}
