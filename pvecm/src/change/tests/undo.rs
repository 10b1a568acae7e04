//! Tests of interrupted changes that are not rolled back immediately.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use super::Fake;
use crate::change::undo::{Undo, plan, undo};
use crate::change::{begin, begin_unless};
use crate::error::{CommandError, CommandResult, code};
use crate::host::services::Verb;
use crate::host::undo::journal;
use crate::host::undo::rollback::{Control, recover};
use crate::host::undo::transaction::Transaction;
use crate::host::unix_time;
use crate::test_support::AssertText as _;

const DATABASE: &str = "var/lib/pve-cluster/config.db";

/// A node on which a command was killed after it had replaced the database.
fn broken() -> Fake {
    let node = Fake::new();
    node.host.write(DATABASE, "old");
    let mut transaction = transaction(&node);
    let path = node.host.paths.at(DATABASE);
    transaction.replace(&path, b"new", 0o600).unwrap();
    // Neither committed nor rolled back.
    drop(transaction);
    node
}

/// Starts a change that is going to be interrupted.
fn transaction(node: &Fake) -> Transaction {
    Transaction::begin(&journal::directory(&node.host.paths), "pvecm create lab").unwrap()
}

fn journal(node: &Fake) -> PathBuf {
    journal::directory(&node.host.paths).join("journal.json")
}

/// What cannot be rolled back with this service manager.
fn retry(node: &Fake, control: Control<'_>) -> Vec<String> {
    let directory = journal::directory(&node.host.paths);
    recover(&directory, control).unwrap().unwrap().failures
}

fn change_journal(node: &Fake, key: &str, value: Value) {
    let path = journal(node);
    let mut text: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    match value {
        Value::Null => drop(text.as_object_mut().unwrap().remove(key)),
        value => text[key] = value,
    }
    fs::write(path, text.to_string()).unwrap();
}

fn database(node: &Fake) -> String {
    node.host.read(DATABASE)
}

/// Stops or starts the file system as a part of a change.
fn service(transaction: &mut Transaction, control: Control<'_>, verb: Verb, undo: Verb) {
    let done = transaction.services(control, verb, &["pve-cluster.service"], undo);
    done.unwrap();
}

fn said(node: &Fake, forget: bool) -> CommandResult {
    let args = Undo {
        forget,
        yes: true,
        dry_run: false,
    };
    undo(&node.host, args, || Ok(()), &|_, _| Ok(()))
}

#[test]
fn undo_prompt_can_be_interrupted() {
    let node = broken();
    let args = Undo {
        forget: true,
        yes: false,
        dry_run: false,
    };
    let catch_signals =
        || -> CommandResult { panic!("signals are held back before there is an answer") };
    // Tests have no terminal for the question.
    let failure = undo(&node.host, args, catch_signals, &|_, _| Ok(())).unwrap_err();
    assert_eq!(failure.code(), code::REFUSED);
    assert!(journal(&node).exists());
}

#[test]
fn next_command_rolls_back_recent_change() {
    let node = broken();
    drop(begin(&node.host).unwrap());
    assert_eq!(database(&node), "old");
    assert!(!journal(&node).exists());
}

#[test]
fn old_interrupted_change_waits_for_user() {
    let hour_ago = unix_time().as_secs() - 3600;
    let cases = [
        ("boot", json!("another"), "before this system started"),
        ("at", json!(hour_ago), "was interrupted on "),
        ("at", json!(hour_ago + 7200), "was interrupted on "),
        // Written by an older version.
        ("boot", Value::Null, "before this system started"),
    ];
    for (key, value, words) in cases {
        let node = broken();
        change_journal(&node, key, value);
        let failure = begin(&node.host).unwrap_err();
        assert_eq!(failure.code(), code::REFUSED);
        failure.assert_contains_all(&[words, "'pvecm create lab'"]);
        failure.assert_contains_all(&["'pvecm undo'", "'pvecm undo --forget'"]);
        assert_eq!(database(&node), "new");
        assert!(journal(&node).exists());

        said(&node, false).unwrap();
        assert_eq!(database(&node), "old");
        assert!(!journal(&node).exists());
        said(&node, false).unwrap();
    }
}

#[test]
fn harmless_rollback_has_no_time_limit() {
    let node = broken();
    change_journal(&node, "boot", json!("another"));
    let services = json!({"Services": {"verb": "start", "units": []}});
    change_journal(&node, "undo", json!([services]));
    let found = journal::interrupted(&journal::directory(&node.host.paths));
    assert!(!found.unwrap().unwrap().is_stale);
}

#[test]
fn undo_forget_keeps_changes() {
    let node = broken();
    change_journal(&node, "boot", json!("another"));
    said(&node, true).unwrap();
    assert_eq!(database(&node), "new");
    assert!(!journal::directory(&node.host.paths).exists());
    drop(begin(&node.host).unwrap());
    assert_eq!(database(&node), "new");

    // Also if the journal is unreadable.
    let node = broken();
    fs::write(journal(&node), "{").unwrap();
    assert!(said(&node, false).is_err());
    said(&node, true).unwrap();
    assert!(!journal::directory(&node.host.paths).exists());
}

