//! Sends pipelined requests from one *outbox*, a buffer of outgoing bytes: see [`UpstreamConn::send_in_order`].
//!
//! Each request has a [`Flight`], the record of its admission, and *commits* it just before its last byte is sent.
//! Until that *commit point*, a higher token can *cut* (abort) the request. So one system call may carry only requests
//! that have committed, and the start of the next one.
//!
//! The socket and the flights are behind traits, so that the simulation of a Redis session runs this same code.

use std::io;
use std::ops::Range;

use smallvec::SmallVec;

use super::{SendOutcome, UpstreamConn};
use crate::base::ByteBuf;
use crate::marks::keeper::{Flight, FlightCut};

/// The methods of a [`Flight`] for its commit point.
pub(crate) trait CommitPoint {
    fn commit(&mut self) -> Result<(), FlightCut>;
    fn uncommit(&mut self);
    /// Whether this is a write under a lease, so that another instance could take over.
    fn is_leased_write(&self) -> bool;
}

/// The sending side of a connection.
pub(crate) trait SendSocket {
    /// How many bytes the socket has taken in all.
    fn sent(&self) -> u64;
    /// See [`crate::net::NetStream::sealed_len`].
    fn sealed_len(&self) -> usize;
    /// See [`crate::net::NetStream::limit_to_one_record`].
    fn exact_len(&self, len: usize) -> usize;
    /// Makes one system call.
    fn write(&mut self, bytes: &[u8], commits_leased_write: bool) -> io::Result<usize>;
}

/// Makes one write from the front of `outbox`. Each request comes as its flight and its range among all bytes for
/// the socket.
#[inline]
pub(crate) fn send<'r, F: CommitPoint + 'r>(
    socket: &mut impl SendSocket,
    requests: impl Iterator<Item = (&'r mut F, Range<u64>)>,
    outbox: &mut ByteBuf,
) -> SendOutcome {
    if outbox.is_empty() {
        return SendOutcome::All;
    }
    let sent = socket.sent();
    let sealed = socket.sealed_len();
    let mut len = match sealed {
        0 => outbox.len().min(BYTES_MAX),
        sealed => sealed,
    };
    let mut committed: SmallVec<(&mut F, u64), 16> = SmallVec::new();
    let mut commits_leased_write = false;
    for (flight, range) in requests {
        if range.end > sent + len as u64 {
            break;
        }
        match flight.commit() {
            Ok(()) => {
                commits_leased_write |= flight.is_leased_write();
                committed.push((flight, range.end));
            }
            Err(cut) if sealed > 0 || range.start <= sent => {
                committed.into_iter().for_each(|(flight, _)| flight.uncommit());
                return SendOutcome::Cut(cut);
            }
            Err(_later) => {
                len = usize::try_from(range.start - sent).map_or(len, |before| before.min(len));
                break;
            }
        }
    }
    if sealed == 0 && !committed.is_empty() {
        // With several TLS records, the backend could get a request whose commit is undone below.
        len = socket.exact_len(len);
    }
    let result = socket.write(&outbox.filled()[..len], commits_leased_write);
    if let Ok(taken) = result {
        outbox.consume(taken);
    }
    while let Some((flight, ends)) = committed.pop()
        && ends > socket.sent()
    {
        flight.uncommit();
    }
    SendOutcome::of(result, outbox.is_empty())
}

impl UpstreamConn {
    /// Sends from the front of `outbox`, which holds these pipelined requests in this order. Each is given as its flight and its
    /// range among all bytes that the connection sends.
    ///
    /// Each request commits before a system call that could carry its last byte. If the socket did not take that byte,
    /// the commit is undone right after the call. If a request may not commit, only the bytes before it are sent. Once
    /// that request is at the front, the result is [`SendOutcome::Cut`].
    ///
    /// With TLS, a record can't be changed after the socket has taken a part of it ([`SendSocket::sealed_len`]). If a request
    /// that ends in such a record may not commit, the rest of the record must not be sent. The result is then
    /// [`SendOutcome::Cut`] too, and the connection must be dropped.
    #[inline]
    pub(crate) fn send_in_order<'r, 'k: 'r>(
        &mut self,
        requests: impl Iterator<Item = (&'r mut Flight<'k>, Range<u64>)>,
        outbox: &mut ByteBuf,
    ) -> SendOutcome {
        send(&mut ConnSocket(self), requests, outbox)
    }
}

/// A [`UpstreamConn`] as a [`SendSocket`]. It must stay private, because it can write without a flight.
struct ConnSocket<'c>(&'c mut UpstreamConn);

impl SendSocket for ConnSocket<'_> {
    fn sent(&self) -> u64 {
        self.0.sent
    }

    fn sealed_len(&self) -> usize {
        self.0.stream.sealed_len()
    }

    fn exact_len(&self, len: usize) -> usize {
        self.0.stream.limit_to_one_record(len)
    }

    #[inline]
    fn write(&mut self, bytes: &[u8], commits_leased_write: bool) -> io::Result<usize> {
        let conn = &mut *self.0;
        conn.set_send_mode(commits_leased_write);
        let result = conn.stream.try_write(bytes);
        conn.record_write();
        result.inspect(|taken| conn.sent += *taken as u64)
    }
}

impl CommitPoint for Flight<'_> {
    #[inline]
    fn commit(&mut self) -> Result<(), FlightCut> {
        Flight::commit(self)
    }

    #[inline]
    fn uncommit(&mut self) {
        Flight::uncommit(self);
    }

    #[inline]
    fn is_leased_write(&self) -> bool {
        Flight::is_leased_write(self)
    }
}

/// The largest size of one system call. Every request in a call commits. So this limits the number of requests whose
/// outcome is unknown if the connection breaks.
const BYTES_MAX: usize = 64 * 1024;
