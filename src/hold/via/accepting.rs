//! The accept loop of a local port of `hold`, through which the user's command reaches a gate. After the command has
//! exited, the loop still accepts the queued connections, because they may carry the command's last writes.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::sleep;

use super::LocalPort;
use crate::hold::verdict::PortEvent;

pub(super) fn listen() -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
    // Hundreds of clients may connect at once.
    socket.listen(1024)
}

pub(super) async fn accept(listener: TcpListener, port: Arc<LocalPort>) {
    let mut finishing = port.nodes.finishing.clone();
    let too_late = async {
        let _has_ended = finishing.wait_for(|finishing| *finishing).await.is_ok();
        port.nodes.finish_limit.reached().await;
    };
    tokio::select! {
        () = accept_all(&listener, &port) => {}
        // A connection that is still queued may carry a write, so it counts as dropped.
        () = too_late => port.report(PortEvent::Dropped { what: "a connection".into() }),
    }
}

/// Returns when the command has ended and no connection is queued.
async fn accept_all(listener: &TcpListener, port: &Arc<LocalPort>) {
    let mut finishing = port.nodes.finishing.clone();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            // The command may have connected and sent a request just before its end.
            _ = finishing.wait_for(|finishing| *finishing) => accept_now(listener),
        };
        match accepted {
            Ok((client, peer)) => {
                let own = Arc::clone(port);
                port.spawn(peer, Box::pin(async move { own.serve(client, peer).await }));
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
            // The process has too many open files. Other connections may end meanwhile.
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
}

/// Accepts directly from the kernel, because tokio may not have seen the connection yet. `WouldBlock` means none
/// is queued.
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
    use std::process::Command;
    use std::sync::Arc;
    use std::time::Duration;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use tokio::time::{sleep, timeout};

    use crate::hold::term::HolderTerm;
    use crate::hold::via::{LocalPorts, ViaSpec};

    /// A port whose command has sent two writes, and has left before either was accepted.
    fn with_two_queued_writes() -> LocalPorts {
        let via = ViaSpec::read("V=http://127.0.0.1:1").unwrap();
        let term = Arc::new(HolderTerm::not_yet_begun("job".as_ref()));
        let ports = LocalPorts::open(
            &[via],
            Vec::new(),
            &term,
            "Fencing-Token",
            crate::hold::verdict::Strictness::Lenient,
        )
        .unwrap();
        for _ in 0..2 {
            let mut client = TcpStream::connect(("127.0.0.1", ports.ports[0].id.number)).unwrap();
            client.write_all(b"PUT /a HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        }
        ports
    }

    fn refusal(ports: &LocalPorts) -> String {
        ports.review().verdict().objection(false).unwrap().to_string()
    }

    fn assert_both_were_noticed(ports: &LocalPorts) {
        let refusal = refusal(ports);
        assert!(
            refusal.contains("PUT /a") && refusal.contains("1 more"),
            "{refusal}"
        );
    }

    /// The limit of open files applies to the whole process. So the test reruns itself in a new process, where
    /// this returns true.
    fn is_alone() -> bool {
        const ALONE: &str = "FENCEGATE_TEST_ALONE";
        if std::env::var_os(ALONE).is_some() {
            return true;
        }
        let name = std::thread::current().name().unwrap().to_owned();
        let mut alone = Command::new(std::env::current_exe().unwrap());
        let ended = alone.args([&name, "--exact"]).env(ALONE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&ended.stdout);
        assert!(said.contains(" 1 passed"), "{said}");
        false
    }

    /// Lowers the limit of open files, and returns the old limit.
    fn allow_no_more_files() -> Rlimit {
        let usual = getrlimit(Resource::Nofile);
        let none = Rlimit {
            current: Some(0),
            ..usual
        };
        setrlimit(Resource::Nofile, none).unwrap();
        usual
    }

    #[tokio::test]
    async fn writes_of_a_command_that_ends_before_the_runtime_looks_at_the_port_are_noticed() {
        let mut ports = with_two_queued_writes();
        ports.finish().await;
        assert_both_were_noticed(&ports);
    }

    #[tokio::test]
    async fn queued_writes_wait_for_a_free_file() {
        if !is_alone() {
            return;
        }
        let mut ports = with_two_queued_writes();
        let usual = allow_no_more_files();
        tokio::join!(ports.finish(), async {
            sleep(Duration::from_millis(250)).await;
            setrlimit(Resource::Nofile, usual).unwrap();
        });
        assert_both_were_noticed(&ports);
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_a_free_file_ends_and_is_no_success() {
        if !is_alone() {
            return;
        }
        let mut ports = with_two_queued_writes();
        allow_no_more_files();
        timeout(Duration::from_secs(31), ports.finish()).await.unwrap();
        let refusal = refusal(&ports);
        assert!(refusal.contains("was not forwarded"), "{refusal}");
    }
}
