use clap::CommandFactory as _;

use super::*;
use crate::change::add::Add;
use crate::cluster::value::Link;
use crate::test_support::{AssertText as _, command};

fn parsed(line: &str) -> Result<Parsed, Stop> {
    let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
    parse(&words)
}

/// What the program would run.
fn asked(line: &str) -> String {
    format!("{:?}", command(line))
}

fn refused(line: &str) -> String {
    let stop = parsed(line).unwrap_err();
    assert_eq!(stop.code, code::USAGE, "{}", stop.text);
    stop.text
}

fn added(line: &str) -> Add {
    match command(line) {
        Command::Add(add) => add,
        other => panic!("{other:?}"),
    }
}

#[test]
fn command_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn empty_argument_is_usage_error() {
    let parsed = |line: &str| parse(&Vec::from_iter(line.split(' ').map(str::to_owned)));
    for line in ["delnode n2 --dry-run ", "add ", "add h --fingerprint="] {
        let stop = parsed(line).unwrap_err();
        assert_eq!(stop.code, code::USAGE);
        assert!(stop.text.contains("is empty"), "{}", stop.text);
    }
    assert!(parsed("watch -- echo ").is_ok());
}

#[test]
fn options_have_many_spellings() {
    let link: Link = "10.0.0.1".parse().unwrap();
    for line in [
        "add h --link0 10.0.0.1 --votes 2",
        "add h -link0 10.0.0.1 -votes=2",
        "add --link0=10.0.0.1 --vo 2 h",
        "add h --votes 3 -v 2 --link0 address=10.0.0.1",
        "add h --ring0_addr 10.0.0.1 --votes 2",
        "add h -ring0_addr=10.0.0.1 --votes 2",
    ] {
        let add = added(line);
        assert_eq!(add.links.given(), [(0, link.clone())].into(), "{line}");
        assert_eq!(add.votes, Some(2), "{line}");
        assert_eq!(add.hostname.as_deref(), Some("h"), "{line}");
    }
    let prioritized = added("add h -link3 10.0.0.1,priority=20");
    assert_eq!(prioritized.links.given()[&3].priority, Some(20));
}

#[test]
fn booleans_can_have_value() {
    for (words, on) in [
        ("", false),
        ("--force", true),
        ("--force 1", true),
        ("--force=on", true),
        ("-force YES", true),
        ("--forc true", true),
        ("--force 0", false),
        ("--force=Off", false),
        ("--force no", false),
        ("--force --force false", false),
        ("--force 0 --force 1", true),
        ("--force --use_ssh", true),
    ] {
        assert_eq!(added(&format!("add {words} h")).force, on, "{words}");
    }
    refused("add h --force=perhaps").assert_contains("400 unable to parse option");
}

#[test]
fn invalid_numbers_are_explained() {
    let reason = |line| {
        let text = refused(line);
        let (_, reason) = text
            .split_once("400 Parameter verification failed.\n")
            .unwrap();
        reason.to_owned()
    };
    reason("expected x").assert_starts_with("expected: 'x' is not a valid integer");
    reason("expected 0").assert_starts_with("expected: '0' is not a number from 1 to ");
    reason("nextid --vmid 1e3").assert_starts_with("vmid: '1e3' is not a valid integer");
    reason("create c --nodeid 70000")
        .assert_starts_with("nodeid: '70000' is not a number from 1 to 65535");
    reason("link remove 8").assert_starts_with("number: '8' is not a number from 0 to 7");
    reason("wait-quorum --timeout soon")
        .assert_starts_with("timeout: 'soon' is not a valid integer");
}

#[test]
fn old_options_work_with_warning() {
    let line = "create c --bindnet0_addr 10.0.0.0 --ring0_addr 10.0.0.1 -rrp_mode passive \
                --bindnet1_addr=10.1.0.0 --ring1_addr 10.1.0.1";
    let parsed = parsed(line).unwrap();
    assert_eq!(parsed.warnings.len(), 5, "{:?}", parsed.warnings);
    let Command::Create(create) = parsed.command else {
        panic!("another command");
    };
    assert_eq!(create.links.given().len(), 2);
    // Only accepted by the commands that once had these options.
    let text = refused("delnode n --ring0_addr 10.0.0.1");
    assert!(text.starts_with("Unknown option: ring0_addr\n400 unable to parse option\n"));
}

