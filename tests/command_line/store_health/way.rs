//! A port in front of a store. For the gate, the store is down while nothing listens there.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use socket2::SockRef;

use crate::harness::ports::{incoming, stop_listening};

/// Dropping it closes the port, and resets its connections.
pub struct Way {
    listener: TcpListener,
    open: Arc<Mutex<Vec<TcpStream>>>,
}

impl Way {
    pub fn open(port: u16, store: u16) -> Way {
        let listener = TcpListener::bind(("127.0.0.1", port)).unwrap();
        let callers = incoming(listener.try_clone().unwrap());
        let open = Arc::<Mutex<Vec<TcpStream>>>::default();
        let accepted = Arc::clone(&open);
        thread::spawn(move || {
            for gate in callers {
                let store = TcpStream::connect(("127.0.0.1", store)).unwrap();
                SockRef::from(&gate).set_linger(Some(Duration::ZERO)).unwrap();
                let both = [&gate, &store].map(|stream| stream.try_clone().unwrap());
                accepted.lock().unwrap().extend(both);
                copy(&gate, &store);
                copy(&store, &gate);
            }
        });
        Way { listener, open }
    }
}

impl Drop for Way {
    fn drop(&mut self) {
        stop_listening(&self.listener);
        for stream in self.open.lock().unwrap().drain(..) {
            // This ends the threads that copy, and they drop the sockets.
            let _ended_before = stream.shutdown(Shutdown::Read);
        }
    }
}

fn copy(from: &TcpStream, to: &TcpStream) {
    let [mut from, mut to] = [from, to].map(|stream| stream.try_clone().unwrap());
    thread::spawn(move || {
        let mut bytes = [0; 16 * 1024];
        while let Ok(len @ 1..) = from.read(&mut bytes)
            && to.write_all(&bytes[..len]).is_ok()
        {}
    });
}
