//! A minimal HTTP/1.1 client for `fencegate demo`. It sends one request on each connection, and can pause an upload
//! halfway. It never retries.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

/// Where an object is, and the token that goes with each request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HttpTarget<'a> {
    address: SocketAddr,
    path: &'a str,
    token: Option<u64>,
}

/// A complete response.
#[derive(Debug)]
pub(crate) struct DemoResponse {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl DemoResponse {
    /// The value of a header field. It is empty if the field is missing.
    pub(crate) fn field(&self, name: &str) -> &str {
        let fields = self.head.lines().filter_map(|line| line.split_once(": "));
        let mut found = fields.filter(|(field, _)| field.eq_ignore_ascii_case(name));
        found.next().map_or("", |(_, value)| value)
    }
}

impl<'a> HttpTarget<'a> {
    pub(crate) fn new(address: SocketAddr, path: &'a str, token: Option<u64>) -> HttpTarget<'a> {
        HttpTarget { address, path, token }
    }

    /// Sends a whole request and reads its response.
    pub(crate) async fn request(self, method: &str, body: &[u8]) -> io::Result<DemoResponse> {
        let mut stream = self.begin(method, body.len()).await?;
        stream.write_all(body).await?;
        read_response(stream).await
    }

    /// Sends the head of a request whose body has `length` bytes.
    pub(crate) async fn begin(self, method: &str, length: usize) -> io::Result<TcpStream> {
        let HttpTarget { address, path, token } = self;
        let token = token.map_or_else(String::new, |token| format!("Fencing-Token: {token}\r\n"));
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{token}Content-Length: {length}\r\n\r\n"
        );
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(head.as_bytes()).await?;
        Ok(stream)
    }
}

/// Reads the response to a request that was sent.
pub(crate) async fn read_response(stream: TcpStream) -> io::Result<DemoResponse> {
    let mut stream = BufReader::new(stream);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if stream.read_line(&mut head).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    let mut response = DemoResponse {
        status: status.ok_or(io::ErrorKind::InvalidData)?,
        head,
        body: vec![],
    };
    let length = response.field("Content-Length").parse();
    response.body.resize(length.map_err(io::Error::other)?, 0);
    stream.read_exact(&mut response.body).await?;
    Ok(response)
}