#[test]
fn commands_may_be_shortened() {
    for (short, long) in [
        ("stat", "Status"),
        ("s", "Status"),
        ("del n2", "Delnode"),
        ("n", "Nodes"),
        ("ap", "Apiver"),
        ("cr c", "Create"),
        ("add h", "Add("),
        ("addn h", "Addnode"),
        ("lea", "Leave"),
        ("next", "Nextid"),
        ("node rename n1 m1", "Node(Node { action: Change(Rename"),
        ("node set-address n1 10.0.0.9 --dry-run", "Node("),
        ("readd h --yes --import-guests", "Readd("),
        ("certs", "Certs(Certs { action: None"),
        ("certs rollover switch --dry-run 1", "Certs("),
        ("quorum --force-local", "Quorum("),
        ("status --watch --output-format json", "Status("),
    ] {
        let shown = format!("{:?}", command(short));
        assert!(shown.starts_with(long), "{short}: {shown}");
    }
    for unknown in ["foo", "a", "x"] {
        let text = refused(unknown);
        let first = format!("ERROR: unknown command 'pvecm {unknown}'\nUSAGE: pvecm <COMMAND>");
        assert!(text.starts_with(&first), "{text}");
    }
}

#[test]
fn each_program_can_name_the_commands_of_the_other() {
    use pmxcfs_client::commands::{OF_PMXCFS, ONLY_OF_PVECM};
    let ours = Cli::command();
    // 'pvecm cat' has always been short for 'pvecm catch-up'.
    let is_ours = |name: &str| name == "cat" || ours.find_subcommand(name).is_some();
    for name in OF_PMXCFS.into_iter().filter(|name| !is_ours(name)) {
        refused(name).assert_contains(&format!("'pmxcfs {name}'"));
    }
    let names = ours.get_subcommands().map(clap::Command::get_name);
    let mut only_ours = Vec::from_iter(names.filter(|name| !OF_PMXCFS.contains(name)));
    only_ours.sort_unstable();
    assert_eq!(only_ours, ONLY_OF_PVECM);
}

#[test]
fn usage_errors_look_as_in_proxmox() {
    let all = "400 Parameter verification failed.\n";
    let text = refused("addnode n_1");
    text.assert_starts_with(&format!("{all}node: "));
    text.assert_ends_with("\npvecm addnode <node> [OPTIONS]\n");
    let text = refused("create c --votes 0 --nodeid x --link0 10.0.0.1,priority=300");
    text.assert_contains_all(&[all, "\nvotes: ", "\nnodeid: ", "\nlink0: priority '300'"]);
    assert_eq!(text.lines().count(), 5, "{text}");
    refused("addnode").assert_is("400 not enough arguments\npvecm addnode <node> [OPTIONS]\n");
    assert!(refused("addnode a b").starts_with("400 too many arguments\n"));
    assert!(refused("apiver x").starts_with("400 too many arguments\npvecm apiver  [OPTIONS]\n"));
    let unknown = refused("addnode a --colour red");
    assert!(unknown.starts_with("Unknown option: colour\n400 unable to parse option\n"));
    let ambiguous = refused("addnode a --link 10.0.0.1");
    assert!(ambiguous.starts_with("Option link is ambiguous (link0, link1"));
    let missing = refused("addnode a --votes");
    assert!(missing.starts_with("Option votes requires an argument\n400 unable"));
    assert!(refused("").starts_with("ERROR: no command specified\nUSAGE: "));
    assert!(refused("link").starts_with("ERROR: incomplete command 'pvecm link'\n"));
    let needed = refused("quorum");
    needed.assert_starts_with("Option force-local is needed\n400 not enough arguments\n");
    refused("certs rollover now").assert_contains("use one of announce, switch, finish");
    let large = refused("create c --nodeid 65536");
    large.assert_contains("nodeid: '65536' is not a number from 1 to 65535");
    assert!(refused("add h --import-guests keep").starts_with("400 too many arguments\n"));
}

#[test]
fn help_needs_no_cluster() {
    for line in [
        "help",
        "--help",
        "-h",
        "help --verbose",
        "help create",
        "help cre -v",
    ] {
        let stop = parsed(line).unwrap_err();
        assert_eq!(stop.code, code::OK, "{line}");
        assert!(stop.text.contains("create"), "{line}: {}", stop.text);
    }
    let list = parsed("help").unwrap_err().text;
    list.assert_starts_with(
        "USAGE: pvecm <COMMAND> [ARGS] [OPTIONS]\n\nCheck the cluster:\n  status       Show the \
         cluster",
    );
    assert!(list.lines().all(|line| line.len() <= 100), "{list}");
    for command in Cli::command().get_subcommands() {
        let line = format!(
            "\n  {:<13}{}\n",
            command.get_name(),
            command.get_about().unwrap()
        );
        assert!(list.contains(&line) || command.is_hide_set(), "{line}");
    }
    assert!(refused("help foo").starts_with("ERROR: unknown command 'pvecm foo'\n"));
}

#[test]
fn words_after_two_dashes_are_kept() {
    let Command::Mtunnel(tunnel) = command("mtunnel --run-command 1 -- cat --force -x") else {
        panic!("another command");
    };
    assert!(tunnel.run_command);
    assert_eq!(tunnel.extra_args, ["cat", "--force", "-x"]);
}

