//! The pending writes of an open file between two publications.
//!
//! Many writes and truncations are combined into one replicated operation. Only these edits are
//! kept, not the file: changes by other nodes remain visible where nothing was written, unless the
//! file was truncated.
//!
//! Invariants: extents neither overlap nor touch; with a fixed length, no extent ends beyond it and
//! the tail is empty.

use std::collections::BTreeMap;

use bytes::Bytes;
use pmxcfs_core::memdb::Op;

/// Pending edits of one open file.
#[derive(Clone, Debug)]
pub(crate) struct PendingWrites {
    /// Number of bytes of the base that survive.
    keep: usize,
    /// Length set by a truncation, extended by later writes.
    fixed: Option<usize>,
    /// Bytes written, by offset.
    extents: BTreeMap<usize, Vec<u8>>,
    /// Bytes appended after the end of the base, wherever that is.
    tail: Vec<u8>,
    /// Total length of all extents.
    written: usize,
}

/// What a published write depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind {
    /// It has only what the caller wrote.
    Own,
    /// It goes to the end of the file, wherever that is.
    Append,
    /// It repeats bytes of the base, or relies on its length, so the file must not have changed.
    Edit,
}

impl Default for PendingWrites {
    fn default() -> Self {
        Self {
            keep: usize::MAX,
            fixed: None,
            extents: BTreeMap::new(),
            tail: Vec::new(),
            written: 0,
        }
    }
}

impl PendingWrites {
    /// Whether there are no edits.
    #[must_use]
    pub(crate) fn is_empty(&self) -> bool {
        self.fixed.is_none() && self.extents.is_empty() && self.tail.is_empty()
    }

    /// Number of bytes held.
    #[must_use]
    pub(crate) fn held(&self) -> usize {
        self.written + self.tail.len()
    }

    /// The kind of the operation that publishes these edits over a base of that length.
    pub(super) fn kind_of(&self, op: &Op, base: usize) -> WriteKind {
        let has_more = matches!(op, Op::Write { data, .. } if data.len() > self.held());
        match (self.has_tail(), self.has_extents()) {
            (true, false) => WriteKind::Append,
            (has_tail, _) if base.min(self.keep) > 0 && (has_tail || has_more) => WriteKind::Edit,
            _ => WriteKind::Own,
        }
    }

    /// Whether publishing them twice would append twice.
    pub(super) fn has_tail(&self) -> bool {
        !self.tail.is_empty()
    }

    /// Whether bytes were written at an offset.
    pub(super) fn has_extents(&self) -> bool {
        !self.extents.is_empty()
    }

    /// Writes at an offset. `base` is the length of the underlying file.
    pub(crate) fn write(&mut self, base: usize, offset: usize, data: &[u8]) {
        self.place_tail(base);
        self.insert(offset, data);
    }

    /// Appends to the end of the file at the time of publication.
    pub(crate) fn append(&mut self, data: &[u8]) {
        match self.fixed {
            Some(end) => self.insert(end, data),
            None => self.tail.extend_from_slice(data),
        }
    }

    /// Truncates or extends the file to a length.
    pub(crate) fn truncate(&mut self, base: usize, len: usize) {
        self.place_tail(base);
        self.keep = self.keep.min(len);
        self.fixed = Some(len);
        let cut = self.extents.split_off(&len);
        self.written -= cut.values().map(Vec::len).sum::<usize>();
        if let Some(mut last) = self.extents.last_entry() {
            let start = *last.key();
            let before = last.get().len();
            last.get_mut().truncate(len - start);
            self.written -= before - last.get().len();
        }
    }

    /// Adds later edits.
    pub(crate) fn extend(&mut self, base: usize, later: Self) {
        if let Some(len) = later.fixed {
            let kept = later.keep.min(self.length(base));
            self.truncate(base, kept);
            self.truncate(base, len);
        }
        for (offset, data) in later.extents {
            self.write(base, offset, &data);
        }
        if !later.tail.is_empty() {
            self.append(&later.tail);
        }
    }

    /// Length of the file with the edits applied.
    #[must_use]
    pub(crate) fn length(&self, base: usize) -> usize {
        self.body(base) + self.tail.len()
    }

