//! The optional end of a *preface*, which is the line `FENCE resource token` that a client sends first on a raw TCP
//! connection. This end names the node of a cluster that the client wants. The gate then sends one line as its
//! response, before the backend's bytes.
//!
//! - `TO IP:PORT` asks for that node.
//! - `ONLY IP:PORT` does the same, for a client that has no other address for this listener.
//! - `TO -` opens no session, and only *claims* the resource: the gate checks the token, and waits for older sessions.
//! - `TO ?` is a report query: it asks whether a write would be fenced (see `report.rs`).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use crate::base::addresses::canonical;

/// The address that a job has connected to. The job is the user's command, which `fencegate hold` runs under a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PrefaceDestination {
    pub(crate) address: SocketAddr,
    /// A listener with one backend may take the session, whatever address that backend has.
    pub(crate) is_only: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
/// The line with which the gate responds to a preface that has a destination.
pub(crate) enum PrefaceResponse {
    /// The session has begun at the requested address, or the claim has succeeded.
    Connected,
    /// The session has begun at the listener's only backend, which has another address.
    Elsewhere,
    /// Like `Elsewhere`, under a rule that only observes.
    Observed,
    /// `REASON: DETAIL`
    Refused(String),
}

impl PrefaceDestination {
    /// `TO -`, which names no node. Its address is `0.0.0.0:0`, which no real session has in canonical form.
    pub(crate) const CLAIM: PrefaceDestination = PrefaceDestination {
        address: SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0),
        is_only: false,
    };

    pub(crate) const REPORT_QUERY: PrefaceDestination = PrefaceDestination {
        is_only: true,
        ..PrefaceDestination::CLAIM
    };

    /// Splits the words of a preface into a destination, and the words before it.
    pub(super) fn split_off(words: &str) -> Option<(&str, PrefaceDestination)> {
        let (words, address) = words.rsplit_once(' ')?;
        let (words, keyword) = words.rsplit_once(' ')?;
        let is_only = keyword.eq_ignore_ascii_case("only");
        let address = match address {
            "?" if keyword.eq_ignore_ascii_case("to") && words.contains(' ') => {
                return Some((words, PrefaceDestination::REPORT_QUERY));
            }
            "-" if !is_only && words.contains(' ') => PrefaceDestination::CLAIM.address,
            _ => canonical(address.parse().ok()?),
        };
        (is_only || keyword.eq_ignore_ascii_case("to"))
            .then_some((words, PrefaceDestination { address, is_only }))
    }
}

impl fmt::Display for PrefaceDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            PrefaceDestination::CLAIM => f.write_str("TO -"),
            PrefaceDestination::REPORT_QUERY => f.write_str("TO ?"),
            _ => write!(f, "{} {}", if self.is_only { "ONLY" } else { "TO" }, self.address),
        }
    }
}

impl PrefaceResponse {
    /// The longest line, with its end.
    pub(crate) const BYTES_MAX: usize = 1024;
    pub(crate) const START: &str = "FENCE ";

    pub(crate) fn read(line: &[u8]) -> Option<PrefaceResponse> {
        match str::from_utf8(line)
            .ok()?
            .strip_prefix(PrefaceResponse::START)?
            .strip_suffix('\n')?
        {
            "OK" => Some(PrefaceResponse::Connected),
            "ELSEWHERE" => Some(PrefaceResponse::Elsewhere),
            "OBSERVED" => Some(PrefaceResponse::Observed),
            words => Some(PrefaceResponse::Refused(
                words.strip_prefix("REFUSED ")?.to_owned(),
            )),
        }
    }

    pub(crate) fn line(&self) -> String {
        let mut line = PrefaceResponse::START.to_owned();
        match self {
            PrefaceResponse::Connected => line += "OK",
            PrefaceResponse::Elsewhere => line += "ELSEWHERE",
            PrefaceResponse::Observed => line += "OBSERVED",
            PrefaceResponse::Refused(why) => line += &format!("REFUSED {why}").replace(char::is_control, " "),
        }
        line.truncate(line.floor_char_boundary(PrefaceResponse::BYTES_MAX - 1));
        line + "\n"
    }
}
