//! A lock holder for each protocol. It keeps its connection, and goes to its next gate after an error.

use std::error::Error;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use mysql_async::prelude::Queryable;

use super::sheet::Outcome;
use super::stores::Protocol;
use super::{RUNTIME, is_trial};
use crate::configs::PASSWORD;
use crate::http1;
use crate::redis::command;

type Exchange<T = ()> = Result<T, Box<dyn Error>>;

pub struct Holder {
    protocol: Protocol,
    /// The first one is in use.
    pub ports: Vec<u16>,
    /// With HTTP, the resource and the token can change on an open connection.
    pub resource: String,
    pub token: usize,
    connection: Option<Connection>,
}

enum Connection {
    Http(BufReader<TcpStream>),
    /// Each request has one line as its response.
    Lines(BufReader<TcpStream>),
    Postgres(tokio_postgres::Client),
    Mysql(mysql_async::Conn),
}

impl Holder {
    pub fn new(protocol: Protocol, ports: Vec<u16>, resource: &str, token: usize) -> Holder {
        Holder {
            protocol,
            ports,
            resource: resource.into(),
            token,
            connection: None,
        }
    }

    /// One try to write this word.
    pub fn write(&mut self, word: &str) -> Outcome<()> {
        let request = match self.protocol {
            Protocol::Http => String::from_utf8(http1::put(&self.resource, self.token, word.len())).unwrap(),
            Protocol::Tcp => format!("{word}\n"),
            Protocol::Redis => command(&format!("SET key:{} {word}", self.resource)),
            Protocol::Postgres | Protocol::Mysql => format!("INSERT INTO writes VALUES ('{word}')"),
        };
        self.send(&request)
    }

    /// A write that must succeed.
    pub fn must_write(&mut self) {
        if let Err(why) = self.write("x") {
            panic!(
                "{:?}: a good write to {} has failed: {why}",
                self.protocol, self.resource
            );
        }
    }

    /// Tries until a write succeeds. Returns the seconds from `since` to its response.
    pub fn insist(&mut self, since: Instant) -> Outcome {
        while let Err(why) = self.write("x") {
            if since.elapsed() > timeout() {
                let (protocol, resource) = (self.protocol, &self.resource);
                return Err(format!(
                    "{protocol:?}: no write to {resource} in {:?}: {why}",
                    timeout()
                ));
            }
            // This adds at most 1 % for each gate that the holder tries.
            thread::sleep(Duration::from_millis(5).max(since.elapsed() / 100));
        }
        Ok(since.elapsed().as_secs_f64())
    }

    /// Checks that this holder's gate refuses the token before its own.
    pub fn check_fence(&self) -> Outcome<()> {
        let mut stale = Holder::new(self.protocol, self.ports.clone(), &self.resource, self.token - 1);
        match stale.write("stale") {
            Ok(()) => Err(format!(
                "{:?}: a stale write to {} has passed",
                self.protocol, self.resource
            )),
            Err(_) => Ok(()),
        }
    }

    pub fn send(&mut self, request: &str) -> Outcome<()> {
        self.exchange(request).map_err(|error| {
            self.disconnect();
            self.ports.rotate_left(1);
            let source = error.source().map(|source| format!(": {source}"));
            format!("{error}{}", source.unwrap_or_default())
        })
    }

    /// The drivers say goodbye to their servers in a task.
    pub fn disconnect(&mut self) {
        let _runtime = RUNTIME.enter();
        self.connection = None;
    }

