//! Password checks for local users through PAM.
//!
//! The PAM service is `proxmox-ve-auth`; if `/etc/pam.d` has no file of that name, PAM uses
//! `other`.
//!
//! Invariant: a login succeeds only if a module has asked for the password. So an account without
//! one is refused, and so is everybody if the modules only look at the caller, which is root.
//!
//! Safety: only this module calls libpam. Everything passed to PAM (names, conversation, password)
//! outlives the handle, which `Session` ends. Responses of the conversation are allocated with
//! `calloc` and `strdup`, as PAM frees them. By default, PAM sleeps after a failure; that is
//! disabled here, because the caller waits without blocking a thread.

#![expect(unsafe_code, reason = "libpam is a C library")]

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_uint, c_void};
use std::net::IpAddr;
use std::ptr;

use zeroize::Zeroizing;

/// Name of the file in `/etc/pam.d`.
const SERVICE: &CStr = c"proxmox-ve-auth";

const SUCCESS: c_int = 0;
const CONVERSATION_FAILED: c_int = 19;
const ITEM_REMOTE_HOST: c_int = 4;
const ITEM_FAIL_DELAY: c_int = 10;
const SILENT: c_int = 0x8000;
/// Overrides `nullok`, with which `pam_unix` admits an account without a password unasked.
const DISALLOW_NULL_AUTHTOK: c_int = 0x1;
const FLAGS: c_int = SILENT | DISALLOW_NULL_AUTHTOK;
const PROMPT_ECHO_OFF: c_int = 1;
const PROMPT_ECHO_ON: c_int = 2;
/// Maximum number of messages in one call; modules never send more.
const MESSAGES_MAX: c_int = 32;

/// Why a login was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refused(String);

#[repr(C)]
struct Message {
    style: c_int,
    text: *const c_char,
}

#[repr(C)]
struct Response {
    text: *mut c_char,
    code: c_int,
}

type Converse = unsafe extern "C" fn(
    count: c_int,
    messages: *mut *const Message,
    responses: *mut *mut Response,
    data: *mut c_void,
) -> c_int;

#[repr(C)]
struct Conversation {
    converse: Converse,
    data: *mut c_void,
}

/// The data of a conversation.
struct Answer {
    /// The password and a zero byte.
    password: Zeroizing<Vec<u8>>,
    is_asked: Cell<bool>,
}

// By the name that it has at run time, so that building needs no package with headers.
#[link(name = "libpam.so.0", kind = "dylib", modifiers = "+verbatim")]
unsafe extern "C" {
    fn pam_start(
        service: *const c_char,
        user: *const c_char,
        conversation: *const Conversation,
        handle: *mut *mut c_void,
    ) -> c_int;
    fn pam_end(handle: *mut c_void, status: c_int) -> c_int;
    fn pam_set_item(handle: *mut c_void, item: c_int, value: *const c_void) -> c_int;
    fn pam_authenticate(handle: *mut c_void, flags: c_int) -> c_int;
    fn pam_acct_mgmt(handle: *mut c_void, flags: c_int) -> c_int;
    fn pam_strerror(handle: *mut c_void, status: c_int) -> *const c_char;
}

/// A handle of libpam, ended on drop.
struct Session {
    handle: *mut c_void,
    status: c_int,
}

impl Drop for Session {
    fn drop(&mut self) {
        // SAFETY: the handle came from `pam_start` and is ended here alone.
        unsafe { pam_end(self.handle, self.status) };
    }
}

impl Session {
    /// Converts a status to a result with PAM's error text.
    fn done(&mut self, status: c_int) -> Result<(), Refused> {
        self.status = status;
        if status == SUCCESS {
            return Ok(());
        }
        // SAFETY: the handle is valid; the text is a constant of libpam, or null.
        let text = unsafe {
            let text = pam_strerror(self.handle, status);
            if text.is_null() {
                None
            } else {
                Some(CStr::from_ptr(text).to_string_lossy().into_owned())
            }
        };
        Err(Refused(text.unwrap_or_else(|| format!("status {status}"))))
    }
}

