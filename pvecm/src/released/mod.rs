//! Names that earlier releases had, for programs written against them. Nothing else uses them.
//!
//! A module `in_x` holds what `x` has lost, and `x` exports it again. The compiler warns only of
//! what is defined here: it ignores `deprecated` on a `use`.

use std::fmt::Display;

use corosync_client::client::Cause;
use corosync_client::qb::client::ClientError;

use crate::change::join::faults::Faults;
use crate::change::step::FailedChange;
use crate::cluster::conf::{ClusterConf, EditError};
use crate::cluster::datacenter::Datacenter;
use crate::cluster::value::NodeName;
use crate::error::{CommandError, CommandResult};
use crate::host::changes::Mode;
use crate::host::corosync::state::NoState;
use crate::host::keys::cert;
use crate::host::keys::token::{Claim, Tokens};
use crate::host::network::reach::Reach;
use crate::host::remote::client::{Call, CallError, Client, Reply, Trust};
use crate::host::remote::peer::{ClusterGuest, VmidOwner};
use crate::host::terminal::output::notice;
use crate::host::undo::rollback::Control;
use crate::host::undo::transaction::Transaction;
use crate::host::{Host, Paths, files, services};
use crate::serve::ticket::Keys;

#[deprecated = "moved to `host::system`"]
pub mod machine;

pub(crate) mod in_crate {
    #[deprecated = "moved to `host::keys::cert`"]
    pub mod cert {
        pub use crate::host::keys::cert::{
            Facts, authkey, fingerprint, fingerprint_of, list, rollover, update,
        };
    }

    #[deprecated = "moved to `cluster::conf`"]
    pub mod conf {
        use std::net::IpAddr;

        pub use crate::cluster::conf::{
            Admission, ClusterConf, ConfError, EditError, Fault, FirstNode, JoinRefused, Joiner,
            NodeEntry, create,
        };

        pub trait Resolve {
            fn resolve(&self, name: &str) -> Vec<IpAddr>;
        }

        pub fn verify(conf: &ClusterConf, resolver: &dyn Resolve) -> Fault {
            let resolve = |name: &&str| ((*name).to_owned(), resolver.resolve(name));
            crate::cluster::conf::verify(conf, |names| names.iter().map(resolve).collect())
        }
    }

    #[deprecated = "moved to `cluster::datacenter`"]
    pub mod datacenter {
        pub use ipnet::{AddrParseError as NoNetwork, IpNet as Network};

        pub use crate::cluster::datacenter::{Datacenter, NextId};
    }

    #[deprecated = "moved to `error`"]
    pub mod failure {
        pub use crate::error::{CommandError as Failure, CommandResult as Outcome, code};
    }

    #[deprecated = "moved to `host::remote::info`"]
    pub mod info {
        pub use crate::host::remote::info::{
            Admitted, ConfView, JoinInfo, NotJoinInfo, join_info, line,
        };
    }

    #[deprecated = "moved to `change::join` and `host::remote`"]
    pub mod join {
        pub use crate::change::join::{
            Plan, check_working_directory, guests, is_member, join, refuse_self, steps,
        };
        pub use crate::change::{probation as member, unfinished as leftover};
        pub use crate::cluster::{quorum, version};
        pub use crate::host::database;
        pub use crate::host::network::reach;
        pub use crate::host::remote::{api, over_ssh};
        pub use crate::host::terminal::secret;
        #[expect(deprecated)]
        pub use crate::released::machine;

        pub mod checks {
            pub use crate::change::join::checks::{cluster, leaving, local};
            pub use crate::change::join::faults::{Fault, Faults, UNCHANGED};
        }

        pub mod client {
            pub use crate::host::network::API_PORT as PORT;
            pub use crate::host::remote::client::{
                Call, CallError, Client, Header, Reply, Target, Trust, escape, form,
            };
        }

        pub mod peer {
            pub use crate::host::remote::peer::{
                ClusterGuest as Holder, ClusterNode as Known, Facts, NotAdmitted, Peer, Request,
                VmidOwner as Taken,
            };
        }
    }

    #[deprecated = "moved to `host::keys::ssh`"]
    pub mod ssh {
        use crate::cluster::value::NodeName;
        use crate::error::CommandResult;
        use crate::host::Host;
        use crate::host::keys::ssh;
        pub use crate::host::keys::ssh::{
            carry_over, command_line, local_files, merge, permit_root_login, pin, prepare, unmerge,
        };

        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Remains {
            pub lines: Vec<String>,
        }

        pub fn remains(host: &Host, node: &NodeName) -> CommandResult<Remains> {
            ssh::leftovers(host, node).map(|lines| Remains { lines })
        }

        pub fn purge(host: &Host, node: &NodeName) -> CommandResult<Remains> {
            ssh::purge(host, node).map(|lines| Remains { lines })
        }
    }

