//! A store and a client for each protocol.

use std::any::Any;

use crate::databases::database::Database;
use crate::harness::gate::sessions::{self, Backend};
use crate::harness::gate::{Conn, Gate, Setup, Stub, ask, put, wait_until};
use crate::harness::redis;

pub trait Store {
    fn port(&self) -> u16;
    fn gate_setup(&self) -> Setup;
    /// Returns a client whose request is open at the store.
    fn begin_request(&self, gate: &Gate) -> Box<dyn Any>;
    /// Tries a write, which has to fail.
    fn fail_to_write(&self, gate: &Gate);
}

impl Store for Stub {
    fn port(&self) -> u16 {
        self.port
    }

    fn gate_setup(&self) -> Setup {
        Setup::default()
    }

    fn begin_request(&self, gate: &Gate) -> Box<dyn Any> {
        let mut client = Conn::open(gate.port);
        client.send(ask("GET", "/b/k").field("x-stub-hold", "open").bytes());
        self.wait(|state| !state.arrived.is_empty());
        Box::new(client)
    }

    fn fail_to_write(&self, gate: &Gate) {
        gate.send(put("/b/k", 1))
            .assert_status(502, "upstream-unreachable");
    }
}

impl Store for redis::Server {
    fn port(&self) -> u16 {
        self.port
    }

    fn gate_setup(&self) -> Setup {
        redis::setup(redis::RULES)
    }

    fn begin_request(&self, gate: &Gate) -> Box<dyn Any> {
        let mut client = redis::Client::of(gate.port);
        client.send("BLPOP free:queue 0");
        wait_until("the pop blocks", || {
            self.client().ask("INFO clients").contains("blocked_clients:1")
        });
        Box::new(client)
    }

    fn fail_to_write(&self, gate: &Gate) {
        assert_ne!(redis::Client::of(gate.port).ask("SET free:k v"), "+OK");
    }
}

impl Store for Database {
    fn port(&self) -> u16 {
        self.port
    }

    fn gate_setup(&self) -> Setup {
        self.setup("")
    }

    fn begin_request(&self, gate: &Gate) -> Box<dyn Any> {
        let mut client = self.holder(gate, 1);
        let latch = self.block(&mut client);
        Box::new((client, latch))
    }

    fn fail_to_write(&self, gate: &Gate) {
        assert!(self.login(gate.port).token(1).try_open().is_err());
    }
}

impl Store for Backend {
    fn port(&self) -> u16 {
        self.port
    }

    fn gate_setup(&self) -> Setup {
        sessions::tcp(sessions::BY_TLV)
    }

    fn begin_request(&self, gate: &Gate) -> Box<dyn Any> {
        let client = sessions::session(gate, "r", 1, b"open");
        self.wait(|all| all.iter().any(|came| came.bytes == b"open"));
        Box::new(client)
    }

    fn fail_to_write(&self, gate: &Gate) {
        sessions::assert_reset(&mut sessions::session(gate, "r", 1, b"write"));
    }
}