/// Checks a user's password and permission to log in. Blocks while the password is hashed.
///
/// # Errors
/// Any error of PAM.
pub(crate) fn authenticate(user: &str, password: &str, from: IpAddr) -> Result<(), Refused> {
    if password.is_empty() {
        return Err(Refused("no password".to_owned()));
    }
    let zero = |_| Refused("a zero byte in it".to_owned());
    let user = CString::new(user).map_err(zero)?;
    let mut password = Zeroizing::new(password.as_bytes().to_vec());
    if password.contains(&0) {
        return Err(Refused("a zero byte in it".to_owned()));
    }
    password.push(0);
    let from = CString::new(from.to_string()).map_err(zero)?;
    let answer = Answer {
        password,
        is_asked: Cell::new(false),
    };
    let conversation = Conversation {
        converse,
        data: (&raw const answer).cast_mut().cast(),
    };
    let mut handle = ptr::null_mut();
    // SAFETY: all texts end in zero and live until the session is dropped, below; so does the
    // conversation and the password that it points to.
    let status = unsafe {
        pam_start(
            SERVICE.as_ptr(),
            user.as_ptr(),
            &raw const conversation,
            &raw mut handle,
        )
    };
    if handle.is_null() {
        return Err(Refused(format!("PAM is unavailable: status {status}")));
    }
    let mut session = Session { handle, status };
    session.done(status)?;
    // SAFETY: the handle is valid; PAM copies the text.
    let status = unsafe { pam_set_item(handle, ITEM_REMOTE_HOST, from.as_ptr().cast()) };
    session.done(status)?;
    // SAFETY: the handle is valid; the function is of the type that the item has.
    let status = unsafe { pam_set_item(handle, ITEM_FAIL_DELAY, no_delay as *const c_void) };
    session.done(status)?;
    // SAFETY: the handle is valid.
    let status = unsafe { pam_authenticate(handle, FLAGS) };
    session.done(status)?;
    if !answer.is_asked.get() {
        let text = "no module of PAM has checked the password: see /etc/pam.d/proxmox-ve-auth";
        return Err(Refused(text.to_owned()));
    }
    // SAFETY: the handle is valid.
    let status = unsafe { pam_acct_mgmt(handle, FLAGS) };
    session.done(status)
}

/// Replaces PAM's sleep after a failure.
extern "C" fn no_delay(_status: c_int, _microseconds: c_uint, _data: *mut c_void) {}

/// Answers each prompt with the password of the [`Answer`] to which `data` points.
unsafe extern "C" fn converse(
    count: c_int,
    messages: *mut *const Message,
    responses: *mut *mut Response,
    data: *mut c_void,
) -> c_int {
    let Ok(length) = usize::try_from(count) else {
        return CONVERSATION_FAILED;
    };
    if !(1..=MESSAGES_MAX).contains(&count) || messages.is_null() || responses.is_null() {
        return CONVERSATION_FAILED;
    }
    // SAFETY: plain allocation; zeroed, so that texts not set below are null.
    let answers: *mut Response = unsafe { libc::calloc(length, size_of::<Response>()) }.cast();
    if answers.is_null() {
        return CONVERSATION_FAILED;
    }
    for place in 0..length {
        // SAFETY: Linux-PAM hands `count` pointers to messages, and `answers` has as many places;
        // `data` is the answer, which outlives the session and is only changed through its cell.
        unsafe {
            let message = *messages.add(place);
            if !message.is_null() && matches!((*message).style, PROMPT_ECHO_OFF | PROMPT_ECHO_ON) {
                let answer = &*data.cast::<Answer>();
                answer.is_asked.set(true);
                (*answers.add(place)).text = libc::strdup(answer.password.as_ptr().cast());
            }
        }
    }
    // SAFETY: checked above; PAM takes the answers over.
    unsafe { *responses = answers };
    SUCCESS
}

#[cfg(test)]
mod tests {
    use super::*;

    const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn wrong_password_is_rejected_immediately() {
        let start = crate::host::wait::now();
        for user in ["root", "nobody-of-that-name"] {
            assert!(authenticate(user, "certainly not this one", HERE).is_err());
        }
        // `pam_unix` would sleep two seconds for each failure.
        assert!(crate::host::wait::now() - start < std::time::Duration::from_millis(3900));
    }

    #[test]
    fn text_with_nul_is_rejected() {
        assert!(authenticate("root", "", HERE).is_err());
        assert!(authenticate("root", "a\0b", HERE).is_err());
        assert!(authenticate("ro\0ot", "a", HERE).is_err());
    }
}
