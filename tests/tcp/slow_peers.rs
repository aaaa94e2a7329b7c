//! A session is not idle while one of its sides reads slowly, and the end of an idle one is logged.

use std::io::{self, Read, Write};
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::Duration;

use crate::harness::backends::{program, run};
use crate::harness::gate::sessions::{BY_PREFACE, BY_TLV, assert_reads, assert_reset, session, tcp};
use crate::harness::gate::slow::{LARGE, LIMITS, PAUSE, STEP, UPLOAD, cuts, read_steadily, small_buffer};
use crate::harness::gate::{self, RawBackend, TIMEOUT};
use crate::harness::redis;

#[test]
fn a_client_that_reads_in_large_steps_gets_everything_and_its_idle_end_is_logged() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        writer.write_all(&vec![0; LARGE]).unwrap();
        let _ended = reader.read(&mut [0]);
    });
    let gate = tcp(BY_TLV).listener(LIMITS).start(backend.port);
    let mut client = session(&gate, "a", 1, b"");
    small_buffer(&client);
    client.read_exact(&mut vec![0; STEP]).unwrap();
    sleep(PAUSE);
    client.read_exact(&mut vec![0; LARGE - STEP]).unwrap();
    assert_reset(&mut client);
    assert_eq!(cuts(&gate, "limits.idle_timeout").len(), 1);
}

#[test]
fn a_store_that_reads_steadily_keeps_its_session() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        small_buffer(&writer);
        read_steadily(&mut reader, UPLOAD);
        writer.write_all(b"done").unwrap();
    });
    let gate = tcp(BY_TLV).listener(LIMITS).start(backend.port);
    assert_reads(&mut session(&gate, "a", 1, &vec![0; UPLOAD]), b"done");
}

#[test]
#[ignore = "takes a minute, because the limit of `hold` is fixed"]
fn hold_waits_while_a_slow_store_reads_what_the_job_has_left_behind() {
    // More than the gate's buffers hold, so the rest waits in `hold` when the job ends.
    const SENT: u64 = 48 << 20;
    let (locks, (sender, received)) = (redis::Server::with(&[]), channel());
    let ended = locks.folder.path().join("ended");
    let backend = RawBackend::start(move |_, mut reader, writer| {
        small_buffer(&writer);
        let mut read = |len| io::copy(&mut reader.by_ref().take(len), &mut io::sink()).unwrap();
        let mut total = 0;
        while !ended.exists() {
            total += read(64 << 10);
            sleep(Duration::from_millis(10));
        }
        for _ in 0..400 {
            total += read(4 << 10);
            sleep(Duration::from_millis(100));
        }
        sender.send(total + read(SENT)).unwrap();
    });
    let gate = tcp(BY_PREFACE).start(backend.port);
    let words = format!(
        "hold --lock redis://127.0.0.1:{} --name nightly --via TO=tcp://127.0.0.1:{}/a -- bash -c",
        locks.port, gate.port
    );
    let mut hold = program(gate::program().to_str().unwrap(), locks.folder.path());
    let job = format!("P=${{TO##*:}}; head -c {SENT} /dev/zero > /dev/tcp/127.0.0.1/${{P%/*}}; touch ended");
    let output = run(hold.args(words.split(' ')).arg(job));
    assert!(!output.assert_success().err.contains("closed now"), "{output:?}");
    assert_eq!(received.recv_timeout(TIMEOUT), Ok(SENT));
}
