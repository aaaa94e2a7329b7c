//! Bodies are streamed in both directions with bounded memory. The gate holds back only the last piece, and
//! can cut an upload at once (rule S5 of `contributing/design.md`).

mod early_success;
mod own_ends;

use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use crate::harness::gate::{self, Conn, OK, RawBackend, Setup, Stub, ask, head, pattern, put, read_head};
use socket2::{Domain, SockRef, Socket, Type};

/// With this `settle_after`, a test fails if a raise has to wait for a write in doubt.
fn long_settle_after() -> Setup {
    Setup::default().settle_after("60s")
}

#[test]
fn a_slow_chunked_upload_of_a_stale_holder_is_cut_at_once() {
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    let mut upload = Conn::open(gate.port);
    upload.send(head(
        "PUT",
        "/orders/1",
        Some(33),
        None,
        &[("Transfer-Encoding", "chunked")],
    ));
    upload.send("5\r\nhello\r\n");
    stub.wait_for_head(33);
    gate.send(put("/orders/1", 34)).assert_ok();
    upload.reply().assert_status(412, "stale-token");
    let _closed_by_now = upload.try_send("0\r\n\r\n");
    stub.wait(|state| state.incomplete.len() == 1);
    upload.assert_closed();
    assert_eq!(stub.tokens(), [34]);
}

#[test]
fn an_upload_that_is_never_short_of_bytes_is_cut_too() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        if read_head(&mut reader).is_ok_and(|request| request.unwrap().method == "DELETE") {
            writer.write_all(OK).unwrap();
        }
        let _until_it_ends = std::io::copy(&mut reader, &mut std::io::sink());
    });
    let gate = long_settle_after().start(backend.port);
    let mut upload = Conn::open(gate.port);
    upload.send(head("PUT", "/orders/1", Some(33), Some(1 << 40), &[]));
    let (sender, received) = channel();
    let pusher = std::thread::spawn(move || {
        let piece = vec![b'x'; 1 << 20];
        upload.send(&piece);
        sender.send(()).unwrap();
        while upload.try_send(&piece).is_ok() {}
    });
    received.recv_timeout(gate::TIMEOUT).unwrap();
    gate.send(ask("DELETE", "/orders/1").token(34)).assert_ok();
    // The gate reads a part of the rest, and then closes.
    gate.wait_for_log("stale-token");
    drop(gate);
    pusher.join().unwrap();
}

#[test]
fn the_last_piece_alone_is_held_back() {
    let (sender, received) = channel();
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        if let Ok(Some(request)) = read_head(&mut reader) {
            let mut part = [0; 99];
            reader.read_exact(&mut part).unwrap();
            sender.send(request.target).unwrap();
            reader.read_exact(&mut part[..1]).unwrap();
            writer.write_all(OK).unwrap();
        }
    });
    let gate = long_settle_after().start(backend.port);
    let mut upload = Conn::open(gate.port);
    upload
        .send(head("PUT", "/orders/1", Some(33), Some(100), &[]))
        .send([b'x'; 99]);
    received
        .recv_timeout(gate::TIMEOUT)
        .expect("all bytes but the last must arrive");
    upload.send("x");
    upload.reply().assert_ok();
}

#[test]
fn bodies_of_all_sizes_around_the_buffers_go_through_whole() {
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    let mut conn = Conn::open(gate.port);
    let edges = [1, 4096, 8192, 16_384, 65_536, 131_072, 262_144, 524_288, 1 << 20];
    let sizes = edges.iter().flat_map(|edge| [edge - 1, *edge, edge + 1]);
    for size in sizes.chain([8192 - 150, 8192 - 120, 8192 - 100]) {
        let body = pattern(size);
        for chunk in [None, Some(1 + size / 3), Some(usize::MAX >> 1), Some(100)] {
            if chunk == Some(100) && size > 70_000 {
                continue;
            }
            let mut request = ask("PUT", "/orders/1").token(33).body(body.clone());
            request.chunked = chunk;
            conn.send(request.bytes());
            conn.reply().assert_ok();
            conn.send(ask("GET", "/orders/1").token(33).bytes());
            assert!(
                conn.reply().assert_ok().body == body,
                "{size} bytes, chunks of {chunk:?}"
            );
        }
    }
    assert_eq!(stub.look(|state| state.connections), 1);
}

#[test]
fn a_large_write_is_in_flight_from_its_last_byte_on() {
    let (sender, received) = channel();
    let backend = RawBackend::start(
        move |_, mut reader, mut writer| match gate::read_request(&mut reader) {
            Ok(Some((request, _))) if request.method == "PUT" => sender.send(writer).unwrap(),
            _ => drop(writer.write_all(OK)),
        },
    );
    let gate = long_settle_after().start(backend.port);
    let old = ask("PUT", "/orders/1")
        .token(33)
        .body(pattern(1 << 20))
        .spawn(gate.port);
    let mut unanswered = received.recv_timeout(gate::TIMEOUT).unwrap();
    let new = ask("DELETE", "/orders/1").token(34).spawn(gate.port);
    gate::wait_until("the raise", || gate::waiting(&gate) == 1);
    assert_eq!(gate::fences(&gate)[0]["in_flight"], 1);
    unanswered
        .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
        .unwrap();
    old.join().unwrap().unwrap().assert_ok();
    new.join().unwrap().unwrap().assert_ok();
}

