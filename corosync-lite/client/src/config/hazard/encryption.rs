//! Settings of the encryption that daemons read differently, so that they form no ring with each other.
//!
//! Corosync 3.2.0 accepts names such as `aes-128-cbc`, but then uses the cipher that it would use without
//! the line, which may be none. Its default build also encrypts without `secauth`, unlike Proxmox's.
//! corosync-lite follows neither: it uses the cipher that the file names, and none if the file asks for
//! none, since running clusters depend on that.

use super::{Hazard, Victims};
use crate::config::Config;
use crate::config::keys::Keys;
use crate::config::model::Transport;

const CIPHER: &str = "totem.crypto_cipher";
const HASH: &str = "totem.crypto_hash";
const SECAUTH: &str = "totem.secauth";

/// The file's long name of a cipher, and the advice to write the short one.
fn long_name(keys: &Keys) -> Option<(&str, String)> {
    let name = keys.text(CIPHER)?;
    let bits = name.strip_prefix("aes-")?.strip_suffix("-cbc")?;
    Some((name, format!("write 'aes{bits}', which is the same cipher")))
}

/// A name that older programs reject.
pub(super) fn unknown_name(keys: &Keys) -> Option<Hazard> {
    let (name, advice) = long_name(keys)?;
    let what = format!("Corosync 3.1 and release 0.1.7 of this project reject the name '{name}'");
    let victims = Victims::WithoutLongNames;
    Some(Hazard::new(keys.place(CIPHER), victims, what, &advice))
}

fn ignored_name(keys: &Keys) -> Option<Hazard> {
    let (name, advice) = long_name(keys)?;
    let effect = match keys.text(SECAUTH) {
        Some("on") if name == "aes-256-cbc" => return None,
        Some("on") => "uses aes256",
        _ => "can leave messages unencrypted",
    };
    let what = format!("Corosync 3.2.0 ignores the name '{name}', and {effect}");
    let victims = Victims::IgnoringLongNames;
    Some(Hazard::new(keys.place(CIPHER), victims, what, &advice))
}

fn enforced(config: &Config) -> Option<Hazard> {
    let keys = &config.keys;
    let is_off = |key: &&str| match keys.text(key) {
        Some(name) => name == "none",
        None => keys.text(SECAUTH).is_some_and(|it| it != "on"),
    };
    let is_default = |key: &&str| keys.text(key).or(keys.text(SECAUTH)).is_none();
    let (at, victims, effect, advice) = if config.totem.transport != Transport::Knet {
        let advice = "use the transport knet, with 'secauth: on'";
        let at = keys.place("totem.transport");
        (
            at,
            Victims::Enforcing,
            "does not start without encryption",
            advice,
        )
    } else if let Some(key) = [CIPHER, HASH].into_iter().find(is_off) {
        let advice = "write 'secauth: on', and set neither crypto_cipher nor crypto_hash to 'none'";
        let at = keys.place(key).or(keys.place(SECAUTH));
        (
            at,
            Victims::Enforcing,
            "does not start without encryption",
            advice,
        )
    } else if [CIPHER, HASH].iter().any(is_default) {
        let effect = "encrypts even without secauth, unlike other daemons";
        (
            None,
            Victims::EnforcingAmongOthers,
            effect,
            "write 'secauth: on' in the section totem",
        )
    } else {
        return None;
    };
    let what = format!("Corosync built with enforce_encryption {effect}");
    Some(Hazard::new(at, victims, what, advice))
}

impl Config {
    /// The reasons why some Corosync would not encrypt as corosync-lite does with this configuration.
    #[must_use]
    pub fn encryption_hazards(&self) -> Vec<Hazard> {
        ignored_name(&self.keys)
            .into_iter()
            .chain(enforced(self))
            .collect()
    }
}
