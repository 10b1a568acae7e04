//! `Machine` as one trait. Whatever implements it also implements its successors, and a reference
//! to it is accepted wherever a [`system::Machine`] is.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;

use crate::cluster::conf::ClusterConf;
use crate::error::CommandResult;
use crate::host::Host;
use crate::host::keys::updatecerts::UpdateOptions;
use crate::host::network::reach::Reach;
use crate::host::stop::{Signals, interrupted};
use crate::host::system::{self, Network, Ring, Services};
pub use crate::host::system::{await_version, online_nodes, poll_for, wait_for_writable};
use crate::host::terminal::output::progress;
use crate::host::undo::transaction::Transaction;

/// Takes the methods that have moved, by part, and forwards each of them in all directions. Methods
/// after a `+` are added to the part's implementation as they are.
macro_rules! moved {
    ($($get:ident: $part:ident {
        $(fn $name:ident($($arg:ident: $type:ty),*) -> $result:ty;)*
    } $(+ { $($more:tt)* })?)*) => {
        pub trait Machine: system::Machine {
            fn progress(&self, line: &str) {
                progress(line);
            }

            fn interrupted(&self) -> bool;

            fn check_interrupt(&self) -> CommandResult {
                if self.interrupted() { Err(interrupted()) } else { Ok(()) }
            }

            fn timeout(&self, usual: Duration) -> Duration {
                usual
            }

            fn lower_expected(&self, _old: u64, _new: u64) -> CommandResult {
                Ok(())
            }

            $($(fn $name(&self, $($arg: $type),*) -> $result {
                $part::$name(&system::ThisMachine::unwatched(), $($arg),*)
            })*)*
        }

        impl Machine for ThisMachine {
            fn interrupted(&self) -> bool {
                system::Machine::is_interrupted(&self.0)
            }

            fn lower_expected(&self, old: u64, new: u64) -> CommandResult {
                Ring::lower_expected(&self.0, old, new)
            }

            $($(fn $name(&self, $($arg: $type),*) -> $result {
                $part::$name(&self.0, $($arg),*)
            })*)*
        }

        $(impl<T: Machine> $part for T {
            $(fn $name(&self, $($arg: $type),*) -> $result {
                Machine::$name(self, $($arg),*)
            })*

            $($($more)*)?
        })*

        /// For the field `machine` of a `Node`.
        #[doc(hidden)]
        impl dyn system::Machine + '_ {
            pub fn progress(&self, line: &str) {
                self.report(line);
            }

            pub fn interrupted(&self) -> bool {
                self.is_interrupted()
            }

            pub fn check_interrupt(&self) -> CommandResult {
                self.checkpoint()
            }

            pub fn timeout(&self, usual: Duration) -> Duration {
                self.time_limit(usual)
            }

            $($(pub fn $name(&self, $($arg: $type),*) -> $result {
                $part::$name(self.$get(), $($arg),*)
            })*)*
        }
    };
}

moved! {
    services: Services {
        fn has_program(name: &str) -> bool;
        fn shell_on(host: &Host, node: &str) -> CommandResult<Vec<String>>;
        fn control(verb: &str, units: &[&str]) -> CommandResult;
        fn control_uninterrupted(verb: &str, units: &[&str]) -> CommandResult;
        fn corosync_has_exited() -> bool;
        fn prepare(host: &Host, transaction: &mut Transaction) -> CommandResult;
        fn cluster_files(host: &Host, options: UpdateOptions) -> CommandResult;
        fn in_local_mode(host: &Host, work: &mut dyn FnMut() -> CommandResult) -> CommandResult;
        fn grant_votes_later(host: &Host, name: &str, votes: u32) -> CommandResult;
    }
    ring: Ring {
        fn corosync_runs() -> bool;
        fn is_joined(id: u32) -> CommandResult<bool>;
        fn own_id() -> CommandResult<u32>;
        fn active_version() -> Option<u64>;
        fn versions(ids: &[u32]) -> CommandResult<BTreeMap<u32, u64>>;
        fn links_down(id: u32, links: &BTreeMap<u8, String>) -> CommandResult<Vec<u8>>;
        fn own_addresses(id: u32, links: &BTreeMap<u8, String>)
            -> CommandResult<BTreeMap<u8, IpAddr>>;
        fn with_device_vote() -> Vec<u32>;
        fn kill(id: u32) -> CommandResult;
        fn give_votes(id: u32, votes: u32) -> CommandResult;
        fn is_quorate(host: &Host) -> bool;
        fn diagnosis(host: &Host, conf: &ClusterConf) -> Vec<String>;
    } + {
        fn lower_expected(&self, old: u64, new: u64) -> CommandResult {
            Machine::lower_expected(self, old, new)
        }
    }
    network: Network {
        fn own_address(host: &Host) -> CommandResult<IpAddr>;
        fn addresses() -> CommandResult<Vec<IpAddr>>;
        fn networks() -> Vec<IpNet>;
        fn resolve(name: &str) -> Vec<IpAddr>;
        fn is_free(at: SocketAddr) -> bool;
        fn reach(pairs: &[(IpAddr, IpAddr)]) -> Vec<Reach>;
        fn too_large(pairs: &[(IpAddr, IpAddr)]) -> Vec<Option<usize>>;
    }
}

impl<T: Machine> system::Machine for T {
    fn services(&self) -> &dyn Services {
        self
    }

    fn ring(&self) -> &dyn Ring {
        self
    }

    fn network(&self) -> &dyn Network {
        self
    }

    fn report(&self, line: &str) {
        self.progress(line);
    }

    fn is_interrupted(&self) -> bool {
        self.interrupted()
    }

    fn checkpoint(&self) -> CommandResult {
        self.check_interrupt()
    }

    fn time_limit(&self, usual: Duration) -> Duration {
        self.timeout(usual)
    }
}

#[derive(Debug)]
pub struct ThisMachine(system::ThisMachine);

impl ThisMachine {
    pub fn watched() -> CommandResult<Self> {
        system::ThisMachine::watched().map(Self)
    }

    pub fn unwatched() -> Self {
        Self(system::ThisMachine::unwatched())
    }

    pub fn signals(&self) -> Option<&Signals> {
        self.0.signals()
    }
}
