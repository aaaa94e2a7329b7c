//! A relay between the gate and its backend. It can hold, delay or lose bytes, deliver them late, and cut
//! connections: at random, or when the test says so.
//!
//! The relay keeps to assumption A4 of `docs/guarantees.md`: it delivers held bytes soon, or never. Its
//! socket buffers are small. So the gate's own socket is soon full while the relay holds bytes, and the gate
//! can still withdraw what waits there.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, SockRef, Socket, Type};

use super::gate::dice::Dice;
use crate::harness::ports::incoming;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// From the gate to the backend.
    Up,
    /// From the backend to the gate.
    Down,
}

pub struct Relay {
    pub port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    state: Mutex<State>,
    changed: Condvar,
    /// Bytes that were held longer are never delivered.
    held_max: Duration,
}

struct State {
    dice: Dice,
    /// One piece of data in this many has an accident. 0: none.
    accident_one_in: u64,
    /// One piece in this many of a large command is held for a while. 0: none.
    stall_one_in: u64,
    held_until: [Option<Instant>; 2],
    /// How many pieces of data are held now.
    held: usize,
    open: Vec<Weak<Pair>>,
    /// The pieces of [`Accident::Late`], with the time of their delivery.
    late: Vec<(Instant, Vec<u8>)>,
}

/// The connection from the gate, and the one to the backend that belongs to it.
struct Pair {
    gate: TcpStream,
    backend: TcpStream,
    held_until: Mutex<[Option<Instant>; 2]>,
    /// The bytes that went to the backend since it last sent something.
    unanswered: AtomicUsize,
    /// Both connections must end with a reset.
    cut: AtomicBool,
}

/// What can happen to a piece of data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Accident {
    None,
    Delay,
    /// It is delivered in two pieces.
    Split,
    /// It is lost, and both connections are reset.
    Cut,
    /// The gate's connection is reset, and the data is delivered after that.
    Late,
}

/// The size of the relay's receive buffer. The buffer of the gate's own socket grows with [`SEGMENT`], so
/// that is small, too.
const ROOM: usize = 8 * 1024;
const SEGMENT: u32 = 1400;
/// How often the relay checks whether the gate has reset a half-closed connection.
const LOOK: Duration = Duration::from_millis(10);

impl Relay {
    pub fn before(port: u16, seed: u64, held_max: Duration) -> Relay {
        let listener = listener_with_small_buffers();
        let own = listener.local_addr().unwrap().port();
        let shared = Arc::new(Shared {
            state: Mutex::new(State {
                dice: Dice::new(seed),
                accident_one_in: 0,
                stall_one_in: 0,
                held_until: [None; 2],
                held: 0,
                open: Vec::new(),
                late: Vec::new(),
            }),
            changed: Condvar::new(),
            held_max,
        });
        let acceptor = Arc::clone(&shared);
        let callers = incoming(listener);
        thread::spawn(move || {
            for gate in callers {
                if let Ok(backend) = TcpStream::connect(("127.0.0.1", port)) {
                    acceptor.join(gate, backend);
                }
            }
        });
        Relay { port: own, shared }
    }

    /// From now on, one piece of data in `one_in` has an accident. 0 stops that.
    pub fn accidents(&self, one_in: u64) {
        self.shared.state.lock().unwrap().accident_one_in = one_in;
    }

    /// From now on, one piece in `one_in` of a large command is held, and with it all that follows on that
    /// connection. 0 stops that. Small commands on other connections overtake it. Nothing is lost.
    pub fn stalls(&self, one_in: u64) {
        self.shared.state.lock().unwrap().stall_one_in = one_in;
    }

    /// Holds all bytes in this direction for this time.
    pub fn hold(&self, way: Way, time: Duration) {
        self.shared.state.lock().unwrap().held_until[way as usize] = Some(Instant::now() + time);
    }

    /// Holds the bytes of one open connection in `one_in` for this time. Newer connections can overtake them.
    pub fn hold_open(&self, way: Way, time: Duration, one_in: u64) {
        let mut state = self.shared.state.lock().unwrap();
        for pair in state.open.clone() {
            if state.dice.one_in(one_in)
                && let Some(pair) = pair.upgrade()
            {
                pair.held_until.lock().unwrap()[way as usize] = Some(Instant::now() + time);
            }
        }
    }

    /// Whether bytes have arrived that are held now.
    pub fn is_holding(&self) -> bool {
        self.shared.state.lock().unwrap().held > 0
    }

    /// When a piece with this text was delivered, although the gate had already lost its connection.
    pub fn late_deliveries_of(&self, text: &[u8]) -> Vec<Instant> {
        let state = self.shared.state.lock().unwrap();
        let fitting = state
            .late
            .iter()
            .filter(|(_, piece)| memchr::memmem::find(piece, text).is_some());
        fitting.map(|(at, _)| *at).collect()
    }

