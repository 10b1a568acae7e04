//! The newest release of Proxmox VE with which this one was tested. The package build reads these lines too.

/// The version of the package `pve-cluster`.
pub const TESTED_PVE_CLUSTER: &str = "9.1.17";
/// The release of Proxmox VE: the first two numbers of the package `pve-manager`.
pub const TESTED_PROXMOX_VE: &str = "9.3";
