//! Stand-ins for programs of Proxmox VE.

use std::fs;

use tests::lab::services::PveLab;

use crate::joining::serve;

const PROXY: &str = include_str!("proxy.py");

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
    start_as_proxy(nodes, id, PROXY);
}

/// The same on all addresses. Like `pveproxy`, it refuses the calls between nodes.
pub(crate) fn start_public_proxy(nodes: &PveLab, id: usize) {
    let public = PROXY.replace("127.0.0.1", "0.0.0.0");
    start_as_proxy(
        nodes,
        id,
        &public.replace("send_response(200)", "send_response(401)"),
    );
}

fn start_as_proxy(nodes: &PveLab, id: usize, program: &str) {
    let host = nodes.host(id);
    host.run("pvecm updatecerts && rm /etc/systemd/system/pveproxy.service");
    install_program(nodes, id, "pveproxy", program);
    let unit = "[Service]\nExecStart=/usr/bin/pveproxy\nExecReload=/bin/kill -HUP $MAINPID\n";
    nodes.install_unit(id, "pveproxy", unit).unwrap();
    serve(nodes, id);
}