#[test]
fn released_command_lines_are_still_accepted() {
    let lines = include_str!("../../../tests/vectors/released/commands.txt");
    let own = lines.lines().filter_map(|line| line.strip_prefix("pvecm "));
    let refused = own.filter_map(|line| {
        let stop = parsed(line).err().filter(|stop| stop.code != code::OK)?;
        Some(format!("pvecm {line}: {}", stop.text))
    });
    assert_eq!(refused.collect::<Vec<_>>(), [""; 0]);
}

/// Commands without a result, or with a protocol of their own.
const SILENT: [&str; 4] = ["mtunnel", "on", "serve", "wait-quorum"];

#[test]
fn read_commands_support_json() {
    fn look(command: &clap::Command, is_above: bool, missing: &mut Vec<String>) {
        let name = command.get_name();
        let takes = |id: &str| command.get_arguments().any(|arg| arg.get_id() == id);
        let changes = takes("dry_run") && !["nextid", "token"].contains(&name);
        let speaks = is_above || takes("output_format") && takes("json");
        let is_group = command.is_subcommand_required_set();
        if !(speaks || changes || is_group || SILENT.contains(&name)) {
            missing.push(name.to_owned());
        }
        let is_global = |arg: &clap::Arg| arg.is_global_set() && arg.get_id() == "output_format";
        let is_above = is_above || command.get_arguments().any(is_global);
        // The help of a group applies to all its commands: they change something.
        let actions = command.get_subcommands().filter(|_| !(is_group && changes));
        for action in actions {
            look(action, is_above, missing);
        }
    }
    let mut missing = Vec::new();
    for command in Cli::command().get_subcommands() {
        look(command, false, &mut missing);
    }
    assert_eq!(missing, [""; 0]);
    command("join-info --output-format json --base64");
    command("token list --output-format json");
}

/// Commands that are read-only, or that start separate commands for changes.
const READ_ONLY: [&str; 14] = [
    "metrics",
    "watch",
    "apiver",
    "nodes",
    "status",
    "doctor",
    "join-info",
    "list",
    "mtunnel",
    "serve",
    "help",
    "certs",
    "wait-quorum",
    "leftovers",
];

#[test]
fn change_commands_support_dry_run() {
    fn look(command: &clap::Command, is_above: bool, missing: &mut Vec<String>) {
        let name = command.get_name();
        let has = command.get_arguments().any(|arg| arg.get_id() == "dry_run");
        let is_group = command.is_subcommand_required_set();
        let only_looks = READ_ONLY.contains(&name) || is_group || command.is_hide_set();
        if !only_looks && !has && !is_above {
            missing.push(name.to_owned());
        }
        for verb in command.get_subcommands() {
            look(verb, is_group && (has || is_above), missing);
        }
    }
    let mut missing = Vec::new();
    for verb in Cli::command().get_subcommands() {
        look(verb, false, &mut missing);
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn join_with_address_leads_to_add() {
    let stop = parsed("join 10.0.0.1").unwrap_err();
    stop.text
        .assert_contains("'pvecm add ADDRESS' on the new node");
    assert!(matches!(command("join"), Command::JoinInfo(_)));
}

#[test]
fn abbreviation_is_one_of_proxmox_ve_or_unambiguous() {
    assert!(matches!(command("n"), Command::Nodes(_)));
    assert!(matches!(command("q status"), Command::Qdevice(_)));
    assert!(matches!(command("wai"), Command::WaitQuorum(_)));
    let ambiguous = parsed("wa").unwrap_err();
    ambiguous.text.assert_contains("unknown command 'pvecm wa'");
    let Command::Watch(watch) = command("wat -- mail -s alert") else {
        panic!("not watch");
    };
    assert_eq!(watch.command, ["mail", "-s", "alert"]);
}

#[test]
fn json_has_two_spellings() {
    for line in [
        "status",
        "nodes",
        "doctor",
        "watch",
        "metrics",
        "nextid",
        "join-info",
        "certs",
        "token",
        "token list",
        "link list",
        "qdevice status",
    ] {
        let wanted = asked(&format!("{line} --output-format json"));
        assert_ne!(asked(line), wanted, "{line}");
        assert_eq!(asked(&format!("{line} --json")), wanted, "{line}");
    }
    assert_eq!(asked("token --json list"), asked("token list --json"));
    refused("metrics --json --listen 127.0.0.1:9106");
}

#[test]
fn help_of_action_shows_its_arguments() {
    let help = parsed("help link add").unwrap_err().text;
    help.assert_starts_with("USAGE: pvecm link add <number> NODE=ADDRESS... [OPTIONS]\n");
    help.assert_contains("--priority");
}

#[test]
fn typo_leads_to_nearest_command() {
    refused("stauts").assert_contains("Did you mean 'pvecm status'?");
    refused("help docter").assert_contains("Did you mean 'pvecm doctor'?");
    refused("link lsit").assert_contains("Did you mean 'pvecm link list'?");
}
