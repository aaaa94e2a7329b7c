//! A copy-on-write storage backend for the embedded database redb: reads come from the file, and writes stay in memory.
//!
//! redb repairs its file when it opens it after a crash. With this backend, a program that only reads the marks
//! leaves the file as it was, and can be killed at any moment.

use std::collections::HashMap;
use std::io;

use parking_lot::Mutex;
use redb::{BackendError, StorageBackend};

use super::disk::MarksFile;
use super::error::MarksFileError;

/// A file with changes that are in memory only.
#[derive(Debug)]
pub(super) struct MemoryOverlay {
    disk: MarksFile,
    changes: Mutex<OverlayChanges>,
}

#[derive(Debug)]
struct OverlayChanges {
    /// The length that the file would have after the changes.
    len: u64,
    /// How many bytes of the real file are still visible. The rest was truncated.
    visible_file_len: u64,
    /// The changed pages, which replace those of the file.
    pages: HashMap<u64, OverlayPage>,
}

type OverlayPage = Box<[u8; PAGE]>;

impl MemoryOverlay {
    pub(super) fn over(disk: MarksFile) -> Result<MemoryOverlay, MarksFileError> {
        let len = disk
            .len()
            .map_err(|e| MarksFileError::from_read("read its size", &e.into()))?;
        let changes = Mutex::new(OverlayChanges {
            len,
            visible_file_len: len,
            pages: HashMap::new(),
        });
        Ok(MemoryOverlay { disk, changes })
    }

    fn page(&self, changes: &OverlayChanges, number: u64) -> io::Result<OverlayPage> {
        if let Some(page) = changes.pages.get(&number) {
            return Ok(page.clone());
        }
        let mut page = Box::new([0; PAGE]);
        let start = number * PAGE as u64;
        let of_the_file = changes.visible_file_len.saturating_sub(start).min(PAGE as u64) as usize;
        self.disk.read(start, &mut page[..of_the_file])?;
        Ok(page)
    }
}

impl StorageBackend for MemoryOverlay {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.changes.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        let changes = self.changes.lock();
        check_bounds(offset, out.len(), changes.len)?;
        for (number, at, piece) in pieces(offset, out.len()) {
            let page = self.page(&changes, number)?;
            out[piece.clone()].copy_from_slice(&page[at..at + piece.len()]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        let last = len / PAGE as u64;
        let used = (len % PAGE as u64) as usize;
        if len < changes.len {
            changes.visible_file_len = changes.visible_file_len.min(len);
            changes.pages.retain(|number, _| number * (PAGE as u64) < len);
            // When the file grows again, the truncated part must read as zeros.
            if let Some(page) = changes.pages.get_mut(&last) {
                page[used..].fill(0);
            }
        }
        changes.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let mut changes = self.changes.lock();
        check_bounds(offset, data.len(), changes.len)?;
        for (number, at, piece) in pieces(offset, data.len()) {
            let mut page = self.page(&changes, number)?;
            page[at..at + piece.len()].copy_from_slice(&data[piece]);
            changes.pages.insert(number, page);
        }
        Ok(())
    }
}

fn check_bounds(offset: u64, len: usize, end: u64) -> io::Result<()> {
    match offset.checked_add(len as u64) {
        Some(last) if last <= end => Ok(()),
        Some(_) | None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

/// Splits a range of bytes at the page boundaries. Each piece has its page's number, its offset in that
/// page, and its position in the range.
fn pieces(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        let place = offset + done as u64;
        let at = (place % PAGE as u64) as usize;
        let piece = done..len.min(done + PAGE - at);
        done = piece.end;
        (!piece.is_empty()).then_some((place / PAGE as u64, at, piece))
    })
}

const PAGE: usize = 4096;

#[cfg(test)]
mod tests {
    use std::fs;

    use redb::StorageBackend as _;

    use super::{MarksFile, MemoryOverlay};

    fn over(content: &[u8]) -> (tempfile::TempDir, MemoryOverlay) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("store");
        let disk = MarksFile::create(&path).unwrap();
        disk.set_len(content.len() as u64).unwrap();
        disk.write(0, content).unwrap();
        drop(disk);
        let overlay = MemoryOverlay::over(MarksFile::open_read_only(&path).unwrap()).unwrap();
        (folder, overlay)
    }

    fn read(overlay: &MemoryOverlay, offset: u64, len: usize) -> Vec<u8> {
        let mut out = vec![0; len];
        overlay.read(offset, &mut out).unwrap();
        out
    }

    #[test]
    fn what_is_written_is_read_back_and_the_file_stays() {
        let content: Vec<u8> = (0..10_000_u32).map(|n| (n % 251) as u8).collect();
        let (folder, overlay) = over(&content);
        let before = fs::read(folder.path().join("store")).unwrap();
        assert_eq!(read(&overlay, 0, 10_000), content);
        let mut expected = content;
        expected[4_000..8_200].fill(7);
        overlay.write(4_000, &[7; 4_200]).unwrap();
        assert_eq!(read(&overlay, 0, 10_000), expected);
        overlay.sync_data().unwrap();
        drop(overlay);
        assert_eq!(fs::read(folder.path().join("store")).unwrap(), before);
    }

    #[test]
    fn what_was_cut_off_comes_back_as_zeros() {
        let (_folder, overlay) = over(&[5; 9_000]);
        overlay.write(8_500, &[6; 500]).unwrap();
        overlay.set_len(8_600).unwrap();
        assert!(overlay.read(8_600, &mut [0]).is_err());
        overlay.set_len(20_000).unwrap();
        assert_eq!(read(&overlay, 8_598, 4), [6, 6, 0, 0]);
        assert_eq!(read(&overlay, 8_999, 11_001), vec![0; 11_001]);
        overlay.set_len(4_000).unwrap();
        overlay.set_len(4_200).unwrap();
        assert_eq!(read(&overlay, 3_999, 201), [&[5][..], &[0; 200]].concat());
        assert!(overlay.write(4_199, &[1; 2]).is_err());
        assert_eq!(overlay.len().unwrap(), 4_200);
    }
}