    fn exchange(&mut self, request: &str) -> Exchange {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => self.connection.insert(self.connect()?),
        };
        match connection {
            Connection::Http(stream) => {
                if !exchange_http(stream, request)? {
                    self.disconnect();
                }
                Ok(())
            }
            Connection::Lines(stream) => exchange_line(stream, request),
            Connection::Postgres(client) => patiently(client.batch_execute(request)),
            Connection::Mysql(client) => patiently(client.query_drop(request)),
        }
    }

    fn connect(&self) -> Exchange<Connection> {
        let (port, resource, token) = (self.ports[0], &self.resource, self.token);
        Ok(match self.protocol {
            Protocol::Http => Connection::Http(open(port)?),
            Protocol::Tcp => {
                let mut stream = open(port)?;
                let preface = format!("FENCE {resource} {token}\n");
                stream.get_mut().write_all(preface.as_bytes())?;
                Connection::Lines(stream)
            }
            Protocol::Redis => Connection::Lines(open_redis(port, token)?),
            Protocol::Postgres => {
                let options = format!("-c fencegate.resource={resource} -c fencegate.token={token}");
                let login = format!("host=127.0.0.1 port={port} user=me password={PASSWORD} dbname=postgres");
                let login = format!("{login} options='{options}'");
                let (client, connection) = patiently(tokio_postgres::connect(&login, tokio_postgres::NoTls))?;
                RUNTIME.spawn(connection);
                Connection::Postgres(client)
            }
            Protocol::Mysql => {
                // With these options the driver asks the server nothing.
                let options = "prefer_socket=false&max_allowed_packet=1000000&wait_timeout=600";
                let url = format!("mysql://me:{PASSWORD}@127.0.0.1:{port}/app?{options}");
                let options = mysql_async::OptsBuilder::from_opts(url.as_str())
                    .connect_attribute("fencing_resource", resource)
                    .connect_attribute("fencing_token", token.to_string());
                Connection::Mysql(patiently(mysql_async::Conn::new(options))?)
            }
        })
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.disconnect();
    }
}

/// Longer than any wait that a case expects.
fn timeout() -> Duration {
    Duration::from_secs(if is_trial() { 50 } else { 130 })
}

fn patiently<T, E: Error + 'static>(work: impl Future<Output = Result<T, E>>) -> Exchange<T> {
    Ok(RUNTIME.block_on(async { tokio::time::timeout(timeout(), work).await })??)
}

pub fn open(port: u16) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout()))?;
    Ok(BufReader::new(stream))
}

pub fn open_redis(port: u16, token: usize) -> Exchange<BufReader<TcpStream>> {
    let mut stream = open(port)?;
    exchange_line(&mut stream, &command(&format!("FENCE {token}")))?;
    Ok(stream)
}

fn exchange_line(stream: &mut BufReader<TcpStream>, request: &str) -> Exchange {
    stream.get_mut().write_all(request.as_bytes())?;
    match read_line(stream)? {
        error if error.starts_with('-') => Err(error.into()),
        _ => Ok(()),
    }
}

/// Returns whether the connection stays open.
fn exchange_http(stream: &mut BufReader<TcpStream>, request: &str) -> Exchange<bool> {
    stream.get_mut().write_all(request.as_bytes())?;
    let status = read_line(stream)?;
    let (mut len, mut stays_open, mut reason) = (0, true, String::new());
    while let Some((name, value)) = read_line(stream)?.to_lowercase().split_once(": ") {
        match name {
            "content-length" => len = value.parse()?,
            "connection" => stays_open = value != "close",
            "fencegate-reason" => reason = format!(" ({value})"),
            _ => {}
        }
    }
    stream.read_exact(&mut vec![0; len])?;
    match status.split(' ').nth(1) {
        Some("200") => Ok(stays_open),
        _ => Err((status + &reason).into()),
    }
}

pub fn read_line(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let line = stream.lines().next();
    line.unwrap_or_else(|| Err(io::ErrorKind::UnexpectedEof.into()))
}

/// The body of a response with 200.
pub fn get(port: u16, path: &str) -> Outcome<String> {
    let ask = || {
        let (mut stream, mut response) = (open(port)?, String::new());
        // With this version the body has no chunks.
        let request = format!("GET {path} HTTP/1.0\r\nHost: 127.0.0.1:{port}\r\n\r\n");
        stream.get_mut().write_all(request.as_bytes())?;
        stream.read_to_string(&mut response).map(|_| response)
    };
    let response = ask().map_err(|error: io::Error| error.to_string())?;
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    match head.split(' ').nth(1) {
        Some("200") => Ok(body.into()),
        _ => Err(body.split_whitespace().collect::<Vec<_>>().join(" ")),
    }
}
