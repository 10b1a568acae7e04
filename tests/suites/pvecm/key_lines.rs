//! Every line with which the real sshd lets a key log in is recognized as that key.

use std::fs;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pmxcfs_client::ssh_keys::entries;
use tests::lab::corosync::Messaging::Lite;
use tests::or_skip;

use crate::support::fresh;

/// The base64 of a key after an edit of its fields, of which the first is the type.
fn edited(base64: &str, edit: impl FnOnce(&mut Vec<Vec<u8>>)) -> String {
    let (blob, mut fields) = (STANDARD.decode(base64).unwrap(), Vec::new());
    let mut rest = &blob[..];
    while let Some((length, after)) = rest.split_first_chunk() {
        let (field, after) = after.split_at(u32::from_be_bytes(*length) as usize);
        fields.push(field.to_vec());
        rest = after;
    }
    edit(&mut fields);
    let with_length =
        |it: &Vec<u8>| [&u32::try_from(it.len()).unwrap().to_be_bytes(), &it[..]].concat();
    STANDARD.encode(fields.iter().flat_map(with_length).collect::<Vec<u8>>())
}

/// Ways to write a key. The first is the usual one.
fn spellings(kind: &str, key: &str) -> Vec<String> {
    let with = |edit: &dyn Fn(&mut Vec<Vec<u8>>)| format!("{kind} {}", edited(key, edit));
    let named = |name: &str| with(&|fields| fields[0] = name.into());
    let mut lines = vec![format!("{kind} {key}"), with(&|fields| fields[0].push(0))];
    let (head, tail) = key.split_at(10);
    lines.extend(match kind {
        "ssh-rsa" => vec![
            format!("rsa-sha2-256 {key}"),
            format!("rsa-sha2-512 {key} x"),
            named("rsa-sha2-512"),
            named("RSA"),
            with(&|fields| fields[1].insert(0, 0)),
            with(&|fields| fields[2].insert(0, 0)),
        ],
        "ssh-ed25519" => vec![
            named("Ed25519"),
            format!(" \t{kind}\t \t{key}\r"),
            format!("{kind} {key}\rcomment"),
            format!("{kind} {key}\0comment"),
            format!("{kind} {head}\r\r{tail}"),
            format!("{kind} {head}\x0b\x0c{tail}"),
            format!(r#"command="true # \" ssh-rsa AAAA",NO-PTY {kind} {key}"#),
            format!("restrict,\t{kind} {key}"),
            format!("#{kind} {key}"),
            format!("two words {kind} {key}"),
            format!("command=\"true {kind} {key}"),
            format!("{kind} {head} {tail}"),
            format!("{kind} {key}="),
            with(&|fields| fields.push(Vec::new())),
        ],
        _ => vec![
            with(&|fields| fields[1].push(0)),
            named("ECDSA"),
            format!("{kind} {}", key.trim_end_matches('=')),
        ],
    });
    lines
}

#[test]
fn keys_are_what_sshd_accepts() {
    let nodes = or_skip!(fresh(&[Lite]));
    let host = nodes.host(1);
    // The server speaks on a pipe.
    let log_in = "ssh -F none -i /root/key -o IdentitiesOnly=yes -o BatchMode=yes -o StrictHostKeyChecking=no \
                  -o KexAlgorithms=curve25519-sha256 -o 'ProxyCommand=/usr/sbin/sshd -i -o AuthorizedKeysFile=/root/line' \
                  root@n1 true";
    let mut unusual = 0;
    for options in ["rsa -b 2048", "ed25519", "ecdsa"] {
        let made = host.run(&format!(
            "mkdir -p /run/sshd && rm -f /root/key && ssh-keygen -q -t {options} -N '' -C x -f /root/key && \
             cat /root/key.pub && ssh-keygen -l -f /root/key.pub"
        ));
        let [kind, key, _, _, fingerprint, ..] = made.split_whitespace().collect::<Vec<_>>()[..]
        else {
            panic!("{made}");
        };
        for (at, line) in spellings(kind, key).iter().enumerate() {
            fs::write(host.path("/root/line"), format!("{line}\n")).unwrap();
            let output = host.sh(log_in).unwrap();
            if output.status.success() {
                let found = entries(line.as_bytes())
                    .next()
                    .map(|it| it.key.fingerprint());
                assert_eq!(found.as_deref(), Some(fingerprint), "{line:?}");
                unusual += usize::from(at > 0);
            } else {
                assert!(
                    at > 0 && output.stderr.contains("Permission denied"),
                    "{line:?}: {output:?}"
                );
            }
        }
    }
    println!("sshd accepts {unusual} unusual lines");
    assert!(unusual >= 8, "{unusual}");
}
