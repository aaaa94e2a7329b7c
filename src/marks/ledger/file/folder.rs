//! The folder in which a gate stores its marks (each resource's highest token). It has the file `marks`, and the file
//! `lock`, which keeps a second gate out. A new file of marks gets its final name only when it is complete and on the
//! disk.
//!
//! The file `lock` also holds two facts. The text "initialised" shows that the folder was used before, so that lost
//! marks are not mistaken for a first start. One more byte after it is the *journal flag*. The journal lists the
//! resources in use, and after a crash it is trusted only with that flag. The flag is a byte at the end, because a full
//! file system that can't even overwrite a page can still truncate a file.

use std::fs::{self, File, Metadata, OpenOptions, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::disk::{self, MarksFile};
use super::error::{FileOpenError, MarksFileError};

/// A locked folder. The lock ends when this value is dropped, or with the process.
pub(super) struct LockedFolder {
    path: PathBuf,
    lock: File,
    used_before: bool,
    has_journal_flag: bool,
}

impl LockedFolder {
    /// Locks the folder, and makes it if it doesn't exist. A lock file that an earlier run has left behind
    /// does no harm.
    pub(super) fn lock(path: &Path) -> Result<LockedFolder, FileOpenError> {
        let io = |e: io::Error| MarksFileError::from_write("prepare the folder", &e).into_open_error(path);
        create_dir_durably(path).map_err(io)?;
        warn_if_remote(path);
        let file = path.join(LOCK);
        let lock = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(&file)
            .map_err(|e| MarksFileError::from_write("open it", &e).into_open_error(&file))?;
        let used_before = lock_and_check_initialised(&lock, File::try_lock)
            .map_err(|error| error.into_open_error(&file))?;
        let folder = LockedFolder {
            path: absolute_path(path),
            has_journal_flag: has_journal_flag(&lock).map_err(io)?,
            lock,
            used_before,
        };
        folder.discard_unfinished().map_err(io)?;
        Ok(folder)
    }

    /// Keeps gates out of the folder while a program reads the marks, and changes nothing in it. Returns the
    /// path of the file of the marks, and the lock, which is `None` if there is no lock file.
    pub(super) fn lock_shared(path: &Path) -> Result<(PathBuf, Option<File>), FileOpenError> {
        let file = path.join(LOCK);
        let (lock, used_before) = match File::open(&file) {
            Ok(lock) => {
                let used_before = lock_and_check_initialised(&lock, File::try_lock_shared)
                    .map_err(|error| error.into_open_error(&file))?;
                (Some(lock), used_before)
            }
            Err(error) if error.kind() == ErrorKind::NotFound => (None, false),
            Err(error) => return Err(MarksFileError::from_read("open it", &error).into_open_error(&file)),
        };
        let marks = path.join(MARKS);
        if holds_marks(&marks, used_before)? {
            return Ok((marks, lock));
        }
        Err(FileOpenError::Absent {
            folder: path.to_owned(),
        })
    }

    /// The path of the file of the marks.
    pub(super) fn marks(&self) -> PathBuf {
        self.path.join(MARKS)
    }

    /// Whether the file of the marks exists. False means that this folder never held one.
    pub(super) fn holds_marks(&self) -> Result<bool, FileOpenError> {
        holds_marks(&self.marks(), self.used_before)
    }

    /// The path at which a new file of marks is built, before [`LockedFolder::replace`] gives it its final name.
    pub(super) fn unfinished(&self) -> PathBuf {
        self.path.join(UNFINISHED)
    }

    /// Removes an incomplete file of marks that an earlier run has left. It never had the final name, so nothing in
    /// it was ever acknowledged.
    pub(super) fn discard_unfinished(&self) -> io::Result<()> {
        match fs::remove_file(self.unfinished()) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Gives the new file of marks its final name. The file must be complete and on the disk. The name is durable
    /// after [`LockedFolder::sync`].
    pub(super) fn replace(&self) -> io::Result<()> {
        fs::rename(self.unfinished(), self.marks())
    }

    /// Checks that the next start would find the open lock file and the open marks. If somebody removes or
    /// renames the folder of a running gate, that gate's later changes are lost, and a second gate could start
    /// at the old path without marks.
    pub(super) fn check_in_place(&self, marks: &MarksFile) -> Result<(), MarksFileError> {
        check_in_place(&self.path.join(LOCK), self.lock.metadata())?;
        check_in_place(&self.marks(), marks.metadata())
    }

    /// Durably records that the folder was used. Call this after the marks have their final name, and before
    /// anything relies on them.
    pub(super) fn mark_initialised(&mut self) -> Result<(), MarksFileError> {
        if self.used_before {
            return Ok(());
        }
        let signed = self
            .lock
            .write_all(INITIALISED)
            .and_then(|()| self.lock.sync_all())
            .and_then(|()| self.sync());
        signed.map_err(|e| MarksFileError::from_write("write to the lock file", &e))?;
        self.used_before = true;
        Ok(())
    }

    pub(super) fn has_journal_flag(&self) -> bool {
        self.has_journal_flag
    }

    /// Sets or clears the journal flag. It does no harm if that fails, or doesn't reach the disk.
    pub(super) fn set_journal_flag(&mut self, has_journal_flag: bool) {
        if has_journal_flag != self.has_journal_flag
            && self
                .lock
                .set_len(INITIALISED.len() as u64 + u64::from(has_journal_flag))
                .is_ok()
        {
            self.has_journal_flag = has_journal_flag;
        }
    }

    /// Durably clears the journal flag.
    pub(super) fn clear_journal_flag(&mut self) -> io::Result<()> {
        if has_journal_flag(&self.lock)? {
            self.lock.set_len(INITIALISED.len() as u64)?;
        }
        self.has_journal_flag = false;
        self.lock.sync_all()
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        File::open(&self.path)?.sync_all()
    }
}

/// Locks the lock file. Returns true if it shows that the folder was used before. A half-written text counts too.
fn lock_and_check_initialised(
    lock: &File,
    attempt: fn(&File) -> Result<(), TryLockError>,
) -> Result<bool, MarksFileError> {
    disk::lock(lock, attempt)?;
    let metadata = lock.metadata();
    metadata
        .map(|metadata| metadata.len() > 0)
        .map_err(|e| MarksFileError::from_read("read it", &e))
}

fn has_journal_flag(lock: &File) -> io::Result<bool> {
    Ok(lock.metadata()?.len() > INITIALISED.len() as u64)
}

/// Whether the file of the marks exists. It is an error if the file is gone from a folder that was used before,
/// because then marks are lost.
fn holds_marks(file: &Path, used_before: bool) -> Result<bool, FileOpenError> {
    let state = match fs::metadata(file) {
        Ok(metadata) if metadata.len() > 0 => return Ok(true),
        Ok(_) => "empty",
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Err(MarksFileError::from_read("read its metadata", &error).into_open_error(file));
        }
        Err(_) if used_before => "missing",
        Err(_) => return Ok(false),
    };
    Err(FileOpenError::Missing {
        file: file.to_owned(),
        state,
    })
}

/// The absolute path. If the working directory is renamed later, a relative path would still lead to the old
/// files, and [`LockedFolder::check_in_place`] would not notice it.
fn absolute_path(path: &Path) -> PathBuf {
    let absolute = std::path::absolute(path);
    // The absolute path doesn't work if this process may not enter a folder above the working directory.
    let absolute = absolute.ok().filter(|absolute| absolute.is_dir());
    absolute.unwrap_or_else(|| path.to_owned())
}

/// Checks that the open file is still the one at `path`. If its metadata can't be read, the check fails.
fn check_in_place(path: &Path, open: io::Result<Metadata>) -> Result<(), MarksFileError> {
    let what = match (open, fs::metadata(path)) {
        (Err(error), _) => format!("the metadata of the open file can't be read: {error}"),
        (Ok(open), _) if open.nlink() == 0 => "the open file was removed".into(),
        (Ok(open), Ok(found)) if (open.dev(), open.ino()) == (found.dev(), found.ino()) => return Ok(()),
        (Ok(_), Ok(_)) => "another file has replaced the open file".into(),
        (Ok(_), Err(error)) => format!("the open file is not found there any more: {error}"),
    };
    let folder = path.parent().unwrap_or(path);
    Err(MarksFileError::Displaced(format!(
        "{}: {what}; the folder {} or the file in it was removed, renamed or replaced while this gate was running",
        path.display(),
        folder.display()
    )))
}

/// Like [`fs::create_dir_all`], but durable.
fn create_dir_durably(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_dir_durably(parent)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists || !path.is_dir() => Err(error),
        _ => File::open(parent)?.sync_all(),
    }
}

fn warn_if_remote(path: &Path) {
    if let Some(kind) = remote_file_system(path) {
        tracing::warn!(
            folder = %path.display(),
            kind,
            "the marks are on a file system whose locks and fsync may not be reliable; use a local disk"
        );
    }
}

fn remote_file_system(path: &Path) -> Option<&'static str> {
    // The field has another width on other targets.
    #[allow(clippy::unnecessary_cast)]
    let magic = rustix::fs::statfs(path).ok()?.f_type as i64 & 0xffff_ffff;
    match magic {
        0x6969 => Some("nfs"),
        0x517b => Some("smb"),
        0xff53_4d42 => Some("cifs"),
        0xfe53_4d42 => Some("smb2"),
        0x6573_5546 => Some("fuse"),
        0x0102_1997 => Some("9p"),
        0x00c3_6400 => Some("ceph"),
        _ => None,
    }
}

const LOCK: &str = "lock";
const MARKS: &str = "marks";
const UNFINISHED: &str = "marks.new";
const INITIALISED: &[u8] = b"initialised\n";
