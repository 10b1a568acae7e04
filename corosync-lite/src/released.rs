//! Names that earlier releases had, for programs written against them. Nothing else uses them.
//!
//! A module `in_x` holds what `x` has lost, and `x` exports it again. The compiler warns only of
//! what is defined here: it ignores `deprecated` on a `use`.

use std::panic::{RefUnwindSafe, UnwindSafe};

use crate::net::Sockets;
use crate::proto::knet::suite::Keyed;

#[cfg(feature = "daemon")]
pub(crate) mod in_daemon {
    #[deprecated = "moved to `corosync_lite::load`"]
    pub mod conf {
        use std::path::Path;

        use crate::config::{Config, Host};
        pub use crate::load::{ReadError, Texts, keys, texts};

        pub fn config(path: &Path, host: &dyn Host) -> Result<Config, ReadError> {
            Config::from_keys(keys(path, host)?, host)
                .map_err(|error| ReadError::Invalid(path.to_owned(), Box::new(error)))
        }
    }

    #[deprecated = "moved to `corosync_lite::logging`"]
    pub mod logging {
        pub use crate::logging::settings::{Rules, Timestamp};
        pub use crate::logging::{Log, Settings};
    }
}

#[cfg(feature = "daemon")]
pub(crate) mod in_root {
    #[deprecated = "renamed to `corosync_lite::load`"]
    pub mod conf {
        pub use crate::load::{ReadError, Texts, config, keys, texts};
    }
}

pub(crate) mod in_exec {
    pub use crate::wire::fields::Source;
}

#[expect(deprecated)]
pub(crate) mod in_keys {
    use crate::service::cmap::Raw;
    use crate::service::map::Map;

    #[deprecated = "the quorum service writes these keys itself"]
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct VoteFacts {
        pub this_node_id: u32,
        pub lowest_node_id: u32,
        pub highest_node_id: u32,
        pub ev_barrier: u32,
        pub two_node: bool,
        pub wait_for_all_status: Option<bool>,
        pub atb_type: Option<u32>,
        pub ev_tracking_barrier: Option<u32>,
        pub qdevice_can_operate: Option<bool>,
        pub qdevice_master_wins: Option<bool>,
    }

    #[deprecated = "the quorum service writes these keys itself"]
    pub fn put_votes(map: &mut Map, facts: &VoteFacts) {
        let flag = |flag: bool| Raw::u8(flag.into());
        let tracked = facts.ev_tracking_barrier;
        let values = [
            ("this_node_id", Some(Raw::u32(facts.this_node_id))),
            ("lowest_node_id", Some(Raw::u32(facts.lowest_node_id))),
            ("highest_node_id", Some(Raw::u32(facts.highest_node_id))),
            ("ev_barrier", Some(Raw::u32(facts.ev_barrier))),
            ("two_node", Some(flag(facts.two_node))),
            ("wait_for_all_status", facts.wait_for_all_status.map(flag)),
            ("atb_type", facts.atb_type.map(Raw::u32)),
            ("ev_tracking_barrier", tracked.map(Raw::u32)),
            ("qdevice_can_operate", facts.qdevice_can_operate.map(flag)),
            ("qdevice_master_wins", facts.qdevice_master_wins.map(flag)),
        ];
        for (name, value) in values {
            let key = format!("runtime.votequorum.{name}");
            match value {
                Some(value) => map.set(&key, value),
                None => map.remove(&key),
            }
        }
    }
}

pub(crate) mod in_knet {
    #[deprecated = "no longer used"]
    pub const DATA_HEADER_LEN: usize = 14;
}

#[cfg(feature = "daemon")]
pub(crate) mod in_runtime {
    pub use crate::runtime::ExitReason as End;
}

pub(crate) mod in_seal {
    pub use crate::proto::knet::suite::{Cipher, Hash, KeyError, Keyed, MAX_KEY_LEN, MIN_KEY_LEN};
}

#[doc(hidden)]
impl Sockets {
    #[deprecated = "use `open`"]
    pub fn any_bound(&self) -> bool {
        self.open().next().is_some()
    }
}

// Its boxes hide that the keys in them never change.
impl UnwindSafe for Keyed {}
impl RefUnwindSafe for Keyed {}
