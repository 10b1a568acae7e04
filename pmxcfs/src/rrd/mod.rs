//! Statistics of nodes, guests and storages, in the RRD files from which Proxmox VE draws graphs.
//!
//! Samples arrive as keys `rrd/...` of the status group. [`Samples`] keeps them, as far as it has
//! room, until the thread of [`Archive`] has written them: through `rrdcached` if it runs, otherwise
//! directly. Only this thread waits for the disk and for `rrdcached`; what happens to it delays
//! statistics and nothing else.
//!
//! | module | task |
//! |---|---|
//! | `layout` | names and definitions of the files, and how samples fit them |
//! | `writer` | creates and updates files |
//! | `rrdcached` | client of `rrdcached` |
//! | `librrd` | RRDtool's library; the only module with `unsafe` |
//!
//! These details differ from the C daemon on purpose:
//!
//! - An unusable number costs only that number. The C daemon loses the sample, and with `rrdcached` others of that file.
//! - While `rrdcached` is stopped, samples wait for a minute. Beyond 16 MiB, only each guest's newest is kept.

mod layout;
mod librrd;
mod rrdcached;
mod writer;

use std::{
    io,
    path::PathBuf,
    sync::mpsc::{Receiver, RecvTimeoutError, channel},
    thread,
    time::Duration,
};

pub use self::layout::Generation;
use self::writer::Writer;
pub use pmxcfs_core::samples::Samples;

/// How long to collect samples before they are written: a node sends those of all of its guests
/// within a moment.
const GATHER: Duration = Duration::from_secs(1);

/// How long shutdown waits for a write in progress.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Where statistics are written.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory of all files: an absolute path without white space.
    pub directory: String,
    /// Socket of `rrdcached`.
    pub socket: PathBuf,
    /// Whose files to write; by default, those of the Proxmox VE on this host.
    pub generation: Option<Generation>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            directory: "/var/lib/rrdcached/db".to_owned(),
            socket: "/run/rrdcached.sock".into(),
            generation: None,
        }
    }
}

/// The thread that writes samples. Ends when this is dropped; samples that wait are lost then.
#[derive(Debug)]
pub struct Archive {
    samples: Samples,
    end: Receiver<()>,
}

impl Archive {
    /// Starts the thread, which does nothing before the first sample.
    ///
    /// # Errors
    /// If the thread cannot be created.
    pub fn start(options: Options) -> io::Result<Self> {
        let samples = Samples::default();
        let queue = samples.clone();
        let (alive, end) = channel();
        thread::Builder::new()
            .name("pmxcfs-rrd".to_owned())
            .spawn(move || {
                let mut writer = Writer::new(options);
                while let Some(lines) = queue.take(GATHER) {
                    writer.write(lines, &queue);
                }
                drop(alive);
            })?;
        Ok(Self { samples, end })
    }

    /// The queue of the thread.
    #[must_use]
    pub fn samples(&self) -> Samples {
        self.samples.clone()
    }
}

impl Drop for Archive {
    fn drop(&mut self) {
        self.samples.close();
        if self.end.recv_timeout(STOP_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
            tracing::warn!(
                "exiting before all statistics are written: the disk or rrdcached does not respond"
            );
        }
    }
}
