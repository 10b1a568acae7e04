//! The library of RRDtool, loaded when it is needed, so that hosts without it can run the daemon.
#![expect(unsafe_code, reason = "calls a C library")]

use std::{
    ffi::{CStr, CString, c_char, c_int, c_ulong},
    mem, ptr,
};

use libc::time_t;
use libloading::Library;

/// The name in Debian 12 and 13, with the version of the interface.
pub(super) const NAME: &str = "librrd.so.8";

type Create = unsafe extern "C" fn(
    file: *const c_char,
    step: c_ulong,
    last_update: time_t,
    count: c_int,
    definition: *const *const c_char,
) -> c_int;
type Update = unsafe extern "C" fn(
    file: *const c_char,
    template: *const c_char,
    count: c_int,
    values: *const *const c_char,
) -> c_int;
type GetError = unsafe extern "C" fn() -> *const c_char;
type ClearError = unsafe extern "C" fn();

/// The functions of the library that are used here.
#[derive(Debug)]
pub(super) struct Librrd {
    create: Create,
    update: Update,
    get_error: GetError,
    clear_error: ClearError,
}

impl Librrd {
    pub(super) fn load() -> Result<Self, libloading::Error> {
        // SAFETY: initializing the library and the ones it needs has no preconditions.
        let library = unsafe { Library::new(NAME) }?;
        // SAFETY: the types are those of `rrd.h` for this version of the interface.
        let functions = unsafe {
            Self {
                create: *library.get::<Create>(c"rrd_create_r")?,
                update: *library.get::<Update>(c"rrd_update_r")?,
                get_error: *library.get::<GetError>(c"rrd_get_error")?,
                clear_error: *library.get::<ClearError>(c"rrd_clear_error")?,
            }
        };
        // It must stay: each thread that has used it calls one of its functions when it ends.
        mem::forget(library);
        Ok(functions)
    }

    /// Creates a file, or replaces it, in one step. `start` is the time in seconds since 1970 after
    /// which it accepts updates.
    pub(super) fn create(
        &self,
        file: &str,
        step: u64,
        start: i64,
        definition: &[String],
    ) -> Result<(), String> {
        let file = c_string(file)?;
        let definition: Vec<CString> = definition
            .iter()
            .map(|part| c_string(part))
            .collect::<Result<_, _>>()?;
        let parts: Vec<*const c_char> = definition.iter().map(|part| part.as_ptr()).collect();
        let count = c_int::try_from(parts.len()).map_err(|error| error.to_string())?;
        // SAFETY: `file` and the `count` strings of `parts` are valid for the call, and the function
        // does not change them.
        self.checked(|| unsafe { (self.create)(file.as_ptr(), step, start, count, parts.as_ptr()) })
    }

    /// Writes time and readings to a file.
    pub(super) fn update(&self, file: &str, values: &str) -> Result<(), String> {
        let (file, values) = (c_string(file)?, c_string(values)?);
        let all = [values.as_ptr()];
        // SAFETY: `file` and the one string of `all` are valid for the call, and the function does
        // not change them. Without a template, the readings are in the order of the file.
        self.checked(|| unsafe { (self.update)(file.as_ptr(), ptr::null(), 1, all.as_ptr()) })
    }

    /// Calls a function that returns 0, or leaves a text of what is wrong.
    fn checked(&self, call: impl FnOnce() -> c_int) -> Result<(), String> {
        // SAFETY: has no preconditions. Each thread has its own text.
        unsafe { (self.clear_error)() };
        if call() == 0 {
            return Ok(());
        }
        // SAFETY: the function returns a string that is valid until the next call of this thread.
        let text = unsafe { CStr::from_ptr((self.get_error)()) };
        Err(text.to_string_lossy().into_owned())
    }
}

fn c_string(text: &str) -> Result<CString, String> {
    CString::new(text).map_err(|error| error.to_string())
}
