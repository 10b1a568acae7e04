//! Task logs for the API, read in chunks: they may be far larger than the memory.
//!
//! Invariant: chunks have a maximum size, however long the log and its lines are.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use serde_json::json;

/// Maximum length of a line; the rest is omitted.
const LINE_MAX: u64 = 64 * 1024;
/// A chunk ends with the line that makes it this long.
const PIECE: usize = 64 * 1024;
/// Marks a truncated line.
const CUT: &str = " [...]";

/// A page of log lines that is being read.
#[derive(Debug)]
pub(crate) struct Page {
    file: BufReader<File>,
    first: usize,
    count: usize,
    /// Number of lines read.
    total: usize,
    /// Number of lines returned.
    shown: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Begins,
    GoesOn,
    Ended,
}

impl Page {
    /// At most `count` lines of a log, starting at `first` (from 0).
    ///
    /// # Errors
    /// If there is no log.
    pub(crate) fn open(path: &Path, first: usize, count: usize) -> io::Result<Self> {
        Ok(Self {
            file: BufReader::new(File::open(path)?),
            first,
            count,
            total: 0,
            shown: 0,
            stage: Stage::Begins,
        })
    }

    /// Whether everything was read.
    #[must_use]
    pub(crate) fn is_read(&self) -> bool {
        self.stage == Stage::Ended
    }

    /// The next chunk of the response: `{"data":[{"n":1,"t":"text"}],"total":1}`.
    ///
    /// # Errors
    /// If the log is no longer readable.
    pub(crate) fn piece(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut piece = Vec::new();
        match self.stage {
            Stage::Begins => piece.extend(br#"{"data":["#),
            Stage::GoesOn => {}
            Stage::Ended => return Ok(None),
        }
        self.stage = Stage::GoesOn;
        while self.total < self.first && self.file.skip_until(b'\n')? > 0 {
            self.total += 1;
        }
        while self.shown < self.count {
            if piece.len() >= PIECE {
                return Ok(Some(piece));
            }
            let Some(text) = self.line()? else { break };
            self.total += 1;
            if self.shown > 0 {
                piece.push(b',');
            }
            self.shown += 1;
            let line = json!({"n": self.total, "t": text});
            piece.extend(line.to_string().bytes());
        }
        // Lines after the page are only counted.
        while self.file.skip_until(b'\n')? > 0 {
            self.total += 1;
        }
        if self.total == 0 {
            piece.extend(br#"{"n":1,"t":"no content"}"#);
        }
        piece.extend(format!(r#"],"total":{}}}"#, self.total.max(1)).bytes());
        self.stage = Stage::Ended;
        Ok(Some(piece))
    }

    fn line(&mut self) -> io::Result<Option<String>> {
        let mut line = Vec::new();
        (&mut self.file)
            .take(LINE_MAX)
            .read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Ok(None);
        }
        // Not truncated if only the line break is left.
        let is_cut = !line.ends_with(b"\n") && self.file.skip_until(b'\n')? > 1;
        let text = String::from_utf8_lossy(&line);
        let end = if is_cut { CUT } else { "" };
        Ok(Some(text.trim_end_matches('\n').to_owned() + end))
    }
}

/// The last line of a log, or its end if the line is long.
///
/// # Errors
/// If the log cannot be read.
pub(crate) fn last_line(path: &Path) -> io::Result<String> {
    let mut file = File::open(path)?;
    let length = file.seek(SeekFrom::End(0))?;
    file.seek(SeekFrom::Start(length.saturating_sub(LINE_MAX)))?;
    let mut end = Vec::new();
    file.take(LINE_MAX).read_to_end(&mut end)?;
    let end = String::from_utf8_lossy(&end);
    let line = end.trim_end_matches('\n').rsplit('\n').next();
    Ok(line.unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    use std::io::Write as _;

    use serde_json::Value;

    fn log(text: &[u8]) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text).unwrap();
        file
    }

    /// Reads a page; returns it with the length of its longest chunk.
    fn page(path: &Path, first: usize, count: usize) -> (Value, usize) {
        let mut page = Page::open(path, first, count).unwrap();
        let (mut text, mut longest) = (Vec::new(), 0);
        while let Some(piece) = page.piece().unwrap() {
            longest = longest.max(piece.len());
            text.extend(piece);
        }
        assert!(page.is_read());
        (serde_json::from_slice(&text).unwrap(), longest)
    }

    #[test]
    fn page_has_requested_lines() {
        let file = log(b"a\n\n\"c\"\xff\nd");
        let shown = |first, count| page(file.path(), first, count).0;
        let lines = [(1, "a"), (2, ""), (3, "\"c\"\u{fffd}"), (4, "d")];
        let lines = lines.map(|(n, t)| json!({"n": n, "t": t}));
        assert_eq!(shown(0, 50), json!({"data": lines, "total": 4}));
        assert_eq!(shown(1, 2), json!({"data": lines[1..3], "total": 4}));
        assert_eq!(shown(4, 2), json!({"data": [], "total": 4}));
        assert_eq!(shown(9, 2), json!({"data": [], "total": 4}));
        let nothing = json!({"data": [{"n": 1, "t": "no content"}], "total": 1});
        assert_eq!(page(log(b"").path(), 0, 50).0, nothing);
    }

    #[test]
    fn large_log_is_read_in_pieces() {
        const LINES: usize = 200_000;
        let text = "copied 1 of 2 GiB in 3 s\n".repeat(LINES);
        let long = [text.as_bytes(), &b"\0".repeat(1 << 20), b"\nTASK OK\n"].concat();
        let file = log(&long);
        let (page, longest) = page(file.path(), 0, usize::MAX);
        assert_eq!(page["total"], LINES + 2);
        let cut = page["data"][LINES]["t"].as_str().unwrap();
        assert!(cut.ends_with(CUT) && cut.len() < 70_000, "{}", cut.len());
        assert_eq!(page["data"][LINES + 1]["t"], "TASK OK");
        assert!(longest < 600_000, "{longest}");
    }

    #[test]
    fn last_line_is_read_from_end() {
        let last = |text: &[u8]| last_line(log(text).path()).unwrap();
        assert_eq!(last(b""), "");
        assert_eq!(last(b"a\nTASK OK\n"), "TASK OK");
        assert_eq!(last(b"TASK ERROR: b"), "TASK ERROR: b");
        let long = [&b"x".repeat(1 << 20)[..], b"\nTASK OK\n"].concat();
        assert_eq!(last(&long), "TASK OK");
        assert_eq!(last(&long[..1 << 20]).len(), 64 * 1024);
    }
}
