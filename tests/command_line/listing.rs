//! `fencegate fences list --all` prints each page before it asks for the next one. The admin address is a
//! stub, so that a test decides when each page comes.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Child, ChildStdout, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::harness::backends::program;

#[test]
fn a_table_begins_before_the_last_page_is_asked_for() {
    let mut listing = Listing::start(&[]);
    listing.answer("", &page(&["a", "b"], Some("b")));
    assert_eq!(listing.line(), HEADING);
    assert_eq!(
        listing.line(),
        "a         7        0          0         0        0        -\n"
    );
    listing.answer("&after=b", &page(&[], Some("c")));
    listing.answer("&after=c", &page(&["d", "a-longer-name"], None));
    let rest = "b         7        0          0         0        0        -\n\
                d              7        0          0         0        0        -\n\
                a-longer-name  7        0          0         0        0        -\n";
    assert_eq!(listing.end(), (Some(0), rest.into(), String::new()));
}

#[test]
fn json_has_a_line_for_each_page_as_the_gate_sent_it() {
    let mut listing = Listing::start(&["--json"]);
    let (first, last) = (page(&["a"], Some("a")), page(&["b"], None));
    listing.answer("", &first);
    assert_eq!(listing.line(), format!("{first}\n"));
    listing.answer("&after=a", &last);
    assert_eq!(listing.end(), (Some(0), format!("{last}\n"), String::new()));
}

#[test]
fn an_empty_list_has_its_heading() {
    let listing = Listing::start(&[]);
    listing.answer("", &page(&[], None));
    assert_eq!(listing.end(), (Some(0), HEADING.into(), String::new()));
}

#[test]
fn a_list_fails_and_says_where_it_ends_if_the_gate_goes_away() {
    for form in FORMS {
        let listing = Listing::start(form);
        listing.answer("", &page(&["orders/1"], Some("orders/1")));
        drop(listing.request("&after=orders"));
        let (code, out, err) = listing.end();
        assert_eq!(code, Some(1), "{err}");
        assert!(out.contains("orders/1"), "{out}");
        assert!(
            err.contains("the list is incomplete: it ends with orders/1;"),
            "{err}"
        );
    }
}

#[test]
fn a_list_ends_quietly_when_its_reader_has_gone() {
    for form in FORMS {
        let mut listing = Listing::start(form);
        // A process that another test is starting can hold the pipe open for a moment, so a page may still
        // get through.
        listing.out = None;
        listing
            .admin
            .set_read_timeout(Some(Duration::from_millis(20)))
            .unwrap();
        let mut pages = 0;
        while listing.child.try_wait().unwrap().is_none() {
            if let Ok((socket, _)) = listing.admin.accept() {
                let socket = TcpStream::from(socket);
                read_head(&socket);
                send(socket, &page(&["a"], Some("a")));
                pages += 1;
                assert!(pages < 2000, "it still asks for pages that nobody reads");
            }
        }
        assert_eq!(listing.end(), (Some(0), String::new(), String::new()));
    }
}

/// The command, and the admin address that it asks.
struct Listing {
    admin: socket2::Socket,
    child: Child,
    out: Option<BufReader<ChildStdout>>,
}

impl Listing {
    fn start(options: &[&str]) -> Listing {
        let admin = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = admin.local_addr().unwrap().to_string();
        let fencegate = crate::harness::gate::program();
        let mut child = program(fencegate.to_str().unwrap(), &std::env::temp_dir())
            .args(["fences", "list", "--all", "--admin", &address])
            .args(options)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let admin = socket2::Socket::from(admin);
        admin.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let out = child.stdout.take().map(BufReader::new);
        Listing { admin, child, out }
    }

    /// Takes the next request, which must have this text in its query.
    fn request(&self, query: &str) -> TcpStream {
        let socket = TcpStream::from(self.admin.accept().unwrap().0);
        let head = read_head(&socket);
        assert!(head.contains(&format!("limit=1000{query}")), "{head}");
        socket
    }

    fn answer(&self, query: &str, page: &Value) {
        send(self.request(query), page);
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.out.as_mut().unwrap().read_line(&mut line).unwrap();
        line
    }

    /// The exit code, the rest of the output, and the errors.
    fn end(self) -> (Option<i32>, String, String) {
        let mut rest = String::new();
        if let Some(mut out) = self.out {
            out.read_to_string(&mut rest).unwrap();
        }
        let ended = self.child.wait_with_output().unwrap();
        (
            ended.status.code(),
            rest,
            String::from_utf8(ended.stderr).unwrap(),
        )
    }
}

fn read_head(socket: &TcpStream) -> String {
    // The socket has inherited the listener's time limit.
    socket.set_read_timeout(None).unwrap();
    let lines = BufReader::new(socket).lines().map(Result::unwrap);
    lines.take_while(|line| !line.is_empty()).collect()
}

fn send(mut socket: TcpStream, page: &Value) {
    let body = page.to_string();
    let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    socket.write_all(response.as_bytes()).unwrap();
}

fn page(names: &[&str], next: Option<&str>) -> Value {
    let fence = |name| json!({ "resource": name, "highest": "7", "in_flight": 0, "in_doubt": 0, "waiting": 0, "refused": 0 });
    json!({ "fences": names.iter().map(fence).collect::<Vec<_>>(), "next": next })
}

const FORMS: [&[&str]; 2] = [&[], &["--json"]];
const HEADING: &str = "RESOURCE  HIGHEST  IN FLIGHT  IN DOUBT  WAITING  REFUSED  RAISED AT\n";