    /// Applies the edits to the base.
    pub(crate) fn apply(&self, view: &mut Vec<u8>) {
        let body = self.body(view.len());
        view.truncate(self.keep);
        view.resize(body, 0);
        for (&offset, data) in &self.extents {
            view[offset..offset + data.len()].copy_from_slice(data);
        }
        view.extend_from_slice(&self.tail);
    }

    /// The single operation that publishes these edits over `base`; `None` if it changes nothing.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn to_op(&self, path: Bytes, base: &[u8]) -> Option<Op> {
        self.publication(path, base, false)
    }

    /// The same; with `is_whole`, the operation has the file's whole content.
    pub(super) fn publication(&self, path: Bytes, base: &[u8], is_whole: bool) -> Option<Op> {
        if self.has_tail() && !self.has_extents() {
            // An append does not depend on the base, so a long log is not copied for each line.
            return Some(Op::Write {
                path,
                offset: u32::try_from(base.len()).unwrap_or(u32::MAX),
                data: Bytes::copy_from_slice(&self.tail),
                truncate: false,
            });
        }
        let mut result = base[..base.len().min(self.keep)].to_vec();
        if self.keep < base.len() {
            // The length is then fixed, so `apply` does not depend on the length of the base.
            debug_assert!(
                self.fixed.is_some(),
                "only truncation drops bytes of the base"
            );
        }
        self.apply(&mut result);
        if result == base {
            return None;
        }
        let edit = (!is_whole).then(|| self.small_edit(base.len(), &result));
        let whole = || (0, Bytes::from(result), true);
        let (offset, data, truncate) = edit.flatten().unwrap_or_else(whole);
        Some(Op::Write {
            path,
            offset: u32::try_from(offset).unwrap_or(u32::MAX),
            data,
            truncate,
        })
    }

    /// The edit as one partial write or truncation, if that is possible. `result`: the edited base.
    fn small_edit(&self, base: usize, result: &[u8]) -> Option<(usize, Bytes, bool)> {
        if let Some(len) = self.fixed {
            let is_cut = self.extents.is_empty() && len == self.keep;
            return is_cut.then(|| (len, Bytes::new(), true));
        }
        let start = self.extents.keys().next().map_or(base, |offset| *offset);
        let end = match self.extents.last_key_value() {
            Some((offset, data)) if self.tail.is_empty() => offset + data.len(),
            _ => result.len(),
        };
        // Of two nodes that fill a new file, one must win as a whole.
        let is_whole = base == 0 && self.extents.contains_key(&0);
        Some((start, Bytes::copy_from_slice(&result[start..end]), is_whole))
    }

    /// Length without the tail.
    fn body(&self, base: usize) -> usize {
        let written = self.extents.last_key_value();
        let written = written.map_or(0, |(offset, data)| offset + data.len());
        self.fixed.unwrap_or(base.max(written))
    }

    /// Gives appended bytes their current position, since the next edit depends on it.
    fn place_tail(&mut self, base: usize) {
        if !self.tail.is_empty() {
            let tail = std::mem::take(&mut self.tail);
            self.insert(self.body(base), &tail);
        }
    }

    fn insert(&mut self, offset: usize, data: &[u8]) {
        let mut end = offset + data.len();
        if let Some(fixed) = &mut self.fixed {
            *fixed = end.max(*fixed);
        }
        let joined: Vec<usize> = self
            .extents
            .range(..=end)
            .rev()
            .take_while(|(start, old)| *start + old.len() >= offset)
            .map(|(start, _)| *start)
            .collect();
        // Ascending now; the first extent may start before the new bytes, and then absorbs them.
        let mut joined = joined.into_iter().rev().peekable();
        let (start, mut bytes) = match joined.next_if(|start| *start <= offset) {
            Some(start) => (start, self.extents.remove(&start).unwrap_or_default()),
            None => (offset, Vec::new()),
        };
        self.written -= bytes.len();
        end = end.max(start + bytes.len());
        for old_start in joined {
            let old = self.extents.remove(&old_start).unwrap_or_default();
            self.written -= old.len();
            end = end.max(old_start + old.len());
            bytes.resize((end - start).max(bytes.len()), 0);
            bytes[old_start - start..old_start - start + old.len()].copy_from_slice(&old);
        }
        bytes.resize(end - start, 0);
        bytes[offset - start..offset - start + data.len()].copy_from_slice(data);
        self.written += bytes.len();
        self.extents.insert(start, bytes);
    }
}
