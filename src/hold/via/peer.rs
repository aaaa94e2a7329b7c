//! Identifies the local process that has connected to a port of `hold`, and decides whether it may use the port.
//!
//! A port adds the lock's token to every request. It is meant for the job, which is the user's command that `hold`
//! runs. It must not serve other users, or processes that an older job has left behind.
//! The client's socket is found by sock_diag(7) or in `/proc`, and its process by the open files in `/proc`.

mod descriptors;

use std::fs;
use std::io::{self, Read};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, Instant};

use memchr::memmem;
use parking_lot::Mutex;
use socket2::Type;
use tokio::task::spawn_blocking;

use self::descriptors::{UsedDescriptors, find_in_job, has_open};
use super::LocalPort;
use super::opening::RelaySocket;
use crate::decide::rules::BY_LOCK;
use crate::hold::presented::VARIABLES;
use crate::hold::processes::{descendants, entries, with_owner_fallback};
use crate::hold::term::FOLLOWER_VARIABLE;

/// The client's end of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct ClientSocket {
    user: u32,
    /// Zero if the client has closed the socket.
    inode: u64,
}

/// Why a client may not use a local port.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum ClientDeniedError {
    #[error("the client can't be checked: {0}")]
    Unchecked(String),
    #[error("the client had closed it before it was checked")]
    Closed,
    #[error("the client is a process of another user, and not of the job")]
    OtherUser,
    #[error("process {0} has the token of another lock")]
    OtherLock(i32),
}

/// Decides which clients may use the local ports. A check takes microseconds.
#[derive(Debug)]
pub(super) struct ClientFilter {
    /// The value in this job's environment: its token, its list of tokens, or its random id under `--follow`.
    token: String,
    other_jobs: Mutex<OtherJobs>,
}

/// Processes that have the token of another lock.
#[derive(Debug, Default)]
struct OtherJobs {
    ids: Vec<i32>,
    found_at: Option<Instant>,
}

impl ClientFilter {
    pub(super) fn new(token: String) -> ClientFilter {
        ClientFilter {
            token,
            other_jobs: Mutex::default(),
        }
    }

    /// Checks that the client at `peer`, which has connected to the local `port`, is a process of this user or of the job.
    ///
    /// A process that an earlier `hold` left behind may still write to its old port number, which can belong to
    /// this `hold` now. Such a process has another token in its environment, and is refused.
    ///
    /// # Errors
    /// Why the client is refused.
    pub(super) fn admit(&self, peer: SocketAddr, port: u16) -> Result<(), ClientDeniedError> {
        let socket = find(peer, port).map_err(|error| ClientDeniedError::Unchecked(error.to_string()))?;
        let socket = socket.ok_or(ClientDeniedError::Closed)?;
        if socket.user != rustix::process::geteuid().as_raw() {
            return match descendants()
                .iter()
                .any(|process| may_own_socket(process.id, socket))
            {
                true => Ok(()),
                false if is_open(peer, port) => Err(ClientDeniedError::OtherUser),
                false => Err(ClientDeniedError::Closed),
            };
        }
        match self.find_other_job(socket.inode) {
            Some(id) => Err(ClientDeniedError::OtherLock(id)),
            None => Ok(()),
        }
    }

    /// Finds a process outside this job that has this socket open, and has another token in its environment. Such
    /// processes are rare and their list is cached, so this costs little.
    fn find_other_job(&self, inode: u64) -> Option<i32> {
        let mut known = self.other_jobs.lock();
        if known.found_at.is_none_or(|at| at.elapsed() > CACHE_TIME) {
            // Skip the search for our own clients. `verify` opens a port for each request, and on a busy host the
            // searches would outlast its lease.
            let own_id = std::process::id().cast_signed();
            if has_open(own_id, inode) {
                return None;
            }
            let mut own: Vec<i32> = descendants().iter().map(|process| process.id).collect();
            own.push(own_id);
            known.ids = entries("/proc")
                .filter_map(|entry| entry.file_name().to_str()?.parse().ok())
                .filter(|id| !own.contains(id))
                .filter(|&id| token_of(id).is_some_and(|token| token != self.token.as_bytes()))
                .collect();
            known.found_at = Some(Instant::now());
        }
        known.ids.iter().copied().find(|&id| has_open(id, inode))
    }
}

/// Whether the client still has its end of the connection open.
pub(super) fn is_open(peer: SocketAddr, port: u16) -> bool {
    find(peer, port).is_ok_and(|socket| socket.is_some())
}