#[test]
fn dry_run_keeps_interrupted_state() {
    let node = broken();
    assert!(begin_unless(true, &node.host).unwrap().is_none());
    assert_eq!(database(&node), "new");
    assert!(journal(&node).exists());
    assert!(!node.host.paths.at("var/lock/pvecm.lock").exists());
    assert!(begin_unless(false, &node.host).unwrap().is_some());
    assert_eq!(database(&node), "old");
}

#[test]
fn undo_dry_run_lists_steps() {
    let node = broken();
    let database_at = node.host.paths.at(DATABASE);
    let control_uninterrupted = format!("restore '{}'", database_at.display());
    assert_eq!(plan(&node.host, false).unwrap(), [control_uninterrupted]);
    let directory = journal::directory(&node.host.paths);
    let remove = format!("remove '{}'", directory.display());
    assert_eq!(plan(&node.host, true).unwrap(), [remove.as_str()]);
    assert_eq!(database(&node), "new");
    // If the journal is unreadable, there is only one way out.
    fs::write(journal(&node), "{").unwrap();
    assert!(plan(&node.host, false).is_err());
    assert_eq!(plan(&node.host, true).unwrap(), [remove]);
    assert!(journal(&node).exists());
    said(&node, true).unwrap();
    for forget in [false, true] {
        assert_eq!(plan(&node.host, forget).unwrap(), [""; 0]);
    }
}

#[test]
fn rollback_retries_only_failed_changes() {
    let node = Fake::new();
    let paths = &node.host.paths;
    let calls = RefCell::new(Vec::new());
    let control = |verb: &str, _: &[&str]| -> CommandResult {
        calls.borrow_mut().push(verb.to_owned());
        Ok(())
    };
    let directory = journal::directory(paths);
    node.host.write(DATABASE, "old");
    let mut transaction = transaction(&node);
    service(&mut transaction, &control, Verb::Stop, Verb::Start);
    let key = paths.corosync("authkey");
    transaction.make_directory(&paths.corosync("")).unwrap();
    transaction.replace(&key, b"new", 0o400).unwrap();
    let path = paths.at(DATABASE);
    transaction.replace(&path, b"new", 0o600).unwrap();
    service(&mut transaction, &control, Verb::Start, Verb::Stop);
    // A directory at the path of the file prevents its restoration.
    fs::remove_file(&key).unwrap();
    fs::create_dir_all(key.join("x")).unwrap();
    calls.borrow_mut().clear();
    let left = transaction.rollback(&control, &mut |_| {});
    assert_eq!(left.len(), 1, "{left:?}");
    assert_eq!(database(&node), "old");
    assert_eq!(calls.take(), ["stop", "start"]);

    // The rest continues; later, the failed part is retried with the services that it needs.
    node.host.write(DATABASE, "of a week later");
    fs::remove_dir_all(&key).unwrap();
    assert_eq!(retry(&node, &control), [""; 0]);
    assert_eq!(database(&node), "of a week later");
    assert_eq!(calls.take(), ["stop", "start"]);
    assert!(!directory.exists() && !paths.corosync("").exists());
}

#[test]
fn rollback_repeats_only_failed_service_commands() {
    let node = Fake::new();
    let directory = journal::directory(&node.host.paths);
    let calls = RefCell::new(Vec::new());
    let done = |_: &str, _: &[&str]| Ok(());
    let mut transaction = transaction(&node);
    service(&mut transaction, &done, Verb::Stop, Verb::Start);
    service(&mut transaction, &done, Verb::Start, Verb::Stop);
    let no_start = |verb: &str, _: &[&str]| {
        calls.borrow_mut().push(verb.to_owned());
        match verb {
            "start" => Err(CommandError::failed("no")),
            _ => Ok(()),
        }
    };
    assert_eq!(transaction.rollback(&no_start, &mut |_| {}), ["no"]);
    assert_eq!(retry(&node, &no_start), ["no"]);
    assert_eq!(calls.take(), ["stop", "start", "start"]);
    assert_eq!(retry(&node, &done), [""; 0]);
    assert!(!directory.exists());
}

#[test]
fn retried_rollback_stops_services_before_it_restores_files() {
    let node = Fake::new();
    let directory = journal::directory(&node.host.paths);
    let path = node.host.paths.at(DATABASE);
    node.host.write(DATABASE, "old");
    let runs = Cell::new(true);
    let control = |verb: &str, _: &[&str]| -> CommandResult {
        runs.set(verb == "start");
        Ok(())
    };
    let mut transaction = transaction(&node);
    service(&mut transaction, &control, Verb::Stop, Verb::Start);
    transaction.replace(&path, b"new", 0o600).unwrap();
    // A directory at the path of the file prevents its restoration.
    fs::remove_file(&path).unwrap();
    fs::create_dir_all(path.join("x")).unwrap();
    assert_eq!(transaction.rollback(&control, &mut |_| {}).len(), 1);
    assert!(runs.get());

    fs::remove_dir_all(&path).unwrap();
    node.host.write(DATABASE, "new");
    let no_stop = |_: &str, _: &[&str]| Err(CommandError::failed("no"));
    assert_eq!(retry(&node, &no_stop), ["no"]);
    assert_eq!(database(&node), "new");

    let control = |verb: &str, _: &[&str]| -> CommandResult {
        let is_restored = database(&node) == "old";
        assert_eq!(is_restored, verb == "start");
        runs.set(verb == "start");
        Ok(())
    };
    assert_eq!(retry(&node, &control), [""; 0]);
    assert!(runs.get() && !directory.exists());
}
