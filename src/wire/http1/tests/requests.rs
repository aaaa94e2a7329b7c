//! Request heads: which are accepted, which are refused and how, and what is forwarded to the backend.

use super::super::{
    ForwardedFields, HeaderStorage, HttpVersion, find_head_end, parse_request, write_request_head,
};
use super::request_tables::{good, put, refused};
use super::{head_end, reading, verdict};

#[test]
fn good_requests_are_taken_with_one_framing() {
    for (raw, target, framing) in good() {
        let read = verdict(raw.as_bytes()).unwrap_or_else(|status| panic!("{status}: {raw:?}"));
        assert_eq!((read.target.as_str(), read.framing), (target, framing), "{raw:?}");
    }
}

#[test]
fn what_has_two_readings_is_refused() {
    for (raw, status) in refused() {
        let text = String::from_utf8_lossy(&raw);
        assert_eq!(verdict(&raw).map(|read| read.framing), Err(status), "{text:?}");
    }
}

#[test]
fn a_head_split_anywhere_ends_at_the_same_byte() {
    let good = good().into_iter().map(|case| case.0.into_bytes());
    let all: Vec<Vec<u8>> = good.chain(refused().into_iter().map(|case| case.0)).collect();
    assert!(all.len() > 150);
    for raw in all.iter().filter(|raw| raw.len() < 1000) {
        let whole = find_head_end(raw, 0).unwrap();
        for at in 0..=raw.len() {
            let (a, b) = raw.split_at(at);
            assert_eq!(head_end([a, b].into_iter()), Some(whole), "{raw:?} at {at}");
        }
        assert_eq!(head_end(raw.chunks(1)), Some(whole), "{raw:?}");
    }
}

#[test]
fn a_head_cut_short_is_never_taken() {
    for (raw, _, _) in good().iter().filter(|case| case.0.len() < 1000) {
        for end in 0..raw.len() {
            assert_eq!(
                find_head_end(&raw.as_bytes()[..end], 0),
                None,
                "{raw:?} cut at {end}"
            );
            let mut storage = HeaderStorage::new();
            assert!(
                parse_request(&raw.as_bytes()[..end], &mut storage).is_err(),
                "{raw:?} cut at {end}"
            );
        }
    }
}

#[test]
fn bytes_behind_the_head_are_not_part_of_it() {
    for (raw, target, framing) in good() {
        let longer = format!("{raw}GET /smuggled HTTP/1.1\r\nHost: h\r\n\r\n");
        assert_eq!(find_head_end(longer.as_bytes(), 0), Some(raw.len()), "{raw:?}");
        let read = verdict(longer.as_bytes()).unwrap();
        assert_eq!((read.target.as_str(), read.framing), (target, framing));
    }
}

fn forward(raw: &str, forwarded: Option<&ForwardedFields<'_>>, pass_upgrade: bool) -> String {
    let mut storage = HeaderStorage::new();
    let head = parse_request(raw.as_bytes(), &mut storage).unwrap();
    let mut out = Vec::new();
    write_request_head(&mut out, &head, forwarded, pass_upgrade);
    String::from_utf8(out).unwrap()
}

#[test]
fn what_goes_on_is_what_came_but_for_fields_of_this_hop() {
    let raw = "PUT /orders/%7Ea%20b?x=%2F&y HTTP/1.1\r\nKeep-Alive: 5\r\nHost: store.test\r\nx-LOWER-Upper:a,  b \t\r\n\
               Te: trailers\r\nproxy-connection: x\r\nX-Amz-Meta-A: 2\r\nx-amz-meta-a: 1\r\nX-Hop: 1\r\n\
               Connection: keep-alive, x-hop\r\nx-hop: 2\r\nProxy-Authorization: p\r\nTrailer: t\r\n\
               Transfer-Encoding: chunked\r\nUpgrade: h2c\r\nHTTP2-Settings: AA\r\n\r\n";
    let want = "PUT /orders/%7Ea%20b?x=%2F&y HTTP/1.1\r\nHost: store.test\r\nx-LOWER-Upper:a,  b \t\r\n\
                X-Amz-Meta-A: 2\r\nx-amz-meta-a: 1\r\nProxy-Authorization: p\r\nTrailer: t\r\n\
                Transfer-Encoding: chunked\r\n\r\n";
    assert_eq!(forward(raw, None, false), want);
    let plain = "PUT /a HTTP/1.1\r\nHost: h\r\nAccept-Encoding: identity\r\nContent-Length: 2\r\n\r\n";
    assert_eq!(forward(plain, None, false), plain);
}

#[test]
fn whitespace_around_a_length_does_not_reach_the_backend() {
    for length in ["  5", "\t5", " 5 ", " \t 5\t"] {
        let sent = forward(
            &put(&format!("A: 1\r\nContent-Length:{length}\r\nB: 2\r\n")),
            None,
            false,
        );
        assert_eq!(sent, put("A: 1\r\nB: 2\r\nContent-Length: 5\r\n"), "{length:?}");
    }
}

#[test]
fn every_good_request_goes_on_with_the_same_reading() {
    for (raw, _, _) in good() {
        let raw = raw.trim_start_matches("\r\n");
        let mut storage = HeaderStorage::new();
        let head = parse_request(raw.as_bytes(), &mut storage).unwrap();
        let mut want = reading(&head);
        let mut index = 0u16..;
        want.fields
            .retain(|_| !head.hop_fields.dropped.contains(&index.next().unwrap()));
        if head.hop_fields.restates_length {
            want.fields.push(("Content-Length".into(), b"5".to_vec()));
        }
        let again = verdict(forward(raw, None, false).as_bytes()).unwrap();
        assert_eq!(again, want, "{raw:?}");
    }
}