/// The client's process, if it is one of the job. The search may be long, so another thread does it.
pub(super) async fn process_of(client: &RelaySocket, port: &LocalPort) -> Option<i32> {
    let peer = client.stream.peer_address()?;
    let port = port.id.number;
    spawn_blocking(move || find_job_process(peer, port)).await.ok()?
}

/// Opens the executable of a process.
pub(super) fn program(id: i32) -> Option<fs::File> {
    with_owner_fallback(id, || fs::File::open(format!("/proc/{id}/exe"))).ok()
}

/// Opens the executable and the libraries of a process whose paths have one of these words.
pub(super) fn mapped_code(id: i32, words: &[&str]) -> Option<Vec<fs::File>> {
    let maps = with_owner_fallback(id, || fs::read(format!("/proc/{id}/maps"))).ok()?;
    let maps = String::from_utf8_lossy(&maps);
    let code = maps.lines().filter(|line| line.contains(" r-xp "));
    // After a package upgrade the mapped file is deleted, so the new file at its path is used.
    let paths = code.filter_map(|line| Some(line.split_once('/')?.1.trim_end_matches(" (deleted)")));
    let wanted = paths.filter(|path| words.iter().any(|word| path.contains(word)));
    let open = |path| with_owner_fallback(id, || fs::File::open(format!("/proc/{id}/root/{path}"))).ok();
    Some(wanted.filter_map(open).collect())
}

/// The client's command line, if the client is a process of the job.
pub(super) fn command_line(peer: SocketAddr, port: u16) -> Option<Vec<u8>> {
    let line = fs::read(format!("/proc/{}/cmdline", find_job_process(peer, port)?));
    // The file is empty if the process has just ended.
    line.ok().filter(|line| !line.is_empty())
}

pub(super) fn find_job_process(peer: SocketAddr, port: u16) -> Option<i32> {
    static USED: UsedDescriptors = UsedDescriptors::new();
    let inode = find(peer, port).ok()??.inode;
    USED.find_owner(inode, || descendants().iter().map(|process| process.id).collect())
}

/// Finds the client's socket, unless the client has closed it.
fn find(peer: SocketAddr, port: u16) -> io::Result<Option<ClientSocket>> {
    // The ports listen on 127.0.0.1 only.
    let SocketAddr::V4(peer) = peer else {
        return Ok(None);
    };
    let socket = query_sock_diag(peer, port).or_else(|_not_allowed| search_tables(peer, port))?;
    Ok(socket.filter(|socket| socket.inode != 0))
}

