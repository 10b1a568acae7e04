use std::path::PathBuf;

use corosync_client::testing::keys;

use super::settings::{Rules, Timestamp};
use super::*;

fn settings(text: &str) -> Settings {
    Settings::read(&keys(&format!("logging {{\n{text}\n}}\n")))
}

#[test]
fn defaults_match_corosync() {
    let settings = Settings::default();
    assert_eq!(settings.rules, Rules::default());
    assert!(settings.rules.to_stderr && settings.rules.to_syslog);
    assert_eq!(settings.timestamp, Timestamp::Milliseconds);
    assert_eq!(settings.most(), 6);
}

#[test]
fn log_file_needs_path_and_switch() {
    assert_eq!(settings("  to_logfile: yes").rules.file, None);
    assert_eq!(settings("  logfile: /x").rules.file, None);
    let both = settings("  to_logfile: yes\n  logfile: /x\n  logfile_priority: err");
    assert_eq!(both.rules.file, Some(PathBuf::from("/x")));
    assert_eq!(
        (both.rules.file_priority, both.rules.syslog_priority),
        (3, 6)
    );
}

#[test]
fn debug_applies_to_single_subsystem() {
    let settings = settings(
        "  to_stderr: no\n  syslog_facility: local3\n  syslog_priority: warning\n  \
         logger_subsys {\n    subsys: QUORUM\n    debug: on\n  }\n  \
         logger_subsys {\n    subsys: KNET\n    debug: trace\n    to_syslog: no\n  }",
    );
    assert_eq!((settings.rules.facility, settings.rules.most()), (19, 4));
    assert!(settings.rules("QUORUM").reaches_syslog(DEBUG));
    assert!(!settings.rules("TOTEM").reaches_syslog(DEBUG));
    assert_eq!(settings.rules("QUORUM").facility, 19);
    assert_eq!(settings.rules("KNET").most(), 0);
    assert_eq!(settings.rules("TOTEM"), &settings.rules);
    assert_eq!(settings.most(), DEBUG);
}

#[test]
fn subsystem_can_be_excluded_from_debug() {
    let settings = settings("  debug: on\n  logger_subsys {\n    subsys: CPG\n    debug: off\n  }");
    assert_eq!(
        (settings.rules.most(), settings.rules("CPG").most()),
        (DEBUG, 6)
    );
}

#[test]
fn lines_are_written_in_order() {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("log");
    let settings = Arc::new(settings(&format!(
        "  to_stderr: no\n  to_syslog: no\n  to_logfile: yes\n  logfile: {}\n  timestamp: off",
        path.display()
    )));
    let sinks = Sinks::open(Arc::clone(&settings), false);
    let log = Log(Arc::new(Shared {
        settings: RwLock::new(settings),
        way: Mutex::new(Way::Direct(Box::new(sinks))),
    }));
    let subscriber = Registry::default().with(ToLog(log.clone()));
    // With a single subscriber, other tests that change settings would turn off the lines of this one.
    let _second = tracing::Dispatch::new(Registry::default());
    tracing::subscriber::with_default(subscriber, || {
        tracing::info!(target: "TOTEM", "before");
        log.start_thread().unwrap();
        for number in 0..100 {
            tracing::warn!(target: "KNET", link = number, "word {number}");
        }
        tracing::debug!(target: "KNET", "not seen");
    });
    // Unlike `finish`, this waits however slow the disk is.
    let (done, wait) = sync_channel(1);
    log.send(Job::End(done));
    wait.recv().unwrap();
    let text = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<_> = text.lines().collect();
    assert_eq!(lines.len(), 101, "{text}");
    assert_eq!(lines[0], "notice  [TOTEM ] before");
    assert_eq!(lines[100], "warning [KNET  ] word 99 link=99");
}

#[test]
fn slow_log_counts_dropped_lines() {
    let (queue, jobs) = sync_channel(4);
    let log = Log(Arc::new(Shared {
        settings: RwLock::default(),
        way: Mutex::new(Way::Thread {
            queue,
            owed: Owed::default(),
            thread: std::thread::spawn(|| ()),
        }),
    }));
    for count in 0..6 {
        log.send(Job::Line(dropped_line(count)));
    }
    let changed = settings("  timestamp: off");
    log.set(changed.clone());
    log.reopen();
    assert_eq!(jobs.try_iter().count(), 4);
    log.send(Job::Line(dropped_line(7)));
    let got: Vec<_> = jobs.try_iter().collect();
    let [
        Job::Settings(settings),
        Job::Reopen,
        Job::Line(counted),
        Job::Line(_),
    ] = &got[..]
    else {
        panic!("{got:?}");
    };
    assert_eq!(**settings, changed);
    assert!(counted.text.starts_with("2 messages"), "{}", counted.text);
}
