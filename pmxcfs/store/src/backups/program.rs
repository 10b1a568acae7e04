//! Rare compressions, which a program of the host undoes, as it does for GNU tar.

use std::{
    fs::{self, File},
    io::{self, Read},
    process::{Child, Command, Stdio},
};

use super::scratch::Scratch;
use crate::database::files::write_new;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Program {
    /// The first bytes of what it reads.
    pub(super) magic: &'static [u8],
    format: &'static str,
    name: &'static str,
}

const fn program(magic: &'static [u8], format: &'static str, name: &'static str) -> Program {
    Program {
        magic,
        format,
        name,
    }
}

pub(super) const PROGRAMS: &[Program] = &[
    program(b"\x04\x22\x4d\x18", "lz4", "lz4"),
    program(b"\x02\x21\x4c\x18", "lz4", "lz4"),
    program(b"LZIP\x01", "lzip", "lzip"),
    program(b"\x89LZO\0", "lzop", "lzop"),
    program(b"\x5d\0\0", "lzma", "xz"),
    program(b"\x1f\x9d", "compress", "gzip"),
];

/// What a program prints. Its end is an error unless the program has succeeded.
pub(super) struct Output(Child, &'static str);

impl Program {
    pub(super) fn run(&self, mut packed: impl Read, scratch: &mut Scratch) -> io::Result<Output> {
        let copy = scratch.new_file()?;
        write_new(&copy, &mut packed)?;
        let input = File::open(&copy)?;
        fs::remove_file(copy)?;
        let mut command = Command::new(self.name);
        command.arg("-dc").stdin(input).stdout(Stdio::piped());
        let child = command.stderr(Stdio::null()).spawn().map_err(|error| {
            let Self { format, name, .. } = self;
            io::Error::other(format!(
                "it is compressed with {format}, and '{name}' cannot be run ({error}); install that \
                 program, or unpack the file elsewhere"
            ))
        })?;
        Ok(Output(child, self.name))
    }
}

impl Read for Output {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(child, name) = self;
        let read = child.stdout.as_mut().map_or(Ok(0), |it| it.read(buffer))?;
        if read == 0 && !buffer.is_empty() && !child.wait()?.success() {
            return Err(io::Error::other(format!("'{name} -d' has failed")));
        }
        Ok(read)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // It has usually ended.
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}
