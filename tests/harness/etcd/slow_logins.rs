//! An etcd with little processor time for password hashes, without the processor time: a relay at which logins queue up.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crate::harness::ports::incoming;

/// Lets one login pass after the other. As in etcd, one whose client has given up takes its time too.
pub struct SlowLogins {
    pub port: u16,
    queue: Arc<Queue>,
}

struct Queue {
    password: &'static str,
    /// How long one login takes.
    cost: Mutex<Duration>,
    count: AtomicUsize,
}

impl SlowLogins {
    /// A login is recognized by `password`, which may be a part of a wrong one.
    pub fn before(port: u16, password: &'static str, cost: Duration) -> SlowLogins {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = SlowLogins {
            port: listener.local_addr().unwrap().port(),
            queue: Arc::new(Queue {
                password,
                cost: Mutex::new(cost),
                count: AtomicUsize::new(0),
            }),
        };
        let (callers, queue) = (incoming(listener), Arc::clone(&relay.queue));
        thread::spawn(move || {
            for client in callers {
                let Ok(server) = TcpStream::connect(("127.0.0.1", port)) else {
                    continue;
                };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    let queue = Arc::clone(&queue);
                    thread::spawn(move || queue.copy(from, to));
                }
            }
        });
        relay
    }

    /// How many logins have arrived.
    pub fn count(&self) -> usize {
        self.queue.count.load(Ordering::SeqCst)
    }
}

impl Queue {
    fn copy(&self, mut from: TcpStream, mut to: TcpStream) -> io::Result<()> {
        to.set_nodelay(true)?;
        let mut buffer = [0; 16 * 1024];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            let parts = buffer[..len].windows(self.password.len());
            for _ in parts.filter(|part| *part == self.password.as_bytes()) {
                self.count.fetch_add(1, Ordering::SeqCst);
                let turn = self.cost.lock().unwrap();
                thread::sleep(*turn);
            }
            to.write_all(&buffer[..len])?;
        }
        to.shutdown(Shutdown::Both)
    }
}