    #[deprecated = "moved to `host::corosync::state`"]
    pub mod state {
        use crate::host::corosync::state::{self, Form};
        pub use crate::host::corosync::state::{
            Info, Member, NoState, Peer, State, Votes, complaints, date, flag_names, flags, header,
            query_peers as ask_peers, set_expected,
        };

        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum IdForm {
            Hex,
            Decimal,
        }

        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum NameForm {
            Address,
            Name,
        }

        pub fn ask() -> Result<State, NoState> {
            state::query().map(|(state, _)| state)
        }

        pub fn blocks(state: &State, date: &str, names: NameForm) -> String {
            let members = membership(state, IdForm::Hex, names);
            state::blocks(state, date).replace(&state::membership(state, Form::Status), &members)
        }

        pub fn membership(state: &State, ids: IdForm, names: NameForm) -> String {
            let form = |is_status| if is_status { Form::Status } else { Form::Nodes };
            let (ids, names) = (form(ids == IdForm::Hex), form(names == NameForm::Address));
            state::mixed_membership(state, ids, names)
        }

        pub mod expected {
            pub use crate::host::corosync::state::expected::{Change, preview as judge};
        }

        pub mod words {
            use corosync_client::status::Node;

            pub use crate::host::corosync::state::display_name as called;
            pub use crate::host::corosync::state::summary::{
                DOWNS_MANY, LATENCY_BAD_MS, LATENCY_WARN_MS, Summary as Words, quorum,
            };
            use crate::host::corosync::state::{State, summary};

            pub fn words(state: &State, nodes: &[Node]) -> Words {
                summary::summarize(state, nodes, None)
            }
        }
    }

    #[deprecated = "moved to `host::terminal::output`"]
    pub mod tell {
        pub use crate::host::terminal::output::{
            copy_to, notice as tell, progress as announce, prompt as ask,
        };
    }

    #[deprecated = "moved to `host::undo::transaction`, `host::undo::journal` and `host::undo::rollback`"]
    pub mod transaction {
        pub use crate::host::undo::journal::{
            InterruptedCommand as BrokenOff, directory, forget, interrupted as broken_off,
        };
        pub use crate::host::undo::rollback::{Control, Recovered, recover, recover_with};
        pub use crate::host::undo::transaction::Transaction;
    }

    #[deprecated = "moved to `cluster::value`"]
    pub mod value {
        pub use crate::cluster::value::{
            ClusterName, Fingerprint, LINK_MAX, Link, NodeName, ValueError, is_address,
        };
    }

    #[deprecated = "moved to `change`; `cli::run` runs every command"]
    pub mod verb {
        pub use crate::change::{
            add, certs, create, delnode, keygen, leave, leftovers, link, node, readd, task, undo,
        };
        pub use crate::cli::commands::{
            apiver, doctor, expected, join_info, mtunnel, nodes, quorum, serve, status, token,
            wait_quorum,
        };
        pub use crate::cluster::two_node;
        pub use crate::cluster::version::API_VERSION;
        pub use crate::host::terminal::output::show;

        pub mod addnode {
            pub use crate::change::addnode::{admit, grant_votes as settle, run};
            pub use crate::host::clusterconf::verified;
        }

        pub mod change {
            pub use crate::change::step::FailedChange as Undone;
            pub use crate::change::{
                begin, begin_unless, need_root, show_plan, warn_interrupted as foresee,
            };
            pub use crate::host::terminal::output::notice as tell;
        }

        pub mod machine {
            pub use crate::host::system::{
                await_version, online_nodes as present, poll_for as look_for, wait_for_writable,
            };
            #[expect(deprecated)]
            pub use crate::released::machine::{Machine, ThisMachine};
        }

        pub mod nextid {
            pub use crate::cli::commands::nextid::{find, run};
            use crate::host::Host;
            use crate::host::pve::Guest;

            pub fn taken(host: &Host, number: u32, guest: &Guest) -> String {
                guest.taken(&host.paths, number)
            }
        }

        pub mod prepare {
            use std::net::IpAddr;

            use crate::error::CommandResult;
            use crate::host::Host;
            use crate::host::changes::{Changes, Mode};
            use crate::host::command::program;
            use crate::host::keys::ssh;
            use crate::host::keys::updatecerts::{UpdateOptions, cluster_files};
            use crate::host::system::{Services as _, ThisMachine};
            use crate::host::undo::transaction::Transaction;

            pub fn local(host: &Host, transaction: &mut Transaction) -> CommandResult {
                ThisMachine::unwatched().prepare(host, transaction)
            }

            pub fn cluster(host: &Host) -> CommandResult {
                cluster_files(host, UpdateOptions::default()).map(drop)
            }