#[test]
fn large_chunks_arrive_whole_also_after_other_clients_have_left_in_them() {
    let body = pattern(9_000_001);
    let mut response = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_vec();
    for chunk in body.chunks(700_000).chain([&[][..]]) {
        response.extend([format!("{:x}\r\n", chunk.len()).as_bytes(), chunk, b"\r\n"].concat());
    }
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        while matches!(read_head(&mut reader), Ok(Some(_))) && writer.write_all(&response).is_ok() {}
    });
    let gate = long_settle_after().start(backend.port);
    for version in ["1.1", "1.0", "1.1", "1.0"] {
        let request = format!("GET /orders/1 HTTP/{version}\r\nHost: h\r\n\r\n");
        Conn::open(gate.port)
            .send(&request)
            .read_exactly(500_000)
            .unwrap();
        assert!(
            Conn::open(gate.port).send(&request).reply().body == body,
            "{version}"
        );
    }
}

#[test]
fn a_body_that_comes_byte_by_byte_goes_through_whole() {
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    for chunked in [None, Some(7)] {
        let mut request = ask("PUT", "/orders/1").token(33).body(pattern(50));
        request.chunked = chunked;
        let mut conn = Conn::open(gate.port);
        for byte in request.bytes() {
            conn.send([byte]);
        }
        conn.reply().assert_ok();
        assert_eq!(gate.send(ask("GET", "/orders/1")).body, pattern(50));
    }
}

#[test]
fn large_bodies_pass_both_ways_within_bounded_memory() {
    const SIZE: usize = 64 << 20;
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    gate.send(put("/orders/1", 33)).assert_ok();
    let before = gate.memory_kib("VmHWM");
    for chunk in [None, Some(100_000)] {
        let mut request = ask("PUT", "/orders/1").token(33).body(vec![b'x'; SIZE]);
        request.chunked = chunk;
        gate.send(request).assert_ok();
        assert_eq!(gate.send(ask("GET", "/orders/1")).assert_ok().body.len(), SIZE);
    }
    // A client that reads its response late must not fill the gate's memory either.
    let mut late = Conn::open(gate.port);
    late.send(ask("GET", "/orders/1").bytes());
    late.read_exactly(1).unwrap();
    let grown = gate.growth_kib("VmHWM", before);
    assert!(
        grown < 16 << 10,
        "the gate grew by {grown} KiB for bodies of 64 MiB"
    );
}

/// A backend with a small receive buffer. It reads each body only after a message to the sender.
fn pausing_backend() -> (u16, std::sync::mpsc::Sender<()>) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_recv_buffer_size(16 << 10).unwrap();
    socket
        .bind(&std::net::SocketAddr::from(([127, 0, 0, 1], 0)).into())
        .unwrap();
    socket.listen(16).unwrap();
    let listener: std::net::TcpListener = socket.into();
    let port = listener.local_addr().unwrap().port();
    let (resume, resumed) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().map(Result::unwrap) {
            let mut reader = std::io::BufReader::with_capacity(8192, stream.try_clone().unwrap());
            let mut writer = stream;
            while let Ok(Some(request)) = read_head(&mut reader) {
                resumed.recv_timeout(gate::TIMEOUT).unwrap();
                let body = gate::read_rest(&mut reader, &request).unwrap();
                let response = format!(
                    "HTTP/1.1 200 OK\r\nContent-Length: 0\r\nGot: {}\r\n\r\n",
                    body.len()
                );
                writer.write_all(response.as_bytes()).unwrap();
            }
        }
    });
    (port, resume)
}

#[test]
fn an_upload_in_many_chunks_outlives_a_backend_that_pauses() {
    let (port, resume) = pausing_backend();
    let gate = long_settle_after()
        .listener("limits: { idle_timeout: 3s }")
        .start(port);
    for size in [
        600_000, 900_000, 1_200_000, 1_500_000, 2_000_000, 3_000_000, 5_000_000,
    ] {
        let request = ask("PUT", "/orders/1")
            .token(33)
            .body(pattern(size))
            .chunked(500)
            .bytes();
        let mut conn = Conn::open(gate.port);
        let mut writer = conn.stream.try_clone().unwrap();
        let (sender, received) = channel();
        let upload = std::thread::spawn(move || {
            let sent = writer.write_all(&request);
            sender.send(()).unwrap();
            sent
        });
        // By now, the client has sent everything, or all buffers are full. The test needs neither.
        let _full = received.recv_timeout(Duration::from_millis(300));
        resume.send(()).unwrap();
        let reply = conn.reply();
        assert_eq!(reply.assert_ok().field("got"), Some(size.to_string().as_str()));
        upload.join().unwrap().unwrap();
    }
}