#[test]
fn forwarded_fields_are_added_behind_what_the_client_sent() {
    let forwarded = ForwardedFields {
        client_ip: "10.0.0.7",
        proto: "http",
        via: "1.1",
    };
    let out = forward(
        "GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 1.2.3.4\r\n\r\n",
        Some(&forwarded),
        false,
    );
    assert_eq!(
        out,
        "GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 1.2.3.4\r\nX-Forwarded-For: 10.0.0.7\r\n\
         X-Forwarded-Proto: http\r\nVia: 1.1 fencegate\r\n\r\n"
    );
    let kept = forward(
        "GET / HTTP/1.1\r\nHost: h\r\nX-Forwarded-Proto: https\r\n\r\n",
        Some(&forwarded),
        false,
    );
    assert_eq!(kept.matches("X-Forwarded-Proto").count(), 1);
    let named =
        "GET / HTTP/1.1\r\nHost: h\r\nConnection: x-forwarded-proto\r\nX-Forwarded-Proto: https\r\n\r\n";
    assert!(forward(named, Some(&forwarded), false).contains("X-Forwarded-Proto: http\r\n"));
}

#[test]
fn an_absolute_target_goes_on_in_origin_form() {
    let out = forward("GET http://h:80/x?y HTTP/1.1\r\nHost: H\r\n\r\n", None, false);
    assert_eq!(out, "GET /x?y HTTP/1.1\r\nHost: H\r\n\r\n");
    let mut storage = HeaderStorage::new();
    let head = parse_request(b"OPTIONS * HTTP/1.1\r\nHost: h\r\n\r\n", &mut storage).unwrap();
    assert_eq!(head.target, "*");
}

#[test]
fn upgrades_end_here_unless_they_are_passed_and_h2c_always() {
    let ask = |value: &str| {
        put(&format!(
            "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: {value}\r\nHTTP2-Settings: A\r\n"
        ))
    };
    let wish = |raw: &str| {
        let mut storage = HeaderStorage::new();
        parse_request(raw.as_bytes(), &mut storage).unwrap().wants_upgrade
    };
    assert!(!wish(&put("")) && !wish(&ask("H2C")));
    assert!(wish(&ask("websocket")) && wish(&ask("h2c, websocket")));
    assert_eq!(forward(&ask("h2c"), None, true), put(""));
    assert_eq!(forward(&ask("websocket"), None, false), put(""));
    assert_eq!(
        forward(&ask("h2c, websocket"), None, true),
        put("Upgrade: websocket\r\nConnection: Upgrade\r\n")
    );
}

#[test]
fn the_facts_about_the_connection_are_read() {
    let facts = |version: &str, lines: &str| {
        let raw = format!("PUT / HTTP/{version}\r\nHost: h\r\nContent-Length: 1\r\n{lines}\r\n");
        let mut storage = HeaderStorage::new();
        let head = parse_request(raw.as_bytes(), &mut storage).unwrap();
        (
            head.version,
            head.keep_alive,
            head.expect_continue,
            head.connection_auth,
        )
    };
    let v10 = HttpVersion::V10;
    let v11 = HttpVersion::V11;
    assert_eq!(facts("1.1", ""), (v11, true, false, false));
    assert_eq!(facts("1.1", "Connection: CLOSE\r\n"), (v11, false, false, false));
    assert_eq!(
        facts("1.1", "Connection: a\r\nConnection: b, close\r\n"),
        (v11, false, false, false)
    );
    assert_eq!(facts("1.0", ""), (v10, false, false, false));
    assert_eq!(
        facts("1.0", "Connection: Keep-Alive\r\n"),
        (v10, true, false, false)
    );
    assert_eq!(
        facts("1.0", "Connection: keep-alive, close\r\n"),
        (v10, false, false, false)
    );
    assert_eq!(facts("1.1", "Expect: 100-continue\r\n"), (v11, true, true, false));
    assert_eq!(
        facts("1.0", "Expect: 100-continue\r\n"),
        (v10, false, false, false)
    );
    assert_eq!(
        facts("1.1", "Authorization: Negotiate YII\r\n"),
        (v11, true, false, true)
    );
}

#[test]
fn a_field_named_by_connection_is_known_before_it_is_dropped() {
    let raw = put("Connection: close, fencing-TOKEN\r\nFencing-Token: 41\r\n");
    let mut storage = HeaderStorage::new();
    let head = parse_request(raw.as_bytes(), &mut storage).unwrap();
    assert!(head.connection_names("Fencing-Token") && !head.connection_names("close"));
    assert!(head.fields.iter().any(|f| f.name == "Fencing-Token"));
    assert_eq!(forward(&raw, None, false), put(""));
}

#[test]
fn more_fields_than_fit_in_place_are_read_up_to_the_limit() {
    let raw = put(&"x-amz-meta: 1\r\n".repeat(150));
    assert_eq!(verdict(raw.as_bytes()).unwrap().fields.len(), 151);
    assert_eq!(forward(&raw, None, false), raw);
    let mut storage = HeaderStorage::with_limit(100);
    let error = parse_request(raw.as_bytes(), &mut storage).unwrap_err();
    assert_eq!(error.status, 431);
}

#[test]
fn a_connection_field_cannot_name_fields_without_end() {
    let raw = put(&format!("Connection: {}\r\n", "x,".repeat(33)));
    assert_eq!(verdict(raw.as_bytes()).map(|read| read.framing), Err(400));
}
