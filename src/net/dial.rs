//! Opens a TCP connection to a host name. A name can have several addresses, and one that doesn't answer must not
//! use up the whole timeout. So the attempts overlap, as in RFC 8305 (Happy Eyeballs): the next one starts after a
//! short delay, and the first one that succeeds wins.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpSocket, TcpStream, ToSocketAddrs, lookup_host};
use tokio::time::Instant;

use super::race::staggered;

/// The longest time for which an address is tried before the next attempt starts.
const HEAD_START_MAX: Duration = Duration::from_millis(250);
/// The shortest timeout that callers of [`dial`] have.
const TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Connects to one of the addresses of a name. The caller has to limit the time.
pub(crate) async fn dial(name: impl ToSocketAddrs) -> io::Result<TcpStream> {
    dial_with(name, TIMEOUT_MIN, TcpStream::connect).await
}

/// Like [`dial`], for a caller that sends at once. The last ACK of the TCP handshake is delayed until these first
/// bytes, so the peer has them when it accepts the connection.
pub(crate) async fn dial_to_send(name: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let attempt = |address: SocketAddr| async move {
        let socket = match address {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        let _best_effort = SockRef::from(&socket).set_tcp_quickack(false);
        socket.connect(address).await
    };
    dial_with(name, TIMEOUT_MIN, attempt).await
}

/// Runs `attempt` with the addresses of a name, in their order, until one succeeds. The other attempts are then
/// dropped. If all fail, the result is the last error.
///
/// All attempts start within the first half of `timeout`. The caller has to limit the time.
pub(crate) async fn dial_with<T, E: From<io::Error>, F: Future<Output = Result<T, E>>>(
    name: impl ToSocketAddrs,
    timeout: Duration,
    attempt: impl Fn(SocketAddr) -> F,
) -> Result<T, E> {
    let began = Instant::now();
    let addresses: Vec<_> = lookup_host(name).await?.collect();
    let count = u32::try_from(addresses.len()).unwrap_or(u32::MAX).max(1);
    let head_start = (timeout.saturating_sub(began.elapsed()) / 2 / count).min(HEAD_START_MAX);
    let no_address = || io::Error::new(io::ErrorKind::NotFound, "the name has no address").into();
    let ended = staggered(addresses, head_start, attempt).await;
    ended.map_err(|mut errors| errors.pop().unwrap_or_else(no_address))
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::net::SocketAddr;
    use std::time::Duration;

    use tokio::time::{Instant, sleep, timeout};

    use super::dial_with;

    const SILENT: (u64, bool) = (3_600_000, false);

    /// Each address answers after so many milliseconds, and accepts or refuses. Gives the number of the
    /// address that has won, and the milliseconds until then.
    async fn race(timeout_ms: u64, addresses: &[(u64, bool)]) -> io::Result<(u16, u128)> {
        let named: Vec<SocketAddr> = (0..addresses.len() as u16)
            .map(|port| ([127, 0, 0, 1], port).into())
            .collect();
        let attempt = async |address: SocketAddr| {
            let (delay_ms, accepts) = addresses[usize::from(address.port())];
            sleep(Duration::from_millis(delay_ms)).await;
            let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
            accepts.then_some(address.port()).ok_or_else(refused)
        };
        let began = Instant::now();
        let time_limit = Duration::from_millis(timeout_ms);
        let winner = timeout(time_limit, dial_with(&named[..], time_limit, attempt)).await??;
        Ok((winner, began.elapsed().as_millis()))
    }

    #[tokio::test(start_paused = true)]
    async fn first_address_wins_if_it_answers_soon() {
        assert_eq!(race(2000, &[(200, true), (0, true)]).await.unwrap(), (0, 200));
    }

    #[tokio::test(start_paused = true)]
    async fn next_address_starts_after_a_delay_or_a_refusal() {
        assert_eq!(race(2000, &[SILENT, (1, true)]).await.unwrap(), (1, 251));
        assert_eq!(race(2000, &[(1, false), (1, true)]).await.unwrap(), (1, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_address_keeps_all_its_time() {
        let addresses = [(1900, true), SILENT, (0, false)];
        assert_eq!(race(2000, &addresses).await.unwrap(), (0, 1900));
    }

    #[tokio::test(start_paused = true)]
    async fn last_of_many_addresses_is_tried_within_a_short_time() {
        let mut addresses = vec![SILENT; 9];
        addresses.push((40, true));
        assert_eq!(race(100, &addresses).await.unwrap().0, 9);
    }

    #[tokio::test(start_paused = true)]
    async fn failure_says_what_happened() {
        for (addresses, kind) in [
            (&[(0, false), (300, false)][..], io::ErrorKind::ConnectionRefused),
            (&[SILENT, (0, false)], io::ErrorKind::TimedOut),
            (&[], io::ErrorKind::NotFound),
        ] {
            assert_eq!(race(2000, addresses).await.unwrap_err().kind(), kind);
        }
    }
}
