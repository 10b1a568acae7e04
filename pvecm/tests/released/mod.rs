//! Every public path of the releases `ef31c51` and `fcf0c29`. The test is that this compiles: when
//! an item moves, give it an alias in the `released.rs` of its crate and leave its line here alone.
//!
//! Seven paths of `ef31c51` are missing, since nothing is left that they could stand for:
//! `corosync_lite::proto::knet::seal::MadeWith`, `pmxcfs::fs::Listing`, and in `pvecm`
//! `datacenter::Transfer`, `join::machine::Step`, `state::Service` and
//! `verb::change::{undone, undone_on_failure}`.

#![expect(deprecated, unused_imports)]

/// Gives each import a scope of its own, since names repeat.
macro_rules! apart {
    ($($import:item)*) => { $(const _: () = { $import };)* };
}

apart! {
    use corosync_lite::client::{Cause, Error};
    use corosync_lite::client::cfg::Cfg;
    use corosync_lite::client::cmap::Map;
    use corosync_lite::client::cpg::{Event, Receiver, Sender, join, local_node};
    use corosync_lite::client::quorum::{Partition, Quorum};
    use corosync_lite::client::votequorum::Votequorum;
    use corosync_lite::clock::{now, since_1970, since_boot};
    use corosync_lite::conf::{ReadError, Texts, config, keys, texts};
    use corosync_lite::config::{AnyNode, Change, Cipher, Config, ConfigError, Conflict, Crypto,
        CutOff, Device, Document, Entry, Hash, Host, IpVersion, Item, Keys, Line, Link, LinkMode,
        Node, Note, Part, Place, Problem, Quorum, Refusal, Refused, Reload, ReloadPlan, Section,
        Switches, TieBreaker, Timers, Totem, Transport, Unresolved, Value, Warning, check,
        check_change, check_shared, plan};
    use corosync_lite::daemon::run;
    use corosync_lite::daemon::background::{Parent, Side, detach};
    use corosync_lite::daemon::cli::{Cli, Command, Stop, parse};
    use corosync_lite::daemon::cli::code::{CONFIG, FATAL, FORK, KILLED, LOCK, LOGGING, NO_QUORUM,
        RING_ID, RUNNING, SERVICES, STATE_DIR, USAGE};
    use corosync_lite::daemon::conf::{ReadError, Texts, config, keys, texts};
    use corosync_lite::daemon::lock::{InstanceLock, LockError};
    use corosync_lite::daemon::logging::{Log, Rules, Settings, Timestamp};
    use corosync_lite::daemon::process::{Scheduling, lock_memory, protect_key,
        raise_descriptor_limit};
    use corosync_lite::host::{ThisHost, any_node};
    use corosync_lite::logging::{Log, Settings};
    use corosync_lite::logging::system_log::{Entry, SystemLog};
    use corosync_lite::names::{Addresses, Names, find, known};
    use corosync_lite::net::{AddressWatch, Change, Failure, Inbox, Outgoing, Socket, Sockets,
        set_mtu_probe};
    use corosync_lite::net::bind::{AddressWatch, Change, Sockets, addresses};
    use corosync_lite::net::udp::{Failure, Inbox, Outgoing, Socket};
    use corosync_lite::proto::cfg::{Cfg, FromConfig, LinkState, Log, Output, Reloaded, View};
    use corosync_lite::proto::cmap::{Cmap, Counters, Log, Output, View};
    use corosync_lite::proto::cpg::{Cpg, Lane, Log, Output, cost};
    use corosync_lite::proto::keys::{Connection, Pause, SERVICES, ServiceFacts, Statistics, Traffic,
        VoteFacts, number, put_config, put_effective, put_joined, put_left, put_member_version,
        put_services, put_traffic, put_votes};
    use corosync_lite::proto::keys::statistics::{Connection, Pause, Statistics};
    use corosync_lite::proto::knet::{Addresses, Amount, Config, ConfigError, Discard, Drops, Event,
        KeyStep, Knet, Latencies, LinkConfig, LinkDownReason, LinkMode, LinkStatus, MAX_LINKS,
        MAX_MESSAGE_LEN, Purpose, Ring, SendError, SendFailure, Stats, Target, Traffic, Transmit};
    use corosync_lite::proto::knet::seal::{Cipher, Hash, KeyError, Keyed, MAX_KEY_LEN, MIN_KEY_LEN,
        Seal, SealError, Suite};
    use corosync_lite::proto::knet::suite::{Cipher, Hash, KeyError, Keyed, MAX_KEY_LEN, MIN_KEY_LEN,
        SealError, Suite, SuiteId};
    use corosync_lite::proto::node::{ClientEvent, Credentials, Flow, Level, Log, Multicast, Node,
        NodeError, Output, Pause, Purpose, Refusal, Request, Response, SendFailure, Service,
        ShutdownReason, SocketId, SocketSpec, Stored, Transmit};
    use corosync_lite::proto::pg::{Assembler, MESSAGE_LEN_MAX, Packer};
    use corosync_lite::proto::plain::{Config, Discard, Origin, Plain, Stats, Target, Transmit};
    use corosync_lite::proto::quorum::{Conflict, Log, Output, Part, Quorum, Status};
    use corosync_lite::proto::srp::{Backpressure, Config, DATAGRAM_LEN_MAX, Delivered, Delivery,
        Destination, Discard, Event, GatherReason, Lane, Output, Path, Phase, RING_SEQ_LIMIT, Srp,
        Stats, Transmit};
    use corosync_lite::proto::sync::{Output, Sync};
    use corosync_lite::qb::{CloseReason, ConnectionId, Credentials, Event, FlowControl, Options,
        Request, SendError, Server, ServiceId, Traffic, remove_leftovers};
    use corosync_lite::qb::client::{Caller, Client, ClientError, Listener};
    use corosync_lite::qb::wire::{ChannelKind, Channels, HELLO_LEN, Hello, ID_DISCONNECT,
        REQUEST_HEADER_LEN, RESPONSE_HEADER_LEN, RequestHeader, ResponseHeader, WELCOME_LEN,
        Welcome, WireError};
    use corosync_lite::runtime::{End, ExitReason, Parts, Runtime, RuntimeError, Signals};
    use corosync_lite::service::{ClientId, DecodeError, Message, RingId, Status, TRACK_CHANGES,
        TRACK_CHANGES_ONLY, TRACK_CURRENT};
    use corosync_lite::service::cfg::{Event, LinkStatus, NAME, NodeStatus, Request, Response};
    use corosync_lite::service::cmap::{Event, KEY_MAX, NAME, Raw, Request, Response};
    use corosync_lite::service::cmap::kind::{BINARY, F32, F64, I16, I32, I64, I8, TEXT, U16, U32,
        U64, U8};
    use corosync_lite::service::cmap::track::{ADD, DELETE, MODIFY, PREFIX};
    use corosync_lite::service::cpg::{Address, Event, GROUP_MAX, Group, IterKind, MESSAGE_MAX, NAME,
        Part, Reason, Request, Response, mcast_head, partial_head};
    use corosync_lite::service::map::{Map, Outcome};
    use corosync_lite::service::quorum::{Event, NAME, Request, Response};
    use corosync_lite::service::votequorum::{Event, Info, NAME, Request, Response};
    use corosync_lite::service::votequorum::flags::{ALLOW_DOWNSCALE, AUTO_TIE_BREAKER, DEVICE_ALIVE,
        DEVICE_CAST_VOTE, DEVICE_MASTER_WINS, DEVICE_REGISTERED, LAST_MAN_STANDING, QUORATE,
        TWO_NODE, WAIT_FOR_ALL};
    use corosync_lite::status::{AskError, Link, Node, Quorum, Ring, Status, Votes, ask};
    use corosync_lite::store::{StateStore, StoreError};
    use corosync_lite::text::{ShellCommand, log_fields, one_line, printable, write};
    use corosync_lite::wire::{DecodeError, NodeId, RingId};
    use corosync_lite::wire::cfg::{CryptoPhase, Message};
    use corosync_lite::wire::cmap::{Item, Message, Reason};
    use corosync_lite::wire::cpg::{Downlist, JoinlistEntry, MAX_DOWNLIST, MAX_GROUP_NAME_LEN,
        MCAST_HEAD_LEN, Mcast, Message, PARTIAL_HEAD_LEN, PROCESS_LEN, Partial, Piece, Process,
        Reason};
    use corosync_lite::wire::exec::{HEADER_LEN, Message, Source};
    use corosync_lite::wire::exec::service::{CFG, CMAP, CPG, QUORUM, VOTEQUORUM};
    use corosync_lite::wire::fields::Source;
    use corosync_lite::wire::knet::{Body, DATA_HEADER_LEN, DataHeader, MAX_FRAGMENTS,
        MAX_HEADER_LEN, PING_LEN, PMTUD_LEN, Packet, Ping, Pmtud};
    use corosync_lite::wire::pg::{FRAME_HEADER_LEN, Frame, Group, Message, PIECE_HEADER_LEN};
    use corosync_lite::wire::srp::{CommitEntry, CommitToken, DecodeError, ENCAPSULATED_NOT,
        ENCAPSULATED_OLD, HEADER_LEN, Header, HoldCancel, MCAST_HEADER_LEN, Mcast, MembJoin,
        MergeDetect, Message, NODES_MAX, NodeId, OrfToken, RTR_MAX, RingId, Rtr, SeqNo, is_mcast,
        is_orf_token};
    use corosync_lite::wire::sync::{MAX_SERVICES, Message};
    use corosync_lite::wire::votequorum::{Message, NodeFlags, NodeInfo, Parameter};
    use pmxcfs::clock::{monotonic, steady_seconds, unix_seconds, unix_seconds_u32};
    use pmxcfs::cluster::{ClusterDb, ClusterOptions, PROPOSE_LIMIT, StatusService};
    use pmxcfs::confwatch::{ConfError, DELAY, HOST_FILE, Outcome, Problem, Reload, Reloader,
        SyncError, TREE_NAME, check, check_here, config_version, sync_host_file};
    use pmxcfs::daemon::{Command, HistoryAction, Named, Texts, run};
    use pmxcfs::daemon::cli::{Cli, EXIT_FAILURE, EXIT_USAGE, Stop, parse};
    use pmxcfs::daemon::logging::{LogControl, start};
    use pmxcfs::daemon::node::{NoAddress, Source, address, choose, group_id, is_connected, name};
    use pmxcfs::dcdb::{Applied, Author, Backend, BusyTimeout, Caller, Closed, Done, Effect, LocalDb,
        Observer, Patience, ProposeError, Published, Replica, Step, Storage, StorageError, Syncer};
    use pmxcfs::dcdb::guard::checked;
    use pmxcfs::dfsm::{Action, App, Delivery, Dfsm, Evaluation, Mode, PATIENCE_SECS, QUEUE_LIMIT,
        SILENT_MEMBER_SECS, VERIFY_INTERVAL_SECS, VERIFY_SETTLE_SECS, Violation};
    use pmxcfs::fs::{Attr, ChangeDone, FlushDone, FlushProbe, Fs, FsConfig, FsError, InodeBatch,
        Invalidation, InvalidationQueue, Kind, Listed, MAX_NAME, NameBatch, Notes, OpenRequest,
        Opened, PendingWrites, ROOT_INO, Session, SetAttr, Stale, Stats, StatusSource, TimeChange,
        Virtual, differences, differing_names, dir_mode, file_mode, ino_of, is_private, is_script,
        link_mode, vmlist};
    use pmxcfs::fs::testing::{FixedStatus, MemBackend, wait};
    use pmxcfs::fuse::{MountConfig, MountError, Session, clear_stale_mount, mount};
    use pmxcfs::group::{Group, GroupError, GroupEvent, GroupName, McastError, MemberId, Multicast,
        NodeInfo, NodeList, Sender};
    use pmxcfs::group::corosync::{CorosyncGroup, THREAD_STACK_BYTES, missed_reload, reload_config};
    use pmxcfs::group::retry::{ATTEMPTS, Busy, PAUSE, pause};
    use pmxcfs::history::{Event, History, Limits, Record, versions};
    use pmxcfs::memdb::{Change, Content, Digest, Guest, GuestKind, GuestPath, Guests, Inode,
        LOCK_LIFETIME_SECS, LoadIssue, LoadProblem, LockEffect, LockTable, MAX_ENTRIES,
        MAX_FILE_SIZE, MAX_TOTAL_BYTES, Name, OBSERVED_PATHS, ObservedCounters, Op, OpError,
        Outcome, Root, RowRef, Stamp, Tree, TreeEntry, TreeHasher, VIRTUAL_NAMES, components,
        is_lock_path, is_valid_node_name, join, lock_name, printable, split};
    use pmxcfs::memory::{Peak, limit_free};
    use pmxcfs::metrics::{Latency, METRICS, Metrics, Number, SOCKET, serve};
    use pmxcfs::rrd::{Archive, Generation, Options, Samples};
    use pmxcfs::service::{Options, SHARED_MEMORY, Service};
    use pmxcfs::status::{ClusterConfig, DUMP_ENTRIES, Discard, LogRequest, NodeInfo, Outgoing,
        SetError, Status, VersionCounters};
    use pmxcfs::status::clusterlog::{ClusterLog, DUMP_ENTRIES, LogRequest};
    use pmxcfs::status::json::{escape, escape_log_text};
    use pmxcfs::status::kvstore::{ADDRESS_LEN_MAX, KeyRow, KeyTable, KvStore, RRD_AGE_MAX,
        RRD_VALUE_LEN_MAX, SetError, Stored, VALUE_LEN_MAX};
    use pmxcfs::store::{DB_FILE, Evidence, InstanceLock, Keeper, LockError, Note, Opened, Options,
        Problem, Refusal, Report, Source, SqliteStorage, Store, StoreError, StoredRow, StoredRows,
        Syncer, backup_folder, backups, check, check_on, copy, finish_install, install, new_backup,
        scratch, stored_rows, write_tree};
    use pmxcfs::tools::{EXIT_ODD, EXIT_REFUSED, run};
    use pmxcfs::wire::{DecodeError, MemberId};
    use pmxcfs::wire::clusterlog::{ENTRY_FIXED_LEN, ENTRY_LEN_MAX, LogDraft, LogEntry, SUBTYPE,
        digest};
    use pmxcfs::wire::dfsm::{COMMON_HEADER_LEN, Epoch, Message, NORMAL_HEADER_LEN,
        STATE_HEADER_LEN};
    use pmxcfs::wire::fuse_msg::FuseMessage;
    use pmxcfs::wire::index::{EntryKind, IndexEntry, MemdbIndex, UpdateEntry};
    use pmxcfs::wire::kv::{KEY_FIELD_LEN, KvUpdate, SUBTYPE};
    use pmxcfs::wire::ring::{RING_HEADER_LEN, RING_LEN, Ring, Walk, walk_blob};
    use pvecm::cert::{Facts, fingerprint, fingerprint_of, update};
    use pvecm::cert::authkey::rotate;
    use pvecm::cert::list::{Listed, Shown, Unusable, list};
    use pvecm::cert::rollover::{Phase, Step, phase, step};
    use pvecm::change::{begin, begin_unless, need_root, show_plan, warn_interrupted};
    use pvecm::change::add::{Add, after_leaving, again, run};
    use pvecm::change::addnode::{Addnode, admit, grant_votes, run};
    use pvecm::change::certs::{Certs, CertsAction, run};
    use pvecm::change::create::{Create, run};
    use pvecm::change::delnode::{Delnode, Removed, remove, run};
    use pvecm::change::join::{Plan, check_working_directory, is_member, join, refuse_self};
    use pvecm::change::join::checks::{cluster, leaving, local};
    use pvecm::change::join::faults::{Fault, Faults, UNCHANGED};
    use pvecm::change::join::guests::{Guest, elsewhere, gather};
    use pvecm::change::join::member::{await_others, confirm, counted, is_on_probation, on_probation,
        revoke};
    use pvecm::change::join::steps::{finish, run};
    use pvecm::change::join::unfinished::{applies, forget, remember};
    use pvecm::change::keygen::{KEY_SIZE, Keygen, run, write};
    use pvecm::change::leave::{Leave, run};
    use pvecm::change::leftovers::{Leftovers, mentions};
    use pvecm::change::link::{LinkAction, LinkChange, run};
    use pvecm::change::node::{NodeAction, NodeChange, run};
    use pvecm::change::qdevice::{DryRun, Setup, remove, repair, setup};
    use pvecm::change::readd::{Readd, run};
    use pvecm::change::step::{Change, FailedChange, Node, Step, plan, print_plan, run, run_on_node,
        run_with, show_plan};
    use pvecm::change::task::logged;
    use pvecm::change::undo::{Undo, run};
    use pvecm::change::updatecerts::{Updatecerts, run};
    use pvecm::cli::{Add, Addnode, Certs, CertsAction, Cli, Command, Create, Delnode, Doctor,
        Expected, Format, JoinInfo, Keygen, Leave, LinkAction, LinkChange, Links, Mtunnel, Nextid,
        NodeAction, NodeChange, Parsed, Qdevice, QdeviceAction, Quorum, Readd, Serve, Show, Status,
        Stop, Token, TokenAction, Undo, Updatecerts, WaitQuorum, parse, run};
    use pvecm::cluster::conf::{Admission, ClusterConf, ConfError, Device, EditError, Fault,
        FirstNode, JoinRefused, Joiner, NodeEntry, create, verify};
    use pvecm::cluster::datacenter::{Datacenter, NextId};
    use pvecm::cluster::quorum::{diagnosis, port};
    use pvecm::cluster::two_node::{hint, leave_out};
    use pvecm::cluster::value::{ClusterName, Fingerprint, LINK_MAX, Link, Links, NodeName,
        ValueError, ip, is_address, network};
    use pvecm::cluster::version::{API_VERSION, Fit, OWN, PROGRAM, Version, compare};
    use pvecm::conf::{Admission, ClusterConf, ConfError, EditError, Fault, FirstNode, JoinRefused,
        Joiner, NodeEntry, Resolve, create, verify};
    use pvecm::datacenter::{Datacenter, Network, NextId, NoNetwork};
    use pvecm::doctor::{Facts, Finding, Level, Report, examine, gather, refuse_storage_network};
    use pvecm::doctor::facts::{Certificate, CertificateContent, ClusterFiles, Database, Disk, Facts,
        Interface, Journal, Lock, Messaging, Mode, Mount, Program, Seen, Storage, Text};
    use pvecm::error::{CommandError, CommandResult};
    use pvecm::error::code::{FAILED, NO_QUORUM, OK, REFUSED, USAGE};
    use pvecm::failure::{Failure, Outcome};
    use pvecm::failure::code::{FAILED, NO_QUORUM, OK, REFUSED, USAGE};
    use pvecm::host::{Host, Paths, ask_for_release, calendar, interface_addresses, interface_mtu,
        ip, local_addresses, local_networks, question, resolve, unix_time};
    use pvecm::host::cert::{Facts, fingerprint, fingerprint_of, update};
    use pvecm::host::cert::authkey::rotate;
    use pvecm::host::cert::list::{Listed, Shown, Unusable, list};
    use pvecm::host::cert::rollover::{Phase, Step, phase, step};
    use pvecm::host::changes::{Changes, Mode};
    use pvecm::host::clusterconf::{check, invalid, lock, read, resolved, unchanged, verified,
        verify, write};
    use pvecm::host::command::{PATH, Program, is_installed, program, program_line};
    use pvecm::host::database::{BackupError, FILES, copy_name, dump, make_directory, prune};
    use pvecm::host::doctor::{Facts, Finding, Level, Report, examine, gather, interfaces,
        refuse_storage_network};
    use pvecm::host::doctor::facts::{AuthorityKey, Certificate, CertificateContent, ClusterFiles,
        Database, Disk, Facts, Interface, Journal, Lock, Messaging, Mode, Mount, Program, QDevice,
        Seen, Storage, Text};
    use pvecm::host::files::{CONTENT_MAX, KEY, Owner, PUBLIC, SECRET, copy, failed, line,
        make_directory, names, read, read_limited, remove, replace, replace_as, temporary};
    use pvecm::host::info::{Admitted, ConfView, JoinInfo, NotJoinInfo, join_info, line};
    use pvecm::host::journal::{InterruptedCommand, directory, forget, interrupted};
    use pvecm::host::lock::{ClusterLock, NodeLock, SHARED_FILES};
    use pvecm::host::machine::{Machine, ThisMachine, await_version, online_nodes, poll_for,
        wait_for_writable};
    use pvecm::host::network::{API_PORT, interface_addresses, ip, local_addresses, local_networks,
        resolve, resolve_all};
    use pvecm::host::network::hosts::advice;
    use pvecm::host::network::packets::too_large;
    use pvecm::host::network::ports::listen;
    use pvecm::host::network::reach::{Reach, all};
    use pvecm::host::output::{Format, copy_to, notice, progress, prompt, show, show_as_is};
    use pvecm::host::packets::too_large;
    use pvecm::host::ports::listen;
    use pvecm::host::pve::{Cluster, Guest, Member, Members, State, datacenter, described, guests,
        guests_of, members, name_of_guest, need_mount, need_quorum, node_directories, state};
    use pvecm::host::qdevice::{Report, certificate, parse, report};
    use pvecm::host::remote::api::{Ask, Credentials, Session, authenticate};
    use pvecm::host::remote::client::{Call, CallError, Client, Header, Reply, Target, Trust, escape,
        form};
    use pvecm::host::remote::connection::{Connection, Run, ssh_program};
    use pvecm::host::remote::over_ssh::SshPeer;
    use pvecm::host::remote::peer::{ClusterGuest, ClusterNode, Facts, NotAdmitted, Peer, Request,
        VmidOwner};
    use pvecm::host::ring::{TIMEOUT, connected_links, give_votes, is_joined, is_running, kill,
        links_down, number, own_addresses, own_id, versions};
    use pvecm::host::rollback::{Control, Recovered, incomplete, recover, recover_with};
    use pvecm::host::running::mark_running;
    use pvecm::host::secret::{Prompt, Secret, from_file};
    use pvecm::host::services::{FILE_SYSTEM, MESSAGING, Verb, control, control_uninterrupted,
        has_ended, of_its_own, put_back, reload_api, scope_prefix, ssh_server, tell};
    use pvecm::host::ssh::{carry_over, command_line, leftovers, local_files, merge,
        permit_root_login, pin, prepare, purge, unmerge};
    use pvecm::host::state::{Form, Info, Member, NoState, Peer, State, Votes, blocks, complaints,
        date, display_name, flag_names, header, interface_mtu, membership, query, query_peers,
        set_expected};
    use pvecm::host::state::expected::{Change, preview};
    use pvecm::host::state::flags::{ALLOW_DOWNSCALE, AUTO_TIE_BREAKER, DEVICE_ALIVE,
        DEVICE_CAST_VOTE, DEVICE_MASTER_WINS, DEVICE_REGISTERED, LAST_MAN_STANDING, QUORATE,
        TWO_NODE, WAIT_FOR_ALL};
    use pvecm::host::state::summary::{DOWNS_MANY, LATENCY_BAD_MS, LATENCY_WARN_MS, Summary,
        fragile_pair, is_removed, quorum, silent_device, summarize};
    use pvecm::host::stop::{Signals, interrupted};
    use pvecm::host::task::{NotAUpid, Upid, Work, log, start, status};
    use pvecm::host::task::log::{Page, last_line};
    use pvecm::host::token::{Claim, JoinToken, Listed, NotAToken, SCHEME, TokenId, TokenRefused,
        TokenSecret, Tokens};
    use pvecm::host::transaction::Transaction;
    use pvecm::host::updatecerts::{LOCK_USE, Stop, TIMEOUT, UpdateOptions, Updated, cluster_files,
        directories_of, merge_keys, node_lock, own_files, prepare_local, update_node};
    use pvecm::host::vmid::{is_reserved, lowest_free, reservation, without_guest};
    use pvecm::host::wait::{now, until, with_timeout, within};
    use pvecm::info::{Admitted, ConfView, JoinInfo, NotJoinInfo, join_info, line};
    use pvecm::join::{Plan, check_working_directory, is_member, join, refuse_self};
    use pvecm::join::api::{Ask, Credentials, Session, authenticate};
    use pvecm::join::checks::{Fault, Faults, UNCHANGED, cluster, leaving, local};
    use pvecm::join::client::{Call, CallError, Client, Header, PORT, Reply, Target, Trust, escape,
        form};
    use pvecm::join::database::{BackupError, FILES, copy_name, dump, make_directory, prune};
    use pvecm::join::guests::{Guest, elsewhere, gather};
    use pvecm::join::leftover::{applies, forget, remember};
    use pvecm::join::machine::{Machine, ThisMachine};
    use pvecm::join::member::{await_others, confirm, counted, is_on_probation, on_probation};
    use pvecm::join::over_ssh::SshPeer;
    use pvecm::join::peer::{Facts, Holder, Known, NotAdmitted, Peer, Request, Taken};
    use pvecm::join::quorum::{diagnosis, port};
    use pvecm::join::reach::{Reach, all};
    use pvecm::join::secret::{Prompt, Secret, from_file};
    use pvecm::join::steps::{finish, run};
    use pvecm::join::version::{OWN, PROGRAM, Version};
    use pvecm::serve::{Actions, Limits, NodeUsers, Passwords, Server, serve};
    use pvecm::serve::answer::{Answer, ApiError, data, json, page};
    use pvecm::serve::pam::{Refused, authenticate};
    use pvecm::serve::pieces::{Pieces, Source};
    use pvecm::serve::task::{NotAUpid, Upid, Work, log, start, status};
    use pvecm::serve::ticket::{Keys, LIFETIME, PublicKey, Ticket};
    use pvecm::serve::tls::Tls;
    use pvecm::serve::token::{Claim, JoinToken, Listed, NotAToken, SCHEME, TokenId, TokenRefused,
        TokenSecret, Tokens};
    use pvecm::ssh::{Remains, carry_over, command_line, local_files, merge, permit_root_login, pin,
        prepare, purge, remains, unmerge};
    use pvecm::state::{IdForm, Info, Member, NameForm, NoState, Peer, State, Votes, ask, ask_peers,
        blocks, complaints, date, flag_names, header, membership, set_expected};
    use pvecm::state::expected::{Change, judge};
    use pvecm::state::flags::{ALLOW_DOWNSCALE, AUTO_TIE_BREAKER, DEVICE_ALIVE, DEVICE_CAST_VOTE,
        DEVICE_MASTER_WINS, DEVICE_REGISTERED, LAST_MAN_STANDING, QUORATE, TWO_NODE, WAIT_FOR_ALL};
    use pvecm::state::words::{DOWNS_MANY, LATENCY_BAD_MS, LATENCY_WARN_MS, Words, called, quorum,
        words};
    use pvecm::tell::{announce, ask, copy_to, tell};
    use pvecm::transaction::{BrokenOff, Control, Recovered, Transaction, broken_off, directory,
        forget, recover, recover_with};
    use pvecm::value::{ClusterName, Fingerprint, LINK_MAX, Link, NodeName, ValueError, is_address};
    use pvecm::verb::{API_VERSION, apiver, show};
    use pvecm::verb::add::{after_leaving, again, run};
    use pvecm::verb::addnode::{admit, run, settle, verified};
    use pvecm::verb::certs::run;
    use pvecm::verb::change::{Undone, begin, begin_unless, foresee, need_root, show_plan, tell};
    use pvecm::verb::create::run;
    use pvecm::verb::delnode::{Removed, remove, run};
    use pvecm::verb::doctor::run;
    use pvecm::verb::expected::run;
    use pvecm::verb::join_info::run;
    use pvecm::verb::keygen::{KEY_SIZE, run, write};
    use pvecm::verb::leave::run;
    use pvecm::verb::leftovers::{Leftovers, mentions};
    use pvecm::verb::link::run;
    use pvecm::verb::machine::{Machine, ThisMachine, await_version, look_for, present,
        wait_for_writable};
    use pvecm::verb::mtunnel::run;
    use pvecm::verb::nextid::{find, run, taken};
    use pvecm::verb::node::run;
    use pvecm::verb::nodes::run;
    use pvecm::verb::prepare::{cluster, local, merge_keys, run_on};
    use pvecm::verb::quorum::run;
    use pvecm::verb::readd::run;
    use pvecm::verb::serve::run;
    use pvecm::verb::status::run;
    use pvecm::verb::task::logged;
    use pvecm::verb::token::run;
    use pvecm::verb::two_node::{hint, leave_out};
    use pvecm::verb::undo::run;
    use pvecm::verb::updatecerts::{LOCK, PATIENCE, UpdateOptions, Updated, cluster_files,
        directories_of, own_files, prepare_local, run};
    use pvecm::verb::wait_quorum::run;
}

#[test]
fn implementation_of_former_machine_is_used() {
    use pvecm::host::machine::{Machine, ThisMachine};

    struct Own;
    impl Machine for Own {
        fn interrupted(&self) -> bool {
            true
        }

        fn own_id(&self) -> pvecm::error::CommandResult<u32> {
            Ok(7)
        }

        fn lower_expected(&self, _: u64, _: u64) -> pvecm::error::CommandResult {
            Err(pvecm::error::CommandError::failed("own"))
        }
    }
    let machines: [&dyn Machine; 2] = [&Own, &ThisMachine::unwatched()];
    assert_eq!(machines.map(|it| it.interrupted()), [true, false]);
    let host = &pvecm::host::Host {
        paths: pvecm::host::Paths::default(),
        name: "n1".parse().unwrap(),
    };
    let machine = machines[0];
    let node = pvecm::change::step::Node { host, machine };
    assert_eq!(node.machine.own_id(), Ok(7));
    assert!(node.machine.check_interrupt().is_err());
    assert!(node.machine.ring().lower_expected(2, 1).is_err());
}
