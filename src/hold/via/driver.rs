//! Recognises the drivers that insist on TLS by default, by a text in the client's program or libraries.
//!
//! A local port must offer TLS before the client has named its driver, and the offer would break some other drivers.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;

use memchr::memmem;
use parking_lot::Mutex;
use tokio::task::spawn_blocking;

use super::opening::Link;
use super::{Port, peer};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Driver {
    /// Go's lib/pq.
    LibPq,
    /// MariaDB's Connector/C from 3.4.1 on, which the programs of MariaDB 11.4 and later contain.
    MariadbConnector,
}

/// A file's device and inode, and the time of its last change.
type FileVersion = (u64, u64, i64);

impl Driver {
    /// False also if the client is no process of the job, or hides its files.
    pub(super) async fn is_in(self, client: &Link, port: &Port) -> bool {
        let Some(peer) = client.stream.peer_address() else {
            return false;
        };
        let port = port.id.number;
        let search = move || {
            let files = self.possible_files(peer, port);
            files.iter().any(|file| self.is_in_file(file).unwrap_or(false))
        };
        spawn_blocking(search).await.unwrap_or(false)
    }

    fn possible_files(self, peer: SocketAddr, port: u16) -> Vec<File> {
        match self {
            Driver::LibPq => Vec::from_iter(peer::program(peer, port)),
            // All libraries of a process can have gigabytes.
            Driver::MariadbConnector => {
                peer::mapped_code(peer, port, &["maria", "mysql"]).unwrap_or_default()
            }
        }
    }

    fn is_in_file(self, file: &File) -> io::Result<bool> {
        static KNOWN: Mutex<BTreeMap<(Driver, FileVersion), bool>> = Mutex::new(BTreeMap::new());
        let about = file.metadata()?;
        let key = (self, (about.dev(), about.ino(), about.ctime_nsec()));
        let mut known = KNOWN.lock();
        if let Some(found) = known.get(&key) {
            return Ok(*found);
        }
        Ok(*known
            .entry(key)
            .or_insert(contains(file, self.text().as_bytes())?))
    }

    /// An error that only this driver has. Our own program must not contain it in one piece.
    fn text(self) -> String {
        let text = match self {
            Driver::LibPq => "pq:_SSL_is_not_enabled_on_the_server",
            Driver::MariadbConnector => "failure:_The_certificate_is_NOT_trusted",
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
