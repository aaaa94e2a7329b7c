//! The errors of the ledger in a folder, where a gate stores its marks (each resource's highest token).
//! [`MarksFileError`] is used inside the ledger. If the ledger can't be opened, it becomes a [`FileOpenError`], whose
//! text tells the operator what to do.

use std::io;
use std::path::{Path, PathBuf};

use crate::marks::ledger::LedgerError;

/// Why the ledger in a folder can't be opened. Each text names the file, and says what to do.
#[derive(Debug, thiserror::Error)]
pub enum FileOpenError {
    /// Another gate uses the folder.
    #[error("{}: another gate has these marks open; stop it, or give this one a folder of its own", .folder.display())]
    InUse {
        /// The folder.
        folder: PathBuf,
    },
    /// The folder never held marks, so there is nothing to read.
    #[error("{}: no gate has ever kept marks here; look at store.path, which is taken from the folder that fencegate is started in", .folder.display())]
    Absent {
        /// The folder.
        folder: PathBuf,
    },
    /// The folder was used before, and the marks are gone.
    #[error("{}: the file is {state}, but this folder was in use before; {RECOVERY_HINT}", .file.display())]
    Missing {
        /// The file that should hold the marks.
        file: PathBuf,
        /// "missing" or "empty".
        state: &'static str,
    },
    /// The marks can't be trusted.
    #[error("{}: the marks are damaged: {what}; {RECOVERY_HINT}", .file.display())]
    Damaged {
        /// The file of the marks.
        file: PathBuf,
        /// What is wrong with it.
        what: String,
    },
    /// Another version of this program has written the file.
    #[error("{}: the marks have format {found}, which this version of fencegate does not know; run the version that wrote it, or a newer one", .file.display())]
    Version {
        /// The file of the marks.
        file: PathBuf,
        /// The file's format.
        found: u32,
    },
    /// There is no room to record that this run has begun.
    #[error("{}: no room on the device ({what}); free some space and start again", .file.display())]
    Full {
        /// The file of the marks, or its folder.
        file: PathBuf,
        /// The failed system call.
        what: String,
    },
    /// A system call failed.
    #[error("{}: {what}; repair the device or the permissions and start again", .file.display())]
    Io {
        /// The file or folder.
        file: PathBuf,
        /// The failed system call and its error.
        what: String,
    },
}

/// The hint in errors about unreadable marks. It describes the only safe way to recover: with an older copy of the
/// marks, the gate would admit stale tokens.
pub(super) const RECOVERY_HINT: &str = "repair the disk; or, once no client holds a lock from before or the token \
     source has been raised above every token ever issued, move the folder away and run `fencegate store create` \
     (never put back an older copy: it would admit stale tokens)";

/// What went wrong with the file of the marks.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum MarksFileError {
    /// There is no room on the device. That can change.
    #[error("{0}")]
    Full(String),
    /// A system call failed, so it is not known what the disk holds.
    #[error("{0}")]
    Broken(String),
    /// The disk does not hold what was written.
    #[error("{0}")]
    Damaged(String),
    /// The file has another format.
    #[error("its format {0} is unknown")]
    Version(u32),
    /// The open files were moved, removed or replaced, so the next start may not find what is
    /// written to them.
    #[error("{0}")]
    Displaced(String),
    /// Another process has the file open.
    #[error("another gate has it open")]
    InUse,
}

impl MarksFileError {
    pub(super) fn damaged(what: impl Into<String>) -> MarksFileError {
        MarksFileError::Damaged(what.into())
    }

    pub(super) fn from_write(call: &str, error: &io::Error) -> MarksFileError {
        let text = format!("{call}: {error}");
        match error.raw_os_error() {
            Some(libc::ENOSPC | libc::EDQUOT | libc::EFBIG) => MarksFileError::Full(text),
            _ => MarksFileError::Broken(text),
        }
    }

    pub(super) fn from_read(call: &str, error: &io::Error) -> MarksFileError {
        MarksFileError::Broken(format!("{call}: {error}"))
    }

    /// Converts this to the error that the callers of an open ledger get.
    pub(super) fn to_ledger_error(&self) -> LedgerError {
        match self {
            MarksFileError::Full(what) => LedgerError::Full(what.clone()),
            other => LedgerError::Failed(other.to_string()),
        }
    }

    /// Converts this to the error for a program that opens the ledger in `file`.
    pub(super) fn into_open_error(self, file: &Path) -> FileOpenError {
        let file = file.to_owned();
        match self {
            MarksFileError::Full(what) => FileOpenError::Full { file, what },
            MarksFileError::Broken(what) | MarksFileError::Displaced(what) => {
                FileOpenError::Io { file, what }
            }
            MarksFileError::Damaged(what) => FileOpenError::Damaged { file, what },
            MarksFileError::Version(found) => FileOpenError::Version { file, found },
            MarksFileError::InUse => FileOpenError::InUse {
                folder: file.parent().map_or(file.clone(), Path::to_owned),
            },
        }
    }
}
