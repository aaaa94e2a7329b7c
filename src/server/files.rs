//! The system's limits on files: how many may be open, and how large a file may be.
//!
//! Each connection is an open file. If the process reached the limit, requests under way could fail. So the
//! limit is divided at the start between clients, backends and the admin address. When the share of the
//! clients is used up, new clients wait.

use std::io;

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the limit on open files as far as the system allows, and returns it. Many systems start a process
/// with 1024, which is too few.
pub(crate) fn raise_limit() -> io::Result<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit)?;
    }
    Ok(limit.current.unwrap_or(u64::MAX))
}

/// How many open files each part of the process may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FileBudget {
    /// Connections of clients.
    pub(crate) clients: usize,
    /// Connections to backends.
    pub(crate) backends: usize,
    /// Connections to the admin address.
    pub(crate) admin: usize,
    /// Pipes of the kernel for long streams over plain TCP. Each pipe is two files.
    pub(crate) pipes: usize,
}

/// For files that are open for a short time: to read a folder or a certificate, or to resolve a name.
const SHORT_LIVED_FILES: usize = 32;
const ADMIN_MAX: usize = 256;
/// A bound for systems without a limit, so that the sums below can't overflow.
const FILES_MAX: usize = 1 << 30;
const PIPES_MAX: usize = 128;

impl FileBudget {
    /// Divides `files_max` files, of which `open` are already open and stay open.
    pub(crate) fn of(files_max: u64, open: usize) -> FileBudget {
        let files_max = usize::try_from(files_max).unwrap_or(usize::MAX).min(FILES_MAX);
        let free = files_max.saturating_sub(open + SHORT_LIVED_FILES);
        let admin = (free / 8).clamp(4, ADMIN_MAX);
        let pipes = (free / 32).min(PIPES_MAX);
        let pairs = free.saturating_sub(admin + 2 * pipes) / 2;
        FileBudget {
            clients: pairs.max(1),
            backends: pairs.max(1),
            admin,
            pipes,
        }
    }
}

/// How many files are open now.
pub(crate) fn count_open_files() -> usize {
    // Without /proc, assume more files than a start opens.
    std::fs::read_dir("/proc/self/fd").map_or(64, Iterator::count)
}

/// After this call, a write beyond the limit on the size of a file (`ulimit -f`, systemd's `LimitFSIZE`)
/// fails as on a full disk. Without it, the system would kill the process in the middle of such a write, with
/// all requests in flight.
pub fn outlive_size_limit() {
    // SAFETY: the call installs no handler, and no memory is involved.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
}

#[cfg(test)]
mod tests {
    use super::{FILES_MAX, FileBudget, SHORT_LIVED_FILES};

    #[test]
    fn the_shares_never_add_up_to_more_than_there_is() {
        for files_max in (100..3000).chain([65_536, 1 << 20, u64::MAX]) {
            let shares = FileBudget::of(files_max, 30);
            let used =
                shares.clients + shares.backends + shares.admin + 2 * shares.pipes + 30 + SHORT_LIVED_FILES;
            assert!(used as u64 <= files_max, "{files_max}: {shares:?}");
            assert!(
                shares.clients * 3 > (files_max as usize).min(FILES_MAX).saturating_sub(100),
                "{files_max}: {shares:?}"
            );
        }
    }
}
