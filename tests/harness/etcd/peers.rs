//! The network between the members of etcd. It can cut one member off from the others.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

pub struct Peers {
    /// For each member, the port at which the others reach it.
    pub ports: Vec<u16>,
    cut: Mutex<Option<usize>>,
    changed: Condvar,
}

impl Peers {
    /// A network for members that listen on these ports.
    pub fn before(own_ports: &[u16]) -> Arc<Peers> {
        let listeners: Vec<_> = own_ports
            .iter()
            .map(|_| TcpListener::bind("127.0.0.1:0").unwrap())
            .collect();
        let peers = Arc::new(Peers {
            ports: listeners
                .iter()
                .map(|listener| listener.local_addr().unwrap().port())
                .collect(),
            cut: Mutex::new(None),
            changed: Condvar::new(),
        });
        for (to, (listener, &port)) in listeners.into_iter().zip(own_ports).enumerate() {
            let peers = Arc::clone(&peers);
            thread::spawn(move || {
                for caller in listener.incoming().flatten() {
                    let peers = Arc::clone(&peers);
                    thread::spawn(move || peers.join(&caller, to, port));
                }
            });
        }
        peers
    }

    /// Holds back all that this member sends to the others or gets from them. `None` ends that.
    pub fn cut_off(&self, member: Option<usize>) {
        *self.cut.lock().unwrap() = member;
        self.changed.notify_all();
    }

    fn join(&self, caller: &TcpStream, to: usize, port: u16) -> std::io::Result<()> {
        // All callers have the same address, but Raft's requests name their sender's URL.
        let mut head = [0; 2048];
        let len = caller.peek(&mut head)?;
        let head = String::from_utf8_lossy(&head[..len]);
        let is_named =
            |member: &usize| *member != to && head.contains(&format!(":{}\r", self.ports[*member]));
        let ends = [(0..self.ports.len()).find(is_named).unwrap_or(to), to];
        let member = TcpStream::connect(("127.0.0.1", port))?;
        thread::scope(|scope| {
            scope.spawn(|| self.copy(caller, &member, ends));
            self.copy(&member, caller, ends);
        });
        Ok(())
    }

    fn copy(&self, mut from: &TcpStream, mut to: &TcpStream, ends: [usize; 2]) {
        let _is_closed = to.set_nodelay(true);
        let mut bytes = [0; 16 * 1024];
        while let Ok(len @ 1..) = from.read(&mut bytes) {
            let is_cut = |cut: &mut Option<usize>| cut.is_some_and(|member| ends.contains(&member));
            drop(self.changed.wait_while(self.cut.lock().unwrap(), is_cut).unwrap());
            if to.write_all(&bytes[..len]).is_err() {
                break;
            }
        }
        let _are_closed = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}
