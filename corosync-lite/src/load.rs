//! Reads the configuration and the neighbouring files that grant access to the local services.

use std::fmt;
use std::fs;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use nix::errno::Errno;

use crate::config::{Config, ConfigError, Document, Host, Keys};
use crate::host::ThisHost;

/// Directory next to the configuration with more `uidgid` sections.
const ACCESS_DIR: &str = "uidgid.d";
/// A larger file is not a configuration.
const FILE_MAX: u64 = 16 << 20;

/// Why the configuration cannot be used.
#[derive(Debug)]
pub(crate) enum ReadError {
    /// A file cannot be read.
    File(PathBuf, io::Error),
    /// Its contents are invalid.
    Invalid(PathBuf, Box<ConfigError>),
}

impl ReadError {
    pub(crate) fn invalid(path: &Path, error: ConfigError) -> Self {
        Self::Invalid(path.to_owned(), Box::new(error))
    }

    /// Exit code of a daemon started with it.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            // As for most invalid ones.
            Self::File(..) => 8,
            Self::Invalid(_, error) => error.exit_status(),
        }
    }

    /// Formats the error as several lines for a terminal.
    pub(crate) fn render(&self) -> String {
        match self {
            Self::File(..) => format!("{self}\n"),
            Self::Invalid(path, error) => error.render(&path.to_string_lossy()),
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path, error) => {
                let number = error.raw_os_error().map(Errno::from_raw);
                let text = number.map_or_else(|| error.to_string(), |it| it.desc().to_owned());
                write!(f, "Can't read file {}: {text}", path.display())?;
                if error.kind() == io::ErrorKind::NotFound {
                    f.write_str("; create it, or start the daemon with '-c FILE'")?;
                }
                Ok(())
            }
            Self::Invalid(path, error) => {
                f.write_str(&error.original_message(&path.to_string_lossy()))
            }
        }
    }
}

impl std::error::Error for ReadError {}

/// The unparsed text of all files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Texts {
    /// The configuration.
    pub main: Vec<u8>,
    /// The `uidgid.d` files.
    pub access: Vec<(PathBuf, Vec<u8>)>,
}

/// Reads all files.
///
/// # Errors
/// The first file that cannot be read.
pub(crate) fn texts(path: &Path) -> Result<Texts, ReadError> {
    let with_text = |path: PathBuf| contents(&path).map(|text| (path, text));
    Ok(Texts {
        main: contents(path)?,
        access: access_files(path)?
            .into_iter()
            .map(with_text)
            .collect::<Result<_, _>>()?,
    })
}

/// Reads all keys.
///
/// # Errors
/// The first file that cannot be read, or the first invalid line.
pub(crate) fn keys(path: &Path, host: &dyn Host) -> Result<Keys, ReadError> {
    let invalid = |path: &Path| {
        let path = path.to_owned();
        move |error| ReadError::invalid(&path, error)
    };
    let texts = texts(path)?;
    let document = Document::parse(&texts.main).map_err(invalid(path))?;
    let mut keys = Keys::read(&document, host).map_err(invalid(path))?;
    for (path, text) in &texts.access {
        let document = Document::parse(text).map_err(invalid(path))?;
        keys.read_uidgid(&document, host).map_err(invalid(path))?;
    }
    Ok(keys)
}

/// Reads a configuration that the daemon can start with. `host` returns the machine, given the keys
/// that contain the names.
///
/// # Errors
/// As [`keys`], and if the settings conflict.
pub(crate) fn config<H: Host>(
    path: &Path,
    host: impl FnOnce(&Keys) -> H,
) -> Result<Config, ReadError> {
    let keys = keys(path, &ThisHost)?;
    let host = host(&keys);
    let config = Config::from_keys(keys, &host).and_then(Config::checked);
    config.map_err(|error| ReadError::invalid(path, error))
}

fn contents(path: &Path) -> Result<Vec<u8>, ReadError> {
    let read = || {
        let mut bytes = Vec::new();
        // Devices and pipes do not report their size.
        let mut file = fs::File::open(path)?.take(FILE_MAX + 1);
        file.read_to_end(&mut bytes)?;
        match file.limit() {
            0 => Err(io::ErrorKind::FileTooLarge.into()),
            _ => Ok(bytes),
        }
    };
    read().map_err(|error| ReadError::File(path.to_owned(), error))
}

fn access_files(path: &Path) -> Result<Vec<PathBuf>, ReadError> {
    let directory = path.parent().unwrap_or(Path::new("")).join(ACCESS_DIR);
    let list = || -> io::Result<Vec<PathBuf>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&directory)? {
            let path = entry?.path();
            // Like Corosync, skips links that lead nowhere.
            if fs::metadata(&path).is_ok_and(|it| it.is_file()) {
                files.push(path);
            }
        }
        files.sort();
        Ok(files)
    };
    match list() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result.map_err(|error| ReadError::File(directory, error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONF: &str = "totem {\n  version: 2\n  transport: knet\n}\nnodelist {\n  node {\n    \
        ring0_addr: 127.0.0.1\n    nodeid: 1\n  }\n}\n";

    #[test]
    fn uidgid_directory_is_read() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("corosync.conf");
        fs::write(&path, CONF).unwrap();
        let config = config(&path, |_| ThisHost).unwrap();
        assert_eq!(config.local_node().map(|node| node.id), Some(1));

        let directory = root.path().join("uidgid.d");
        fs::create_dir_all(directory.join("folder")).unwrap();
        fs::write(directory.join("a"), "uidgid {\n  uid: 33\n}\n").unwrap();
        fs::write(directory.join("b"), "uidgid {\n  gid: 44\n}\n").unwrap();
        // Editors leave such links for locked files.
        std::os::unix::fs::symlink("nowhere", directory.join(".#a")).unwrap();
        let keys = keys(&path, &ThisHost).unwrap();
        assert_eq!(keys.number("uidgid.config.uid.33"), Some(1));
        assert_eq!(keys.number("uidgid.config.gid.44"), Some(1));
    }

    #[test]
    fn endless_file_is_rejected() {
        let error = texts(Path::new("/dev/zero")).unwrap_err();
        let is_so = |error: &io::Error| error.kind() == io::ErrorKind::FileTooLarge;
        assert!(matches!(&error, ReadError::File(_, error) if is_so(error)));
    }

    #[test]
    fn errors_name_their_file() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("corosync.conf");
        let exit_code = |expected: &str| {
            let error = config(&path, |_| ThisHost).unwrap_err();
            assert!(error.render().contains(expected), "{}", error.render());
            error.exit_code()
        };
        assert_eq!(exit_code("'-c FILE'"), 8);
        fs::write(&path, CONF).unwrap();
        let directory = root.path().join("uidgid.d");
        fs::create_dir(&directory).unwrap();
        fs::write(directory.join("a"), "uidgid {\n  what\n}\n").unwrap();
        exit_code("uidgid.d/a:2:");
        fs::remove_file(directory.join("a")).unwrap();
        fs::write(&path, format!("{CONF}logging {{\n  debug: loud\n}}\n")).unwrap();
        assert_eq!(exit_code("  debug: loud\n"), 7);
    }
}
