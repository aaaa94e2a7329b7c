//! Redis: sends the token before the first command, and again after each `RESET`, because the gate forgets it
//! then. `CLIENT REPLY SKIP` suppresses the answer to the token, so that the client gets no reply that it
//! doesn't expect.

use super::{BUF_BYTES, Broken, OneWay, send};
use crate::locks::Number;
use crate::wire::resp::{ProtocolError, Read, Requests};

/// Forwards the commands of one connection.
pub(super) async fn forward(commands: &mut OneWay, token: Number) -> Result<(), Broken> {
    let fence = format!("CLIENT REPLY SKIP\r\nFENCE {token}\r\n");
    send(&mut commands.to, fence.as_bytes()).await?;
    let mut requests = Requests::default();
    loop {
        let mut len = 0;
        let next = loop {
            match next_bytes(&mut requests, &commands.received[len..]) {
                Ok((more @ 1.., false)) => len += more,
                next => break next,
            }
        };
        match next {
            Ok((0, _)) => {
                commands.pass(len).await?;
                if !commands.receive().await? {
                    return Ok(());
                }
            }
            Ok((reset, _)) => {
                commands.pass(len + reset).await?;
                send(&mut commands.to, fence.as_bytes()).await?;
            }
            // The command is malformed. The gate tells the client the error.
            Err(_) => return commands.pass_all().await,
        }
    }
}

/// How many bytes can be forwarded from the start of `received`, and whether they are a `RESET`. Zero bytes:
/// more have to come first.
fn next_bytes(requests: &mut Requests, received: &[u8]) -> Result<(usize, bool), ProtocolError> {
    Ok(match requests.read(received)? {
        Read::Command(len) => {
            let name = requests.word(received, 0);
            (len, name.is_some_and(|name| name.eq_ignore_ascii_case(b"reset")))
        }
        Read::Nothing(len) => (len, false),
        // A large command is forwarded in parts, so that it needs no large buffer.
        Read::More if requests.is_passing() || received.len() > BUF_BYTES && requests.known().is_some() => {
            (requests.pass(received)?.len, false)
        }
        Read::More => (0, false),
    })
}
