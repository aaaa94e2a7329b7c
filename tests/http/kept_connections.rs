//! A holder keeps its idle connection to the store during a burst of readers. A new connection would wait in the
//! store's accept queue behind theirs.

use crate::harness::gate::{Ask, Conn, Gate, Setup, Stub, ask, put, start_with};

#[test]
fn a_holder_needs_no_new_connection_in_a_burst_of_readers() {
    let read = || ask("GET", "/orders/1").token(34);
    let write = || put("/orders/1", 34);
    for first in [read(), write()] {
        let (stub, gate) = start(1024);
        gate.raise("bucket/orders", 34);
        let mut holder = Conn::open(gate.port);
        holder.send(first.bytes()).reply().assert_ok();
        let _readers = hold_reads(&stub, &gate, 40, || send_on_kept(&stub, &mut holder, &read()));
        send_on_kept(&stub, &mut holder, &write());
    }
}

#[test]
fn readers_that_fill_max_connections_leave_a_holder_its_connection() {
    let (stub, gate) = start(16);
    let mut holder = Conn::open(gate.port);
    holder.send(put("/orders/1", 34).bytes()).reply().assert_ok();
    let _readers = hold_reads(&stub, &gate, 14, || {
        send_on_kept(&stub, &mut holder, &put("/orders/1", 34))
    });
    let _waiting: Vec<Conn> = (0..8).map(|_| begin(&gate, &held_read())).collect();
    send_on_kept(&stub, &mut holder, &ask("GET", "/orders/1").token(34));
    send_on_kept(&stub, &mut holder, &put("/orders/1", 34));
}

#[test]
fn several_holders_keep_a_connection_each() {
    let (stub, gate) = start(1024);
    let mut holders: Vec<Conn> = (0..4).map(|_| Conn::open(gate.port)).collect();
    let mut write_together = || {
        let before = stub.look(|state| state.arrived.len());
        for (n, holder) in holders.iter_mut().enumerate() {
            holder.send(put(&format!("/b{n}/1"), 34).field("x-stub-hold", before).bytes());
        }
        stub.wait(|state| state.arrived.len() == before + 4);
        stub.release(&before.to_string());
        for holder in &mut holders {
            holder.reply().assert_ok();
        }
    };
    write_together();
    let _readers = hold_reads(&stub, &gate, 12, || assert_opens_none(&stub, &mut write_together));
}

#[test]
fn a_kept_connection_takes_no_place_from_the_readers() {
    for (max_connections, readers) in [(1, 1), (2, 1), (8, 7)] {
        let (stub, gate) = start(max_connections);
        gate.send(put("/orders/1", 34)).assert_ok();
        hold_reads(&stub, &gate, readers, || ());
    }
}

#[test]
fn slow_reads_with_a_token_leave_reserved_connections_for_writes() {
    let (stub, gate) = start(16);
    let _readers = hold_reads(&stub, &gate, 14, || ());
    let mut holders = Vec::new();
    for _ in 0..6 {
        let mut holder = begin(&gate, &put("/orders/1", 34));
        holder.reply().assert_ok();
        holder.send(held_read().token(34).bytes());
        holders.push(holder);
    }
}

fn start(max_connections: usize) -> (Stub, Gate) {
    start_with(Setup::default().upstream(&format!("max_connections: {max_connections}")))
}

fn send_on_kept(stub: &Stub, holder: &mut Conn, ask: &Ask) {
    assert_opens_none(stub, || {
        holder.send(ask.bytes()).reply().assert_ok();
    });
}

fn assert_opens_none(stub: &Stub, work: impl FnOnce()) {
    let before = stub.look(|state| state.connections);
    work();
    let after = stub.look(|state| state.connections);
    assert_eq!(after, before, "a holder needed a new connection");
}

fn held_read() -> Ask {
    ask("GET", "/orders/held").field("x-stub-hold", "readers")
}

fn begin(gate: &Gate, ask: &Ask) -> Conn {
    let mut client = Conn::open(gate.port);
    client.send(ask.bytes());
    client
}

/// Starts reads that the store doesn't answer. `after_each` lets the holders work, so that their connections don't
/// expire on a slow machine.
fn hold_reads(stub: &Stub, gate: &Gate, count: usize, mut after_each: impl FnMut()) -> Vec<Conn> {
    let start_one = |_| {
        let before = stub.look(|state| state.arrived.len());
        let reader = begin(gate, &held_read());
        stub.wait(|state| state.arrived.len() > before);
        after_each();
        reader
    };
    (0..count).map(start_one).collect()
}