    /// Resets one connection in `one_in`.
    pub fn cut(&self, one_in: u64) {
        let mut state = self.shared.state.lock().unwrap();
        // The last owner of a pair resets it by dropping it. So only its two threads may own it for long.
        for pair in state.open.clone() {
            if state.dice.one_in(one_in)
                && let Some(pair) = pair.upgrade()
            {
                pair.cut();
            }
        }
        self.shared.changed.notify_all();
    }

    /// Stops all random accidents, and delivers what is held.
    pub fn calm(&self) {
        let mut state = self.shared.state.lock().unwrap();
        (state.accident_one_in, state.stall_one_in, state.held_until) = (0, 0, [None; 2]);
        for pair in state.open.iter().filter_map(Weak::upgrade) {
            *pair.held_until.lock().unwrap() = [None; 2];
        }
        self.shared.changed.notify_all();
    }
}

impl Shared {
    fn join(self: &Arc<Self>, gate: TcpStream, backend: TcpStream) {
        for stream in [&gate, &backend] {
            stream.set_nodelay(true).unwrap();
            // A peer that reads nothing for this time is given up.
            stream.set_write_timeout(Some(self.held_max / 5)).unwrap();
        }
        let pair = Arc::new(Pair {
            gate,
            backend,
            held_until: Mutex::default(),
            unanswered: AtomicUsize::new(0),
            cut: AtomicBool::new(false),
        });
        let open = &mut self.state.lock().unwrap().open;
        open.retain(|pair| pair.strong_count() > 0);
        open.push(Arc::downgrade(&pair));
        for way in [Way::Up, Way::Down] {
            let (shared, pair) = (Arc::clone(self), Arc::clone(&pair));
            thread::spawn(move || shared.copy(pair, way));
        }
    }

    fn copy(&self, pair: Arc<Pair>, way: Way) {
        let mut bytes = [0; 16 * 1024];
        loop {
            let (from, to) = pair.ends(way);
            let read = match (&*from).read(&mut bytes) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Ok(0) if !pair.is_cut() => {
                    // All bytes before the end have been delivered, so the end can follow.
                    let _gone_already = to.shutdown(Shutdown::Write);
                    if way == Way::Up {
                        pair.follow_gate();
                    }
                    break;
                }
                Ok(0) | Err(_) => {
                    pair.cut();
                    break;
                }
                Ok(read) => read,
            };
            if !self.deliver(&pair, way, &bytes[..read]) {
                pair.cut();
                break;
            }
        }
    }

    /// Delivers a piece of data. False if the connection is over.
    fn deliver(&self, pair: &Pair, way: Way, bytes: &[u8]) -> bool {
        let came = Instant::now();
        let (accident, time, at) = self.next_accident(pair, way, bytes.len(), came);
        if pair.is_cut() {
            return false;
        }
        let (_, to) = pair.ends(way);
        // If the gate has reset its connection, the bytes that still wait in the kernel's buffer must not be
        // delivered.
        let still_wanted = || way == Way::Down || !is_reset(&pair.gate);
        let write_in_time =
            |to: &TcpStream, bytes: &[u8]| came.elapsed() < self.held_max && { to }.write_all(bytes).is_ok();
        match accident {
            Accident::None => write_in_time(to, bytes) && still_wanted(),
            Accident::Delay => {
                thread::sleep(time);
                write_in_time(to, bytes) && still_wanted()
            }
            Accident::Split => {
                let (one, two) = bytes.split_at(at);
                write_in_time(to, one) && {
                    thread::sleep(time / 8);
                    write_in_time(to, two) && still_wanted()
                }
            }
            Accident::Cut => false,
            Accident::Late => {
                // The gate must notice the reset before the data arrives.
                pair.lose_gate();
                thread::sleep(Duration::from_millis(50) + time);
                self.state
                    .lock()
                    .unwrap()
                    .late
                    .push((Instant::now(), bytes.to_vec()));
                let _may_be_too_late = write_in_time(to, bytes);
                false
            }
        }
    }

    /// Waits while this direction is held. Returns the accident, its duration, and where to split the data.
    fn next_accident(&self, pair: &Pair, way: Way, len: usize, came: Instant) -> (Accident, Duration, usize) {
        let mut state = self.state.lock().unwrap();
        loop {
            let (all, own) = (state.held_until, *pair.held_until.lock().unwrap());
            let Some(until) = all[way as usize].max(own[way as usize]) else {
                break;
            };
            let now = Instant::now();
            if now >= until || came + self.held_max <= now {
                break;
            }
            state.held += 1;
            state = self.changed.wait_timeout(state, until - now).unwrap().0;
            state.held -= 1;
        }
        let is_large = pair.count(way, len) > ROOM;
        let one_in = state.stall_one_in;
        if is_large && one_in > 0 && state.dice.one_in(one_in) {
            return (Accident::Delay, self.held_max / 2, 0);
        }
        let one_in = state.accident_one_in;
        if one_in == 0 || !state.dice.one_in(one_in) {
            return (Accident::None, Duration::ZERO, 0);
        }
        let kinds: &[Accident] = match way {
            Way::Up => &[
                Accident::Delay,
                Accident::Split,
                Accident::Cut,
                Accident::Late,
                Accident::Late,
                Accident::Late,
            ],
            Way::Down => &[Accident::Delay, Accident::Delay, Accident::Split, Accident::Cut],
        };
        let accident = state.dice.pick(kinds);
        let most = self.held_max / 2;
        let time = state.dice.millis(u64::try_from(most.as_millis()).unwrap());
        let at = usize::try_from(state.dice.below(len as u64)).unwrap();
        (accident, time, at)
    }
}

