//! The proofs in calls between nodes, built as the reference of the API describes them. The tasks are invalid
//! ones, so a request whose proof is accepted ends with status 400, and runs nothing.

use std::fs;

use corosync_os::text::hex;
use openssl::hash::MessageDigest;
use openssl::pkey::PKey;
use openssl::sha::sha256;
use openssl::sign::Signer;

use crate::support::Api;

const QDEVICE: &str = "/pvecm/member/qdevice";

/// The header with the proof for this number.
fn proof(api: &Api, number: &str) -> String {
    let key = fs::read(api.host.paths.pve("priv/authkey.key")).unwrap();
    let key = PKey::hmac(&key).unwrap();
    let message = format!("PVEMember request\n{}\n{number}\n", api.fingerprint());
    let mut signer = Signer::new(MessageDigest::sha256(), &key).unwrap();
    let mac = hex(&signer.sign_oneshot_to_vec(message.as_bytes()).unwrap());
    format!("Authorization: PVEMember=login:{number}:{mac}\r\n")
}

#[test]
fn proof_permits_its_own_request_once() {
    let api = Api::start();
    let digest = sha256(format!("POST {QDEVICE}\ninput=a%20b&task=one").as_bytes());
    let header = proof(&api, &format!("01.{}", hex(&digest)));
    let status = |path: &str, form| api.send("POST", path, &header, form).status;
    for other in ["input=a+b&task=two", "input=c&task=one", "task=one"] {
        assert_eq!(status(QDEVICE, other), 401, "{other}");
    }
    let form = "task=one&input=a+b";
    assert_eq!(status(&format!("{QDEVICE}?task=two"), form), 401);
    assert_eq!([status(QDEVICE, form), status(QDEVICE, form)], [400, 401]);
}

#[test]
fn proof_without_digest_permits_nothing() {
    let api = Api::start();
    for path in [QDEVICE, "/pvecm/member/rotate-keys"] {
        for number in ["01", "02."] {
            let answer = api.send("POST", path, &proof(&api, number), "task=one");
            assert_eq!(answer.status, 401, "{path} {number}");
        }
    }
}
