//! The FUSE mount: the only module that uses `fuser`, which speaks the kernel's protocol.
//!
//! Owns: the meaning of each request (`adapter`, `writes`, `reply`), the schedule of the serving threads
//! (`serve`), the mount itself (`mount`, `abort`, `bare`), the threads that invalidate the kernel's cache
//! (`notify`), and the threads for blocking calls (`blocking`).
//!
//! The kernel caches names and attributes for the times in `reply::Lifetimes`, where [`crate::fs`]
//! allows it, and pages for as long as it knows their inode.
//!
//! Threads: one thread at a time reads and handles requests, and passes on whatever depends on the
//! cluster without waiting for it; others are ready to take over if it is delayed. The few calls
//! that do block (fsync, setting a time or length by path, a publication during another one of the
//! file, a write that has to drop pages, the rename of a file with unpublished writes, a call that waits for the readers of an old version) run on separate threads.
//! Notifications are sent by threads that serve no requests: one for
//! inodes, which waits for a change only at a page that is being appended to, and others for names, which may wait for a directory in
//! which a change of this node is in progress.

mod abort;
mod adapter;
pub(crate) mod bare;
mod blocking;
mod descriptors;
mod holders;
mod mount;
mod notify;
mod reply;
mod serve;
mod table;
mod writes;

pub(crate) use mount::abort_killed;
pub(crate) use mount::clear_stale_mount;
pub(crate) use mount::mount_over;
pub use mount::{MountConfig, MountError, Session, mount, mount_without_epoch};
