//! `login`: prints a link that logs in to the web page.

use std::net::SocketAddr;

use clap::Args;
use serde_json::json;

use crate::change::{need_root, show_plan};
use crate::error::{CommandError, CommandResult};
use crate::host::keys::cert::fingerprint;
use crate::host::keys::login_link::{self, LIFETIME};
use crate::host::network::API_PORT;
use crate::host::services::{self, SERVE};
use crate::host::terminal::output::{Format, notice, show_as_is};
use crate::host::{Host, pve, unix_time};

#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Login {
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    output_format: Format,
    /// Print the steps without changing anything
    #[arg(long)]
    dry_run: bool,
}

pub(crate) fn run(host: &Host, args: Login) -> CommandResult {
    need_root()?;
    need_page(host)?;
    let page = format!("https://{}/", SocketAddr::new(host.address()?, API_PORT));
    let fingerprint = fingerprint(host, host.name.as_str())?.to_string();
    let minutes = LIFETIME.as_secs() / 60;
    if args.dry_run {
        return show_plan(&[format!(
            "create a link to {page} that works once, within {minutes} minutes"
        )]);
    }
    let now = unix_time();
    // Browsers send no fragment to the server, so it gets into no log.
    let link = format!("{page}#login={}", *login_link::create(&host.paths, now)?);
    if args.output_format == Format::Json {
        let expires = (now + LIFETIME).as_secs();
        let made = json!({"link": link, "expires": expires, "fingerprint": fingerprint});
        return show_as_is(&format!("{made}\n"));
    }
    notice(&format!(
        "Open this link within {minutes} minutes. It works once:"
    ));
    show_as_is(&format!("{link}\n"))?;
    notice(&format!(
        "If the browser warns about the certificate, compare its fingerprint:\n{fingerprint}"
    ));
    Ok(())
}

fn need_page(host: &Host) -> CommandResult {
    pve::need_mount(&host.paths)?;
    let why = if host.has_proxmox_ve() {
        "log in to the web interface of Proxmox VE as root: the page shares that login"
    } else if !host.may_listen() {
        "a plain host has no web page until it is in a cluster: run 'pvecm create NAME' or 'pvecm add'"
    } else if services::has_ended(SERVE) {
        "the service of the web page is not running: run 'systemctl start pvecm-serve'"
    } else {
        return Ok(());
    };
    Err(CommandError::refused(why))
}
