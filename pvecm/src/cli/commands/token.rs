//! `token`: manages one-time tokens for joining nodes.

use std::fmt::Write as _;
use std::time::Duration;

use serde_json::json;

use crate::change::{need_root, show_plan};
use crate::cli::{Token, TokenAction};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert::fingerprint;
use crate::host::keys::token::{JoinToken, Tokens};
use crate::host::network::PAGE_PORT;
use crate::host::terminal::output::{Format, notice, show, show_as_is};
use crate::host::{Host, pve, services, unix_time};

/// Creates, lists or revokes tokens.
///
/// # Errors
/// If there is no quorum, no cluster, or no such token.
pub(crate) fn run(host: &Host, args: &Token) -> CommandResult {
    need_root()?;
    let tokens = Tokens::new(&host.paths);
    match &args.action {
        None => make(host, &tokens, args),
        Some(TokenAction::List) => list(host, &tokens, args.output_format),
        Some(TokenAction::Revoke { id, dry_run }) => {
            revoke(host, &tokens, id, *dry_run || args.dry_run)
        }
    }
}

fn make(host: &Host, tokens: &Tokens, args: &Token) -> CommandResult {
    pve::need_quorum(&host.paths)?;
    if !host.paths.cluster_conf().exists() {
        return Err(CommandError::refused(
            "this node is not in a cluster: create one with 'pvecm create'",
        ));
    }
    if host.has_proxmox_ve() && services::has_ended("pvecm-rs-page.service") {
        return Err(CommandError::refused(format!(
            "Proxmox VE's API does not know join tokens: run 'systemctl start pvecm-rs-page', which takes them \
             on TCP port {PAGE_PORT}, and then this again; or join with root's password"
        )));
    }
    let address = host.address()?.to_string();
    let fingerprint = fingerprint(host, host.name.as_str())?;
    if args.dry_run {
        let minutes = args.minutes;
        return show_plan(&[format!(
            "create a token for one node, valid for {minutes} minutes, that leads to '{address}'"
        )]);
    }
    let lifetime = Duration::from_secs(u64::from(args.minutes) * 60);
    let (id, secret) = tokens.create(&host.name, lifetime)?;
    let token = JoinToken {
        id,
        secret,
        address,
        fingerprint,
    };
    let text = token.text();
    match args.output_format {
        Format::Json => {
            let expires = (unix_time() + lifetime).as_secs();
            let id = token.id.to_string();
            let made = json!({"id": id, "token": *text, "expires": expires});
            show_as_is(&format!("{made}\n"))
        }
        Format::Text => {
            // Only the token goes to standard output, for scripts; the rest goes to standard error.
            notice(&format!(
                "Token {} lets one node join within {} minutes. It is shown only once:",
                token.id, args.minutes
            ));
            show(&format!("{}\n", *text))?;
            notice(match host.is_plain() {
                true => "On the new node, run 'pvecm add', and paste the token.",
                false => {
                    "On the new node, with the token on standard input: pvecm add --token-file -"
                }
            });
            Ok(())
        }
    }
}

fn list(host: &Host, tokens: &Tokens, format: Format) -> CommandResult {
    pve::need_mount(&host.paths)?;
    let listed = tokens.list()?;
    if format == Format::Json {
        return show_as_is(&format!("{}\n", json!(listed)));
    }
    let now = unix_time().as_secs();
    let mut text = format!("{:<16}  {:<7}  {}\n", "ID", "EXPIRES", "MADE ON");
    for token in listed {
        let minutes = token.expires.saturating_sub(now).div_ceil(60);
        let left = format!("{minutes} min");
        // Writing to a string cannot fail.
        writeln!(text, "{:<16}  {left:<7}  {}", token.id, token.node).ok();
    }
    show(&text)
}

fn revoke(host: &Host, tokens: &Tokens, id: &str, dry_run: bool) -> CommandResult {
    pve::need_quorum(&host.paths)?;
    let unknown =
        || CommandError::refused(format!("no token '{id}': 'pvecm token list' shows them"));
    let parsed = id.parse().map_err(|_| unknown())?;
    if dry_run {
        let is_listed = tokens.list()?.iter().any(|token| token.id == id);
        return match is_listed {
            true => show_plan(&[format!("revoke token {id}")]),
            false => Err(unknown()),
        };
    }
    if tokens.revoke(&parsed)? {
        show(&format!("Token {id} is revoked.\n"))
    } else {
        Err(unknown())
    }
}
