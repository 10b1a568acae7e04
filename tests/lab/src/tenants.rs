//! Programs that run next to the daemons: Pacemaker, Corosync's quorum device and `rrdcached`.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;

use crate::wait::eventually;
use crate::{Host, Program, address};

/// One dummy resource. Fencing is disabled, and elections are short.
const CIB: &str = r#"<cib crm_feature_set="3.0.14" validate-with="pacemaker-3.0" epoch="1" num_updates="0" admin_epoch="1">
  <configuration>
    <crm_config>
      <cluster_property_set id="options">
        <nvpair id="stonith" name="stonith-enabled" value="false"/>
        <nvpair id="deadtime" name="dc-deadtime" value="2s"/>
      </cluster_property_set>
    </crm_config>
    <nodes/>
    <resources>
      <primitive id="dummy" class="ocf" provider="pacemaker" type="Dummy"/>
    </resources>
    <constraints>CONSTRAINTS</constraints>
  </configuration>
  <status/>
</cib>
"#;

/// Starts Pacemaker with one resource, which prefers the nodes in `preferred` in that order.
///
/// # Errors
/// If it cannot be started.
pub fn pacemaker(host: &Host, preferred: &[usize]) -> Result<Program> {
    let cib = host.path("/var/lib/pacemaker/cib/cib.xml");
    // Later the file belongs to Pacemaker, with a digest next to it.
    if !cib.exists() {
        let constraints = preferred.iter().rev().zip(1..).map(|(id, score)| {
            format!(r#"<rsc_location id="on-n{id}" rsc="dummy" node="n{id}" score="{score}00"/>"#)
        });
        let constraints: String = constraints.collect();
        fs::write(cib, CIB.replace("CONSTRAINTS", &constraints))?;
        host.sh_ok("chown hacluster:haclient /var/lib/pacemaker/cib/cib.xml")?;
    }
    host.start("pacemaker", Path::new("/usr/sbin/pacemakerd"), &[])
}

/// Whether Pacemaker's resource runs on a host.
#[must_use]
pub fn has_resource(host: &Host) -> bool {
    let dirs = ["/run", "/run/resource-agents"].map(|dir| host.path(dir));
    dirs.iter()
        .any(|dir| dir.join("Dummy-dummy.state").exists())
}

/// The section of `corosync.conf` for a quorum device whose server is on this host.
#[must_use]
pub fn device_section(server: usize) -> String {
    device_section_with(server, "")
}

/// Like [`device_section`], for a device that notices the loss of its server within a few seconds.
#[must_use]
pub fn quick_device_section(server: usize) -> String {
    device_section_with(server, "    timeout: 3000\n    sync_timeout: 4000\n")
}

fn device_section_with(server: usize, lines: &str) -> String {
    format!(
        "device {{\n    model: net\n    votes: 1\n{lines}    net {{\n      host: {}\n      \
         algorithm: ffsplit\n      tls: off\n    }}\n  }}",
        address(server, 0)
    )
}

/// Starts the server of the quorum device.
///
/// # Errors
/// If it cannot be started.
pub fn device_server(host: &Host) -> Result<Program> {
    host.sh_ok("mkdir -p /run/corosync-qnetd /etc/corosync/qnetd")?;
    let program = Path::new("/usr/bin/corosync-qnetd");
    host.start("qnetd", program, &["-f", "-s", "off"])
}

/// Starts the quorum device. It exits together with its messaging daemon.
///
/// # Errors
/// If it cannot be started.
pub fn device(host: &Host) -> Result<Program> {
    host.sh_ok("mkdir -p /run/corosync-qdevice")?;
    host.start("qdevice", Path::new("/usr/sbin/corosync-qdevice"), &["-f"])
}

/// Where `rrdcached` listens.
pub const RRD_SOCKET: &str = "/run/rrdcached.sock";
/// Where it writes.
pub(crate) const RRD_DIRECTORY: &str = "/var/lib/rrdcached/db/";

/// Starts the daemon that collects writes to the files of statistics, with Debian's options.
///
/// # Errors
/// If it does not start.
pub fn rrdcached(host: &Host) -> Result<Program> {
    let journal = "/var/lib/rrdcached/journal";
    host.sh_ok(&format!("mkdir -p {RRD_DIRECTORY} {journal}"))?;
    let args = format!("-g -B -b {RRD_DIRECTORY} -j {journal} -l unix:{RRD_SOCKET}");
    let args: Vec<_> = args.split(' ').collect();
    let cache = host.start("rrdcached", Path::new("rrdcached"), &args)?;
    let socket = host.path(RRD_SOCKET);
    eventually(Duration::from_secs(30), "rrdcached", || socket.exists())?;
    Ok(cache)
}
