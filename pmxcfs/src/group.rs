//! Group messaging: implements the traits of [`pmxcfs_core::group`] with Corosync's services.

pub mod corosync;
