//! Stand-ins for programs of Proxmox VE.

use std::fs;

use tests::lab::services::PveLab;

use crate::joining::serve;

/// Adds a script to `/usr/bin` of a host, until that is powered off.
pub(crate) fn install_program(nodes: &PveLab, id: usize, name: &str, text: &str) {
    let (host, of_lab) = (nodes.host(id), nodes.lab.dir().join("programs"));
    host.run("mkdir -p /run/programs");
    fs::write(host.path("/run/programs").join(name), text).unwrap();
    // In place of the lab's overlay: the kernel stacks only two, and the machine may have one.
    host.run(&format!(
        "chmod +x /run/programs/* && umount --lazy /usr/bin && \
         mount -t overlay lab -o lowerdir=/run/programs:{}:/usr/bin /usr/bin",
        of_lab.display()
    ));
}

/// Starts `proxy.py` as the `pveproxy` of a node, which then counts as one of Proxmox VE.
pub(crate) fn start_proxy(nodes: &PveLab, id: usize) {
    let host = nodes.host(id);
    host.run("pvecm updatecerts && rm /etc/systemd/system/pveproxy.service");
    install_program(nodes, id, "pveproxy", include_str!("proxy.py"));
    let unit = "[Service]\nExecStart=/usr/bin/pveproxy\nExecReload=/bin/kill -HUP $MAINPID\n";
    nodes.install_unit(id, "pveproxy", unit).unwrap();
    serve(nodes, id);
}