#[test]
fn a_refused_upload_pushed_flat_out_sees_its_refusal() {
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    gate.send(put("/orders/1", 34)).assert_ok();
    for chunked in [false, true] {
        let mut upload = Conn::open(gate.port);
        let size = 50 << 20;
        if chunked {
            upload.send(head(
                "PUT",
                "/orders/1",
                Some(33),
                None,
                &[("Transfer-Encoding", "chunked")],
            ));
            upload.send(format!("{size:x}\r\n"));
        } else {
            upload.send(head("PUT", "/orders/1", Some(33), Some(size), &[]));
        }
        for _ in 0..50 {
            upload.send(vec![b'x'; 1 << 20]);
        }
        upload.reply().assert_status(412, "stale-token");
        upload.assert_closed();
    }
    assert_eq!(stub.look(|state| state.arrived.len()), 1);
}

#[test]
fn uploads_that_are_never_short_of_bytes_starve_nobody() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        while let Ok(Some(request)) = read_head(&mut reader) {
            if request
                .field("content-length")
                .is_some_and(|length| length.len() > 6)
            {
                let mut waste = vec![0; 1 << 20];
                while reader.get_mut().read(&mut waste).is_ok_and(|read| read > 0) {}
                return;
            }
            if gate::read_rest(&mut reader, &request).is_err() || writer.write_all(OK).is_err() {
                return;
            }
        }
    });
    let gate = long_settle_after().start(backend.port);
    let stop = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let floods: Vec<_> = (0..3)
        .map(|_| {
            let mut conn = Conn::open(gate.port);
            let stop = Arc::clone(&stop);
            std::thread::spawn(move || {
                conn.send(head("PUT", "/flood/1", Some(1), Some(1 << 40), &[]));
                let piece = vec![b'x'; 4 << 20];
                while !stop.load(std::sync::atomic::Ordering::Relaxed) && conn.try_send(&piece).is_ok() {}
            })
        })
        .collect();
    let mut longest = Duration::ZERO;
    for _ in 0..20 {
        let since = Instant::now();
        gate.send(put("/orders/1", 1)).assert_ok();
        longest = longest.max(since.elapsed());
    }
    stop.store(true, std::sync::atomic::Ordering::Relaxed);
    floods.into_iter().for_each(|flood| flood.join().unwrap());
    assert!(longest < Duration::from_secs(10), "a request took {longest:?}");
}

#[test]
fn a_connection_reset_by_its_client_in_an_upload_is_noticed() {
    let stub = Stub::start();
    let gate = long_settle_after().start(stub.port);
    let mut upload = Conn::open(gate.port);
    upload
        .send(head("PUT", "/orders/1", Some(33), Some(100), &[]))
        .send("x");
    stub.wait_for_head(33);
    SockRef::from(&upload.stream)
        .set_linger(Some(Duration::ZERO))
        .unwrap();
    drop(upload);
    stub.wait(|state| state.incomplete.len() == 1);
    gate.send(put("/orders/1", 34)).assert_ok();
}

#[test]
fn an_urgent_byte_does_not_end_a_large_body() {
    let (go_on, has_begun) = channel();
    let has_begun = std::sync::Mutex::new(has_begun);
    let backend = RawBackend::start(move |_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        writer
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n")
            .unwrap();
        has_begun.lock().unwrap().recv().unwrap();
        SockRef::from(&writer).send_out_of_band(b"!").unwrap();
        writer.write_all(&pattern(100_000)).unwrap();
    });
    let gate = long_settle_after().start(backend.port);
    let mut client = std::net::TcpStream::connect(("127.0.0.1", gate.port)).unwrap();
    client
        .write_all(b"GET /orders/1 HTTP/1.0\r\nHost: h\r\n\r\n")
        .unwrap();
    let mut response = vec![0];
    client.read_exact(&mut response).unwrap();
    go_on.send(()).unwrap();
    client.read_to_end(&mut response).unwrap();
    assert!(response.ends_with(&pattern(100_000)));
}

#[test]
fn no_100_continue_is_written_into_an_early_answer() {
    let backend = RawBackend::start(|_, mut reader, mut writer| {
        read_head(&mut reader).unwrap();
        writer
            .write_all(b"HTTP/1.1 403 Forbidden\r\nContent-Length: 4\r\n\r\nab")
            .unwrap();
        // After one second without the backend's 100 Continue, the gate sends its own.
        std::thread::sleep(Duration::from_millis(1500));
        writer.write_all(b"cd").unwrap();
    });
    let gate = long_settle_after().start(backend.port);
    let request = "PUT /orders/1 HTTP/1.1\r\nHost: h\r\nFencing-Token: 1\r\nExpect: 100-continue\r\nContent-Length: 9\r\n\r\n";
    assert_eq!(Conn::open(gate.port).send(request).reply().body, b"abcd");
}