            /// Unlike its successor it takes no lock: the caller may hold it.
            pub fn merge_keys(host: &Host) -> CommandResult {
                ssh::merge(&mut Changes::new(host, Mode::Apply, true))
            }

            pub fn run_on(
                host: &Host,
                node: &str,
                address: IpAddr,
                command: &str,
            ) -> CommandResult<String> {
                let mut line = ssh::command_line(host, node, address);
                line.push(command.to_owned());
                let name = line.remove(0);
                let limit = ["-o", "ConnectTimeout=10"].map(str::to_owned);
                program(&name, limit.into_iter().chain(line)).output()
            }
        }

        pub mod updatecerts {
            pub use crate::change::updatecerts::run;
            pub use crate::host::keys::updatecerts::{
                TIMEOUT as PATIENCE, UpdateOptions, Updated, cluster_files, directories_of,
                own_files, prepare_local,
            };
            pub use crate::host::lock::SHARED_FILES as LOCK;
        }
    }
}

pub(crate) mod in_answer {
    use http_body_util::{Either, Full};
    use serde_json::{Value, json};

    use crate::serve::answer::{self, Answer};

    #[deprecated = "use `json`"]
    pub fn page(lines: Value, total: usize) -> Answer {
        let text = json!({"data": lines, "total": total}).to_string();
        answer::json(Either::Left(Full::from(text)))
    }
}

pub(crate) mod in_cli {
    pub use crate::change::add::Add;
    pub use crate::change::addnode::Addnode;
    pub use crate::change::certs::{Certs, CertsAction};
    pub use crate::change::create::Create;
    pub use crate::change::delnode::Delnode;
    pub use crate::change::keygen::Keygen;
    pub use crate::change::leave::Leave;
    pub use crate::change::link::{LinkAction, LinkChange};
    pub use crate::change::node::{NodeAction, NodeChange};
    pub use crate::change::readd::Readd;
    pub use crate::change::undo::Undo;
    pub use crate::change::updatecerts::Updatecerts;
    pub use crate::cluster::value::Links;
    pub use crate::host::terminal::output::Format;
}

pub(crate) mod in_host {
    use std::io;
    use std::net::IpAddr;

    use nix::net::if_::InterfaceFlags;

    pub use crate::host::network::{
        interface_addresses, interface_mtu, ip, local_networks, packets, ports, resolve,
    };

    pub use crate::doctor;
    pub use crate::host::corosync::{qdevice, ring, running, state};
    pub use crate::host::keys::{cert, ssh, token, updatecerts};
    pub use crate::host::remote::info;
    pub use crate::host::terminal::{output, question, secret};
    pub use crate::host::undo::{journal, rollback, transaction};
    pub use crate::host::unix_time as calendar;
    #[expect(deprecated)]
    pub use crate::released::machine;

    #[deprecated = "moved to `host::network`"]
    pub fn local_addresses() -> io::Result<Vec<IpAddr>> {
        interface_addresses(InterfaceFlags::empty())
    }
}

pub(crate) mod in_serve {
    pub use crate::host::keys::token;

    #[deprecated = "moved to `host::task`"]
    pub mod task {
        use serde_json::Value;

        use crate::error::{CommandError, CommandResult};
        pub use crate::host::task::{NotAUpid, Upid, Work, start, status};
        use crate::host::{Paths, task};

        pub fn log(
            paths: &Paths,
            upid: &Upid,
            first: usize,
            count: usize,
        ) -> CommandResult<(Value, usize)> {
            #[derive(serde::Deserialize)]
            struct Whole {
                data: Value,
                total: usize,
            }
            let mut page = task::log(paths, upid, first, count)?;
            let mut text = Vec::new();
            while let Some(piece) = page.piece().map_err(CommandError::failed)? {
                text.extend(piece);
            }
            let whole: Whole = serde_json::from_slice(&text).map_err(CommandError::failed)?;
            Ok((whole.data, whole.total))
        }
    }
}

pub(crate) mod in_services {
    pub use crate::host::services::{
        control as tell, control_uninterrupted as put_back, scope_prefix as of_its_own,
    };
}

pub(crate) mod in_state {
    pub use crate::host::network::interface_mtu;
}

pub(crate) mod in_wait {
    pub use crate::host::wait::with_timeout as within;
}

#[doc(hidden)]
impl cert::Facts {
    #[deprecated = "renamed to `new`"]
    pub fn of(host: &Host) -> Self {
        Self::new(host)
    }
}

#[doc(hidden)]
impl Claim {
    #[deprecated = "renamed to `assign`"]
    pub fn keep(self, node: &NodeName) -> CommandResult {
        self.assign(node)
    }

    #[deprecated = "renamed to `release`"]
    pub fn give_back(self) -> CommandResult {
        self.release()
    }
}

