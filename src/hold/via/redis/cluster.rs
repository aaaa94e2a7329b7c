//! Rewrites the node addresses in Redis Cluster replies. `fencegate hold` relays these from a gate to the user's
//! command, and adds the lock's token to the command's requests.
//!
//! These replies name the gate's listeners. A client that connected there directly would have no token. So each address
//! is replaced with a local port of `hold` that leads to that listener.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use crate::hold::via::LocalPort;
use crate::hold::via::opening;
use crate::wire::resp::addresses::{
    AddressExtractor, AddressListing, AwaitedReply, ClientEndpoint, GATE_PROBE, NodeRoute, ReplyPiece,
    RewriteError, is_from_gate, rewrite,
};
use crate::wire::resp::{ReplyParser, RespError, write_error};

/// Rewrites the addresses in the replies of one connection. It must see all replies.
#[derive(Default)]
pub(super) struct ClusterAddressRewriter {
    parser: ReplyParser,
    extractor: AddressExtractor,
}

impl ClusterAddressRewriter {
    /// Processes a reply or a part of one, and appends it to `out`. `out` is `None` if the client has turned
    /// replies off.
    pub(super) fn pass(
        &mut self,
        bytes: &[u8],
        awaited: AwaitedReply,
        port: &LocalPort,
        mut out: Option<&mut Vec<u8>>,
    ) -> Result<(), RespError> {
        let give = |piece: ReplyPiece<'_>| match (&mut out, piece) {
            (Some(out), ReplyPiece::Plain(bytes)) => out.extend_from_slice(bytes),
            (Some(out), ReplyPiece::Listing(listing, value)) => translate(listing, &value, port, out),
            (None, _) => {}
        };
        self.extractor
            .read(&mut self.parser, bytes, awaited, give)
            .map(drop)
    }
}

fn translate(listing: AddressListing, value: &[u8], port: &LocalPort, out: &mut Vec<u8>) {
    // Under `--catch`, the client keeps using the original addresses, and `hold` intercepts its `connect` calls.
    if port.is_caught() {
        return out.extend_from_slice(value);
    }
    let mut failure = String::new();
    let rewritten = rewrite(listing, value, &mut |node| match port
        .for_listener(node.hosts.first().map(String::as_str), node.ports[0])
    {
        Ok(port) => NodeRoute::To(ClientEndpoint {
            host: "127.0.0.1".into(),
            port,
            has_tls: false,
        }),
        Err(why) => {
            failure = format!(" for the listener {node}: {why}");
            port.warnings.once(NO_PORT, &failure);
            NodeRoute::Nowhere
        }
    });
    match rewritten {
        Ok(value) => out.extend(value),
        Err(RewriteError::NoRoute(_)) => write_error(out, &format!("ERR fencegate hold: {NO_PORT}{failure}")),
        Err(RewriteError::Unreadable) => {
            write_error(out, "ERR fencegate hold: the list of nodes has an unknown form")
        }
    }
}

/// Checks that an address from a reply leads to a gate. A server would ignore the token.
pub(super) async fn check_gate(gate: &mut opening::RelaySocket) -> io::Result<()> {
    gate.send(GATE_PROBE).await?;
    let reading = async {
        let mut len = 1;
        while !gate.peek(len).await?.ends_with(b"\n") {
            len += 1;
        }
        gate.take(len).await
    };
    let reply = timeout(PROBE_TIMEOUT, reading).await.map_err(io::Error::from)??;
    if !is_from_gate(&reply) {
        let why = "a reply has named this address, but it is no listener of fencegate";
        return Err(io::Error::other(why));
    }
    // The gate has refused the whole connection.
    match reply.starts_with(b"-FENCED") {
        true => Err(io::Error::other(
            reply.trim_ascii_end()[1..].escape_ascii().to_string(),
        )),
        false => Ok(()),
    }
}

const NO_PORT: &str = "no local port can be opened";
/// How long [`check_gate`] waits for the reply.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
