//! The output of `pvecm` about nodes and clusters, compared with that of Corosync's own tool.

mod doctor;
mod expected;
mod status;
mod support;
