//! Opens a local port, and accepts its connections until the command has ended.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::sleep;

use super::Port;

pub(super) fn listen() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    // Hundreds of clients may connect at once.
    socket.listen(1024)
}

pub(super) async fn accept(listener: TcpListener, port: Arc<Port>) {
    let mut finishing = port.nodes.finishing.clone();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // The command may have connected and sent a request just before its end.
            _ = finishing.wait_for(|finishing| *finishing) => accept_now(&listener),
        };
        match accepted {
            Ok((client, peer)) => {
                let own = Arc::clone(&port);
                port.spawn(peer, async move { own.serve(client, peer).await });
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            // The process has too many open files. Other connections may end meanwhile.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Asks the kernel, because tokio may not have seen the connection yet. `WouldBlock` means that none is queued.
fn accept_now(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (client, peer) = SockRef::from(listener).accept()?;
    let peer = peer.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    client.set_nonblocking(true)?;
    Ok((TcpStream::from_std(client.into())?, peer))
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpStream;
    use std::sync::Arc;

    use crate::hold::term::Term;
    use crate::hold::via::{Ports, Via};

    #[tokio::test]
    async fn writes_of_a_command_that_ends_before_the_runtime_looks_at_the_port_are_noticed() {
        let via = Via::read("V=http://127.0.0.1:1").unwrap();
        let term = Arc::new(Term::awaited("job".as_ref()));
        let mut ports = Ports::open(&[via], Vec::new(), &term, "Fencing-Token", false).unwrap();
        for _ in 0..2 {
            let mut client = TcpStream::connect(("127.0.0.1", ports.ports[0].number)).unwrap();
            client.write_all(b"PUT /a HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        }
        ports.finish().await;
        let refusal = ports.refusal().unwrap();
        assert!(
            refusal.contains("PUT /a") && refusal.contains("1 more"),
            "{refusal}"
        );
    }
}
