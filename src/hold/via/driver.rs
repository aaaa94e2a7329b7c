//! Recognises the database drivers that insist on TLS by default. `hold` relays the connections of the user's command
//! through a local port, and that port offers TLS only to these drivers. The offer would break some others.
//!
//! The port has to decide before the client has named its driver. So this searches the client's executable and
//! libraries for a text that only that driver has.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;

use memchr::memmem;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::peer;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TlsOnlyDriver {
    /// Go's lib/pq.
    LibPq,
    /// `mariadb`, `mariadb-dump` and the other client programs of MariaDB 11.4 or newer.
    MariadbProgram,
}

/// A file's device and inode, and the seconds and nanoseconds of its last change.
type FileVersion = (u64, u64, i64, i64);

impl TlsOnlyDriver {
    /// Whether the process contains this driver. Also false if the process is unknown, or its files can't be read.
    pub(super) async fn is_in(self, process: Option<i32>) -> bool {
        let Some(process) = process else {
            return false;
        };
        let search = move || {
            let files = self.possible_files(process);
            files.iter().any(|file| self.is_in_file(file).unwrap_or(false))
        };
        spawn_blocking(search).await.unwrap_or(false)
    }

    fn possible_files(self, process: i32) -> Vec<File> {
        match self {
            TlsOnlyDriver::LibPq => Vec::from_iter(peer::program(process)),
            // Search the mapped files. Under an emulator or a loader, the process's executable is not the client
            // program.
            TlsOnlyDriver::MariadbProgram => {
                peer::mapped_code(process, &["maria", "mysql"]).unwrap_or_default()
            }
        }
    }

    fn is_in_file(self, file: &File) -> io::Result<bool> {
        static KNOWN: Mutex<BTreeMap<(TlsOnlyDriver, FileVersion), bool>> = Mutex::new(BTreeMap::new());
        let about = file.metadata()?;
        let key = (
            self,
            (about.dev(), about.ino(), about.ctime(), about.ctime_nsec()),
        );
        let mut known = KNOWN.lock();
        if let Some(found) = known.get(&key) {
            return Ok(*found);
        }
        Ok(*known
            .entry(key)
            .or_insert(contains(file, self.text().as_bytes())?))
    }

    /// The text that identifies the driver. It is stored with underscores, so that our own executable doesn't
    /// contain it.
    fn text(self) -> String {
        let text = match self {
            // The driver's error for a server without TLS.
            TlsOnlyDriver::LibPq => "pq:_SSL_is_not_enabled_on_the_server",
            // The help text of --ssl-fp. That option came with the same version as the demand for TLS.
            TlsOnlyDriver::MariadbProgram => "Server_certificate_fingerprint",
        };
        text.replace('_', " ")
    }
}

fn contains(file: &File, text: &[u8]) -> io::Result<bool> {
    let mut window = Vec::new();
    while file.take(1 << 20).read_to_end(&mut window)? > 0 {
        if memmem::find(&window, text).is_some() {
            return Ok(true);
        }
        window.drain(..window.len().saturating_sub(text.len()));
    }
    Ok(false)
}