/// Finds the socket in the kernel's TCP tables. They list every connection of the machine, so this is slower than
/// [`query_sock_diag`]. They are read below `/proc/self`, because systemd's `ProcSubset=pid` hides `/proc/net`.
fn search_tables(peer: SocketAddrV4, port: u16) -> io::Result<Option<ClientSocket>> {
    let own = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
    // A table can skip a line if other sockets are closed while it is read.
    for _ in 0..2 {
        let table = fs::read("/proc/self/net/tcp")?;
        let found = find_line(&table, [peer, own].map(as_ipv4)).or_else(|| {
            // Java reaches 127.0.0.1 with an IPv6 socket. A kernel without IPv6 lacks this table.
            let table = fs::read("/proc/self/net/tcp6").ok()?;
            find_line(&table, [peer, own].map(as_ipv6))
        });
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Asks the kernel for one socket, by sock_diag(7). Some kernels and containers don't allow that.
fn query_sock_diag(peer: SocketAddrV4, port: u16) -> io::Result<Option<ClientSocket>> {
    const BY_FAMILY: u16 = 20;
    let mut request = [0_u8; 72];
    let mut put = |at: usize, bytes: &[u8]| request[at..at + bytes.len()].copy_from_slice(bytes);
    put(0, &72_u32.to_ne_bytes());
    put(4, &BY_FAMILY.to_ne_bytes());
    put(6, &1_u16.to_ne_bytes()); // a request
    put(16, &[2, 6]); // IPv4, TCP
    put(20, &u32::MAX.to_ne_bytes()); // in any state
    put(24, &peer.port().to_be_bytes());
    put(26, &port.to_be_bytes());
    put(28, &peer.ip().octets());
    put(44, &[127, 0, 0, 1]);
    put(64, &[0xFF; 8]); // with any cookie
    let protocol = libc::NETLINK_SOCK_DIAG.into();
    let mut netlink = socket2::Socket::new(libc::AF_NETLINK.into(), Type::RAW, Some(protocol))?;
    netlink.send(&request)?;
    let mut response = [0_u8; 1024];
    let len = netlink.read(&mut response)?;
    let number =
        |at: usize| u32::from_ne_bytes([response[at], response[at + 1], response[at + 2], response[at + 3]]);
    let kind = u16::from_ne_bytes([response[4], response[5]]);
    if kind == BY_FAMILY && len >= 88 {
        return Ok(Some(ClientSocket {
            user: number(80),
            inode: number(84).into(),
        }));
    }
    match number(16).cast_signed() == -libc::ENOENT {
        true => Ok(None),
        false => Err(io::ErrorKind::Unsupported.into()),
    }
}

/// Whether the process has this socket open. A process that has changed its user without an exec may hide its files.
/// Then only the users of the process and the socket are compared.
fn may_own_socket(pid: i32, socket: ClientSocket) -> bool {
    match find_in_job(pid, socket.inode) {
        Ok(descriptor) => descriptor.is_some(),
        Err(_hidden) => {
            fs::metadata(format!("/proc/{pid}")).is_ok_and(|process| process.uid() == socket.user)
        }
    }
}

/// The token, the list of tokens or the random id of `--follow` in a process's environment.
fn token_of(pid: i32) -> Option<Vec<u8>> {
    let environment = fs::read(format!("/proc/{pid}/environ")).ok()?;
    let value_of = |name: &str| {
        let mut variables = environment.split(|byte| *byte == 0);
        variables.find_map(|variable| variable.strip_prefix(name.as_bytes())?.strip_prefix(b"="))
    };
    let [token, _, list] = VARIABLES;
    let token = value_of(token).or_else(|| value_of(FOLLOWER_VARIABLE))?;
    let list = value_of(list).filter(|_| token == BY_LOCK.as_bytes());
    Some(list.unwrap_or(token).to_vec())
}

/// Formats an address as `/proc/net/tcp` does. The kernel prints each four bytes as they are in memory.
fn as_ipv4(address: SocketAddrV4) -> String {
    let ip = u32::from_ne_bytes(address.ip().octets());
    format!("{ip:08X}:{:04X}", address.port())
}

/// Formats an IPv4-mapped address as `/proc/net/tcp6` does.
fn as_ipv6(address: SocketAddrV4) -> String {
    let prefix = u32::from_ne_bytes([0, 0, 0xFF, 0xFF]);
    format!("{prefix:024X}{}", as_ipv4(address))
}

/// Finds the socket with these two ends in a table.
fn find_line(table: &[u8], [local, remote]: [String; 2]) -> Option<ClientSocket> {
    let ends = format!(" {local} {remote} ");
    // Search the bytes and don't parse each line, because there may be thousands.
    let at = memmem::find(table, ends.as_bytes())?;
    let line = table[at + ends.len()..].split(|byte| *byte == b'\n').next()?;
    let mut words = str::from_utf8(line).ok()?.split_ascii_whitespace();
    // The state, the queues, the timer and the retries are before the user, and a timeout is behind it.
    let user = words.nth(4)?.parse().ok()?;
    let inode = words.nth(1)?.parse().ok()?;
    Some(ClientSocket { user, inode })
}

/// How long the list of processes with another token is cached.
const CACHE_TIME: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, TcpStream};

    use super::{ClientFilter, ClientSocket, as_ipv4, find_line, is_open, query_sock_diag, search_tables};

    #[test]
    fn the_owner_of_a_connection_is_found() {
        let lines = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:1F90 0100007F:C001 01 00000000:00000000 00:00000000 00000000     0        0 11 1\n   \
            1: 0100007F:C001 0100007F:1F90 01 00000000:00000000 00:00000000 00000000  1000        0 12 1\n";
        let found = |peer: &str| {
            let ends = [peer, "127.0.0.1:8080"].map(|end| as_ipv4(end.parse().unwrap()));
            find_line(lines.as_bytes(), ends)
        };
        assert_eq!(
            found("127.0.0.1:49153"),
            Some(ClientSocket {
                user: 1000,
                inode: 12
            })
        );
        assert_eq!(found("127.0.0.1:49154"), None);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let client = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let peer = client.local_addr().unwrap();
        assert_eq!(ClientFilter::new("34".into()).admit(peer, port), Ok(()));
        assert!(is_open(peer, port));
        let SocketAddr::V4(address) = peer else {
            panic!("{peer}")
        };
        assert_eq!(
            query_sock_diag(address, port).unwrap(),
            search_tables(address, port).unwrap()
        );
        drop(client);
        assert!(!is_open(peer, port));
    }

    #[test]
    fn a_client_in_this_process_causes_no_search_for_other_jobs() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let client = TcpStream::connect(address).unwrap();
        let guard = ClientFilter::new("34".into());
        assert_eq!(guard.admit(client.local_addr().unwrap(), address.port()), Ok(()));
        assert_eq!(guard.other_jobs.lock().found_at, None);
    }
}