#[doc(hidden)]
impl Client<'_> {
    #[deprecated = "renamed to `call_uninterrupted`"]
    pub fn call_to_the_end(&self, trust: Trust, call: &Call<'_>) -> Result<Reply, CallError> {
        self.call_uninterrupted(trust, call)
    }

    #[deprecated = "renamed to `verify_certificate`"]
    pub fn greet(&self, trust: Trust) -> Result<(), CallError> {
        self.verify_certificate(trust)
    }
}

#[doc(hidden)]
impl ClusterConf {
    #[deprecated = "renamed to `address_change_steps`"]
    pub fn moves(&self, node: &str, links: &[u8], to: &str) -> Result<Vec<Self>, EditError> {
        self.address_change_steps(node, links, to)
    }

    #[deprecated = "renamed to `rollback_steps`"]
    pub fn way_back(&self, between: &[Self], old: &Self) -> Vec<Self> {
        self.rollback_steps(between, old)
    }
}

#[doc(hidden)]
impl CommandError {
    #[deprecated = "renamed to `context`"]
    pub fn within(self, what: impl Display) -> Self {
        self.context(what)
    }

    #[deprecated = "renamed to `after_changes`"]
    pub fn midway(self) -> Self {
        self.after_changes()
    }
}

#[doc(hidden)]
impl Datacenter {
    #[deprecated = "use `host::pve::datacenter`"]
    pub fn read(host: &Host) -> CommandResult<Self> {
        let content = files::read(&host.paths.pve("datacenter.cfg"))?.unwrap_or_default();
        Ok(Self::parse(&String::from_utf8_lossy(&content)))
    }

    #[deprecated = "use the field"]
    pub fn migration_network(&self) -> Option<ipnet::IpNet> {
        self.migration_network
    }

    #[deprecated = "use `host::pve::datacenter`"]
    pub fn show_warnings(&self) {
        for warning in &self.warnings {
            notice(&format!("warning: {warning}"));
        }
    }
}

#[doc(hidden)]
impl FailedChange {
    #[deprecated = "renamed to `context`"]
    pub fn within(self, host: &Host, what: &str) -> CommandError {
        self.context(host, what)
    }
}

#[doc(hidden)]
impl Faults {
    #[deprecated = "renamed to `into_result`"]
    pub fn settle(self, force: bool, warn: &dyn Fn(&str)) -> CommandResult {
        self.into_result(force, warn)
    }
}

#[doc(hidden)]
impl Keys {
    #[deprecated = "renamed to `new`"]
    pub fn of(paths: &Paths) -> Self {
        Self::new(paths)
    }
}

#[doc(hidden)]
#[expect(non_upper_case_globals, reason = "they were variants")]
impl Mode {
    #[deprecated = "renamed to `Check`"]
    pub const Look: Self = Self::Check;
    #[deprecated = "renamed to `DryRun`"]
    pub const Say: Self = Self::DryRun;
    #[deprecated = "renamed to `Apply`"]
    pub const Make: Self = Self::Apply;
}

#[doc(hidden)]
impl NoState {
    #[deprecated = "match on `Connect`"]
    pub fn is_not_running(&self) -> bool {
        let Self::Connect { error, .. } = self else {
            return false;
        };
        matches!(error.cause, Cause::Connection(ClientError::NotRunning(_)))
    }
}

#[doc(hidden)]
#[expect(non_snake_case, reason = "it was a variant")]
impl Reach {
    #[deprecated = "renamed to `Unreachable`"]
    pub const fn NoWay(reason: String) -> Self {
        Self::Unreachable(reason)
    }
}

#[doc(hidden)]
impl Tokens {
    #[deprecated = "renamed to `new`"]
    pub fn of(paths: &Paths) -> Self {
        Self::new(paths)
    }
}

#[doc(hidden)]
impl Transaction {
    #[deprecated = "renamed to `commit`"]
    pub fn keep(self) -> CommandResult {
        self.commit()
    }

    #[deprecated = "use `rollback`"]
    pub fn put_back(self) -> Vec<String> {
        self.rollback(&services::control_uninterrupted, &mut |_| {})
    }

    #[deprecated = "use `rollback`"]
    pub fn put_back_with(self, control: Control<'_>) -> Vec<String> {
        self.rollback(control, &mut |_| {})
    }
}

#[doc(hidden)]
#[expect(non_snake_case, reason = "they were variants")]
impl VmidOwner {
    #[deprecated = "renamed to `Guest`"]
    pub const fn By(guest: ClusterGuest) -> Self {
        Self::Guest(guest)
    }

    #[deprecated = "renamed to `Unknown`"]
    pub const fn Told(text: String) -> Self {
        Self::Unknown(text)
    }
}
