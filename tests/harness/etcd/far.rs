//! A server that is far away: every byte takes its time, and so does a new connection.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::gate::sleep_until;
use crate::harness::ports::incoming;

/// A port that leads to `port` with this round trip.
pub fn far_away(port: u16, round_trip: Duration) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own = listener.local_addr().unwrap().port();
    let callers = incoming(listener);
    thread::spawn(move || {
        for client in callers {
            thread::spawn(move || {
                thread::sleep(round_trip);
                let server = TcpStream::connect(("127.0.0.1", port))?;
                delay(client.try_clone()?, server.try_clone()?, round_trip / 2);
                delay(server, client, round_trip / 2);
                std::io::Result::Ok(())
            });
        }
    });
    own
}

fn delay(mut from: TcpStream, mut to: TcpStream, time: Duration) {
    let (sender, on_the_way) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = [0; 16 * 1024];
        while let Ok(len @ 1..) = from.read(&mut bytes) {
            let _is_closed = sender.send((Instant::now() + time, bytes[..len].to_vec()));
        }
    });
    thread::spawn(move || {
        to.set_nodelay(true)?;
        for (due, bytes) in on_the_way {
            sleep_until(due);
            to.write_all(&bytes)?;
        }
        to.shutdown(Shutdown::Write)
    });
}