impl Pair {
    fn ends(&self, way: Way) -> (&TcpStream, &TcpStream) {
        match way {
            Way::Up => (&self.gate, &self.backend),
            Way::Down => (&self.backend, &self.gate),
        }
    }

    /// Counts the bytes of a piece. Returns how many went to the backend since it last sent something.
    fn count(&self, way: Way, len: usize) -> usize {
        match way {
            Way::Up => self.unanswered.fetch_add(len, Ordering::Relaxed) + len,
            Way::Down => {
                self.unanswered.store(0, Ordering::Relaxed);
                0
            }
        }
    }

    fn is_cut(&self) -> bool {
        self.cut.load(Ordering::SeqCst)
    }

    /// Both connections end with a reset as soon as both threads have seen this.
    fn cut(&self) {
        self.cut.store(true, Ordering::SeqCst);
        for stream in [&self.gate, &self.backend] {
            let _gone_already = SockRef::from(stream).set_linger(Some(Duration::ZERO));
            // This wakes the thread that reads, and sends nothing to the peer.
            let _gone_already = stream.shutdown(Shutdown::Read);
        }
    }

    /// The gate has closed its side for writing. If it resets the connection later, the backend must see
    /// that, too.
    fn follow_gate(&self) {
        while !self.is_cut() {
            match look(&self.gate, LOOK) {
                0 => {}
                ended if ended & libc::POLLERR != 0 => return self.cut(),
                _ => return,
            }
        }
    }

    /// Resets the gate's connection at once. If the relay closed it normally, that would look like the
    /// backend's end.
    fn lose_gate(&self) {
        self.cut.store(true, Ordering::SeqCst);
        reset(&self.gate);
        let _gone_already = self.backend.shutdown(Shutdown::Read);
    }
}

/// Resets a connection at once, even if other threads own it, too. No thread may be reading from it.
fn reset(stream: &TcpStream) {
    let nowhere = libc::sockaddr {
        sa_family: libc::AF_UNSPEC as libc::sa_family_t,
        sa_data: [0; 14],
    };
    let len = libc::socklen_t::try_from(size_of_val(&nowhere)).unwrap();
    // SAFETY: the address outlives the call, and `len` is its length.
    let _gone_already = unsafe { libc::connect(stream.as_raw_fd(), &raw const nowhere, len) };
}

/// Whether the peer has reset the connection. This is known even before the last bytes have been read.
fn is_reset(stream: &TcpStream) -> bool {
    look(stream, Duration::ZERO) & libc::POLLERR != 0
}

/// Waits for this time for an error or the end of the connection, and returns the events of `poll`.
fn look(stream: &TcpStream, timeout: Duration) -> libc::c_short {
    let mut poll = libc::pollfd {
        fd: stream.as_raw_fd(),
        events: 0,
        revents: 0,
    };
    let timeout = libc::c_int::try_from(timeout.as_millis()).unwrap();
    // SAFETY: `poll` is one entry, and outlives the call.
    unsafe { libc::poll(&raw mut poll, 1, timeout) };
    poll.revents
}

/// A listener whose connections have small buffers.
fn listener_with_small_buffers() -> TcpListener {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    // This must come before `listen`: connections inherit both values, and the gate's kernel learns them.
    socket.set_recv_buffer_size(ROOM).unwrap();
    socket.set_tcp_mss(SEGMENT).unwrap();
    let anywhere: SocketAddr = ([127, 0, 0, 1], 0).into();
    socket.bind(&anywhere.into()).unwrap();
    socket.listen(1024).unwrap();
    socket.into()
}
