//! Lets writes bypass the kernel's pages, so that each arrives in one piece.
//!
//! The kernel cuts a write through its pages at the end of the first one, and does not say that more follows. So an
//! append would be two changes, and another node's could come in between. `F_SETFL` can make any handle append, without
//! a request, so all writers use direct I/O.
//!
//! Before Linux 6.6, such a handle cannot have a shared mapping. There, one that can read and write keeps the pages,
//! unless it is opened to append.
//!
//! Not every kernel drops the pages that a direct write concerns, and a reader can fill them again meanwhile. So if the
//! kernel may have any, they are dropped before the write, which stores those that a mapping has changed, and after it.
//! The last page is filled with zeros, so the kernel must not learn of a greater size before that either. And a page
//! that a mapping changes between the two may lack the write, which storing it must not undo.

use super::{Attr, Fs, Halt, known::Known, open::State};

impl State {
    /// The pages that a mapping has changed at this offset, with the direct writes that are under way.
    pub(super) fn with_direct_writes(&self, offset: usize, pages: &[u8]) -> Vec<u8> {
        let (published, mut pages) = (self.entry.data(), pages.to_vec());
        let content = self.view.as_deref().unwrap_or(&published);
        let limit = content.len().min(offset + pages.len());
        for writing in self.handles.values().map(|it| &it.writing) {
            let both = writing.start.max(offset)..writing.end.min(limit);
            if !both.is_empty() {
                pages[both.start - offset..both.end - offset].copy_from_slice(&content[both]);
            }
        }
        pages
    }
}

impl Known {
    /// Whether the writes of a handle with these flags are to bypass the pages.
    pub(super) fn writes_directly(&self, flags: i32) -> bool {
        match flags & libc::O_ACCMODE {
            libc::O_RDONLY => false,
            libc::O_RDWR => self.maps_direct_files || flags & libc::O_APPEND != 0,
            _ => true,
        }
    }

    /// The kernel may fill a page of an inode.
    pub(super) fn note_pages(&mut self, ino: u64) {
        if let Some(it) = self.get_mut(ino) {
            it.pages.are_filled = true;
        }
    }

    /// Passes on the attributes of an inode, unless they would let a reader see the zeros in an outdated page.
    pub(super) fn check_pages(&self, ino: u64, attr: Attr) -> Result<Attr, Halt> {
        let pages = self
            .get(ino)
            .map(|it| &it.pages)
            .filter(|it| it.may_exist());
        match pages.and_then(|it| it.valid_len) {
            Some(len) if attr.size > len => Err(Halt::Pages(ino)),
            _ => Ok(attr),
        }
    }
}

impl Fs {
    /// Records that the kernel allows shared mappings with direct I/O.
    pub(crate) fn allow_direct_mappings(&self) {
        self.known().maps_direct_files = true;
    }

    /// Whether the writes of a handle to a file of the tree bypass the pages.
    pub(crate) fn writes_directly(&self, handle: u64) -> bool {
        self.open.file(handle).is_ok_and(|it| it.writes_directly)
    }

    /// Records that a direct write to an inode begins. The kernel makes one at a time.
    pub(crate) fn begin_direct_write(&self, ino: u64) {
        let mut known = self.known();
        let len = self.size_of(&known, ino);
        if let Some(it) = known.get_mut(ino) {
            it.pages.valid_len = Some(len);
        }
    }

    /// Records that it is about to be answered.
    pub(crate) fn end_direct_write(&self, ino: u64, handle: u64) {
        if let Some(it) = self.known().get_mut(ino) {
            it.pages.valid_len = None;
        }
        if let Ok(open) = self.open.file(handle)
            && let Some(used) = open.file.state().handles.get_mut(&handle)
        {
            used.writing = 0..0;
        }
    }

    /// Whether the kernel may have pages of an inode.
    pub(crate) fn has_pages(&self, ino: u64) -> bool {
        self.known().get(ino).is_some_and(|it| it.pages.may_exist())
    }

    /// Has the kernel drop them. This waits for requests, so it is not for a thread that serves any. Nor is it for a write
    /// through the pages, which has locked one.
    pub(crate) fn drop_pages(&self, ino: u64) {
        let mut known = self.known();
        let (len, kernel) = (self.size_of(&known, ino), known.kernel());
        let Some(it) = known.get_mut(ino).filter(|it| it.pages.may_exist()) else {
            return;
        };
        it.pages.are_filled = false;
        it.pages.drops += 1;
        drop(known);
        if let Some(kernel) = kernel {
            self.disturbing(ino, None, || kernel.drop_pages(ino));
        }
        if let Some(it) = self.known().get_mut(ino) {
            it.pages.drops = it.pages.drops.saturating_sub(1);
            it.pages.valid_len = it.pages.valid_len.map(|valid| valid.max(len));
        }
    }

    fn size_of(&self, known: &Known, ino: u64) -> u64 {
        self.attr_in(known, ino).map_or(0, |attr| attr.size)
    }
}
