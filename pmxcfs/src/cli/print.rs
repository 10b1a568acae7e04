//! Prints results as text or JSON.

use std::io::Write;

use anyhow::{Context as _, Result};
use corosync_os::{cli::colour, text::table};
use pmxcfs_admin::{inspect::Verdict, jobs::ListedLock, utc};
use pmxcfs_client::access::Rules;
use serde_json::{Value, json};

pub(super) fn document(document: &Value, out: &mut dyn Write) -> Result<()> {
    Ok(writeln!(out, "{document:#}")?)
}

/// Prints the content of a file.
pub(super) fn content(data: &[u8], is_json: bool, out: &mut dyn Write) -> Result<()> {
    if !is_json {
        return Ok(out.write_all(data)?);
    }
    let text = str::from_utf8(data).ok();
    let text = text.context("the file is not UTF-8 text: print it without --json")?;
    document(&json!({"content": text}), out)
}

/// Prints a unified diff, in colour on a terminal.
pub(super) fn diff(diff: &[u8], is_json: bool, out: &mut dyn Write) -> Result<()> {
    let text = String::from_utf8_lossy(diff);
    if is_json {
        return document(&json!({"diff": text}), out);
    }
    match colour::is_wanted() {
        true => out.write_all(colour::painted(&text, colour::of_diff).as_bytes())?,
        false => out.write_all(diff)?,
    }
    Ok(())
}

pub(super) fn verdict(verdict: &Verdict, is_json: bool, out: &mut dyn Write) -> Result<()> {
    if is_json {
        let object = json!({
            "usable": verdict.is_usable(),
            "part": verdict.part,
            "findings": verdict.findings,
            "errors": verdict.errors,
            "warnings": verdict.warnings,
            "summary": verdict.summary,
            "version": verdict.counts.map(|it| it.0),
            "entries": verdict.counts.map(|it| it.1),
            "guests": verdict.counts.map(|it| it.2),
        });
        return document(&object, out);
    }
    for finding in &verdict.findings {
        writeln!(out, "{finding}")?;
    }
    for error in &verdict.errors {
        writeln!(out, "error: {error}")?;
    }
    for warning in &verdict.warnings {
        writeln!(out, "warning: {warning}")?;
    }
    Ok(writeln!(out, "{}", verdict.summary)?)
}

pub(super) fn rules(rules: &Rules, is_json: bool, out: &mut dyn Write) -> Result<()> {
    let rows = rules.0.iter();
    let rows = rows.map(|(dir, rule)| (dir, &*rule.group, format!("{:04o}", rule.mode)));
    let rows = Vec::from_iter(rows);
    if is_json {
        let row = |(dir, group, mode)| json!({"directory": dir, "group": group, "mode": mode});
        writeln!(out, "{}", Value::from_iter(rows.into_iter().map(row)))?;
    } else if rows.is_empty() {
        writeln!(out, "no rules; 'pmxcfs access set' adds one")?;
    } else {
        let rows = rows.iter().map(|(dir, group, mode)| [*dir, group, mode]);
        let rows = std::iter::once(["directory", "group", "mode"]).chain(rows);
        write!(out, "{}", table(rows, &[]))?;
    }
    Ok(())
}

pub(super) fn locks(rows: Vec<ListedLock>, is_json: bool, out: &mut dyn Write) -> Result<()> {
    if is_json {
        return Ok(writeln!(out, "{}", serde_json::to_string(&rows)?)?);
    }
    if rows.is_empty() {
        return Ok(writeln!(out, "no lock is held")?);
    }
    let mut lines = vec![["lock", "node", "refreshed", "waiting"].map(String::from)];
    lines.extend(rows.into_iter().map(|row| {
        let holder = row
            .refreshed
            .map(|time| (row.node.unwrap_or_else(|| "unknown".into()), utc(time)));
        let (node, time) = holder.unwrap_or_else(|| ("-".into(), "-".into()));
        let waiting = row.waiting.join(", ");
        [row.name, node, time, waiting]
    }));
    Ok(write!(out, "{}", table(lines, &[]))?)
}
