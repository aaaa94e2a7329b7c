//! `idle_timeout` ends neither a client that reads slowly, nor one whose upload the server doesn't take.

use std::thread::{self, sleep};

use crate::databases::client::{Protocol, message};
use crate::databases::database::Database;
use crate::harness::gate::slow::{LARGE, LIMITS, PAUSE, STEP, small_buffer};

for_both!(
    client_that_reads_in_large_steps_gets_everything_and_one_that_stops_is_logged,
    client_is_not_silent_while_the_server_takes_no_more
);

fn client_that_reads_in_large_steps_gets_everything_and_one_that_stops_is_logged(db: &Database) {
    let gate = db.setup("").listener(LIMITS).start(db.port);
    let [_stopped, mut slow] = [(); 2].map(|()| {
        let mut client = db.holder(&gate, 33);
        small_buffer(client.stream.get_ref());
        client.send(&format!("SELECT repeat('x', {LARGE})"));
        client
    });
    slow.read(STEP).unwrap();
    sleep(PAUSE);
    slow.read(LARGE - STEP).unwrap();
    gate.wait_for_log("the client stopped reading for longer than limits.idle_timeout");
}

fn client_is_not_silent_while_the_server_takes_no_more(db: &Database) {
    let gate = db.setup("").listener(LIMITS).start(db.port);
    let mut other = db.direct();
    other.run("DROP TABLE writes; CREATE TABLE writes (n bigint PRIMARY KEY, filler text)");
    other.run("BEGIN; INSERT INTO writes VALUES (0, '')");
    let filler = "x".repeat(10_000);
    let lines: String = (0..2000).map(|n| format!("{n}\t{filler}\n")).collect();
    let mut holder = db.holder(&gate, 33);
    let upload = thread::spawn(move || {
        holder.begin_upload("").unwrap();
        for piece in lines.as_bytes().chunks(1 << 20) {
            let bytes = match holder.protocol {
                Protocol::Postgres => message(b'd', piece),
                Protocol::Mysql => holder.packets(piece),
            };
            holder.write(&bytes);
        }
        holder.end_upload()
    });
    db.wait_for_sessions(db.pick("wait_event_type = 'Lock'", "info LIKE 'LOAD DATA%'"), "1");
    sleep(PAUSE);
    other.run("ROLLBACK");
    upload.join().unwrap().unwrap();
}
