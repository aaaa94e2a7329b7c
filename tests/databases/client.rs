//! A small client for both protocols. A test can send any bytes with it, and read the responses later.

use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread::{self, JoinHandle};

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};
use postgres_protocol::authentication::md5_hash;

use crate::harness::gate::TIMEOUT;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Postgres,
    Mysql,
}

/// The first column of all rows, or an error as "SQLSTATE text".
pub type Response = Result<Vec<String>, String>;

#[derive(Clone, Debug)]
pub struct Login {
    pub protocol: Protocol,
    pub port: u16,
    pub database: String,
    pub user: &'static str,
    pub password: &'static str,
    /// Startup parameters or connection attributes.
    pub pairs: Vec<(String, String)>,
    /// Bytes that are sent before all others.
    pub header: Vec<u8>,
    /// The minor version of PostgreSQL's protocol, or more capabilities of MySQL's.
    pub flags: u32,
}

impl Login {
    pub fn token(self, token: impl ToString) -> Login {
        self.with("fencegate.token", token)
    }

    pub fn with(mut self, name: &str, value: impl ToString) -> Login {
        self.pairs.push((name.into(), value.to_string()));
        self
    }

    pub fn user(self, user: &'static str) -> Login {
        Login { user, ..self }
    }

    #[track_caller]
    pub fn open(&self) -> Client {
        self.try_open().unwrap()
    }

    pub fn spawn(self) -> JoinHandle<Client> {
        thread::spawn(move || self.open())
    }

    /// Logs in and runs one statement.
    pub fn ask(&self, sql: &str) -> Response {
        self.try_open()?.ask(sql)
    }

    pub fn try_open(&self) -> Result<Client, String> {
        let mut client = self.connect()?;
        client.log_in(self, &[])?;
        Ok(client)
    }

    pub fn connect(&self) -> Result<Client, String> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).map_err(|_| CLOSED)?;
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream.set_write_timeout(Some(TIMEOUT)).unwrap();
        stream.set_nodelay(true).unwrap();
        let mut client = Client {
            protocol: self.protocol,
            stream: BufReader::new(stream),
            key: Vec::new(),
            plugin: String::new(),
            sequence: 0,
            flags: self.flags,
        };
        client.write(&self.header);
        Ok(client)
    }

    /// PostgreSQL's startup packet.
    pub fn startup(&self) -> Vec<u8> {
        let pairs: Vec<_> = self
            .pairs
            .iter()
            .map(|(name, value)| format!("{name}\0{value}\0"))
            .collect();
        let text = format!(
            "user\0{}\0database\0{}\0{}\0",
            self.user,
            self.database,
            pairs.concat()
        );
        opening(0x0003_0000 | self.flags, text.as_bytes())
    }

    /// The end of MySQL's login packet and of `COM_CHANGE_USER`.
    fn credentials(&self, plugin: &str, salt: &[u8], charset: &str) -> Vec<u8> {
        let texts = self.pairs.iter().flat_map(|(name, value)| [name, value]);
        let pairs: Vec<u8> = texts.flat_map(|text| counted(text.as_bytes())).collect();
        let names = format!("{}\0{charset}{plugin}\0", self.database);
        [
            self.user.as_bytes(),
            &[0],
            &counted(&self.scramble(plugin, salt)),
            names.as_bytes(),
            &counted(&pairs),
        ]
        .concat()
    }

    fn scramble(&self, plugin: &str, salt: &[u8]) -> Vec<u8> {
        let is_sha2 = plugin == "caching_sha2_password";
        let algorithm = if is_sha2 {
            &SHA256
        } else {
            &SHA1_FOR_LEGACY_USE_ONLY
        };
        let sha = |bytes: &[u8]| digest(algorithm, bytes).as_ref().to_vec();
        let hash = sha(self.password.as_bytes());
        let mask = match is_sha2 {
            true => sha(&[&sha(&hash), salt].concat()),
            false => sha(&[salt, &sha(&hash)].concat()),
        };
        hash.iter().zip(mask).map(|(one, two)| one ^ two).collect()
    }
}

#[derive(Debug)]
pub struct Client {
    pub protocol: Protocol,
    pub stream: BufReader<TcpStream>,
    /// PostgreSQL's key for cancel requests, or MySQL's salt.
    pub key: Vec<u8>,
    /// How MySQL's server checks passwords.
    plugin: String,
    /// The number that MySQL's next packet must have.
    pub sequence: u8,
    flags: u32,
}

impl Client {
    /// Sends `early` directly behind the password.
    pub fn log_in(&mut self, login: &Login, early: &[u8]) -> Response {
        if self.protocol == Protocol::Postgres {
            let request = self.write(&login.startup()).until(b'R')?;
            let hash = md5_hash(
                login.user.as_bytes(),
                login.password.as_bytes(),
                request[4..].try_into().unwrap(),
            );
            self.write(&[&message(b'p', hash + "\0"), early].concat());
            self.key = self.until(b'K')?;
            return self.answer();
        }
        let greeting = self.packet()?;
        let rest = greeting.splitn(2, |byte| *byte == 0).nth(1).unwrap();
        self.key = [&rest[4..12], &rest[31..43]].concat();
        self.plugin = text(&rest[44..]).replace('\0', "");
        let flags = (CAPABILITIES | login.flags).to_le_bytes();
        let bytes = self.packets(
            &[
                &flags[..],
                &[0, 0, 0, 64, 45],
                &[0; 23],
                &login.credentials(&self.plugin, &self.key, ""),
            ]
            .concat(),
        );
        self.write(&[&bytes, early].concat()).authenticate(login)
    }

    #[track_caller]
    pub fn run(&mut self, sql: &str) -> Vec<String> {
        self.ask(sql).unwrap()
    }

    pub fn ask(&mut self, sql: &str) -> Response {
        self.send(sql).answer()
    }

    pub fn send(&mut self, sql: &str) -> &mut Client {
        let bytes = self.query(sql);
        self.write(&bytes)
    }

    /// The bytes of a simple query.
    pub fn query(&mut self, sql: &str) -> Vec<u8> {
        self.sequence = 0;
        match self.protocol {
            Protocol::Postgres => message(b'Q', format!("{sql}\0")),
            Protocol::Mysql => self.packets(format!("\x03{sql}").as_bytes()),
        }
    }

    pub fn write(&mut self, bytes: &[u8]) -> &mut Client {
        // The gate may have closed the connection. The test sees that when it reads.
        let _sent = self.stream.get_mut().write_all(bytes);
        self
    }

    /// Reads the whole response to a query.
    pub fn answer(&mut self) -> Response {
        let response = match self.protocol {
            Protocol::Postgres => self.postgres_answer(),
            Protocol::Mysql => self.mysql_answer(),
        };
        self.sequence = 1;
        response
    }

    /// Prepares a statement, and returns the bytes that execute it.
    pub fn prepare(&mut self, sql: &str) -> Result<Vec<u8>, String> {
        if self.protocol == Protocol::Postgres {
            self.write(&[&parse(sql), SYNC].concat()).answer()?;
            return Ok([BIND, EXECUTE, SYNC].concat());
        }
        let prepared = self.command(0x16, sql).packet()?;
        self.sequence = 0;
        Ok(self.packets(&[&[0x17], &prepared[1..5], &[0, 1, 0, 0, 0]].concat()))
    }

    /// Begins a `COPY` or `LOAD DATA LOCAL`, and sends these lines.
    pub fn begin_upload(&mut self, lines: &str) -> Result<(), String> {
        let bytes = if self.protocol == Protocol::Postgres {
            self.send("COPY writes FROM STDIN").until(b'G')?;
            message(b'd', lines)
        } else {
            self.send("LOAD DATA LOCAL INFILE 'x' INTO TABLE writes")
                .packet()?;
            lines
                .as_bytes()
                .chunks(4096)
                .flat_map(|piece| self.packets(piece))
                .collect()
        };
        self.write(&bytes);
        Ok(())
    }

    pub fn end_upload(&mut self) -> Response {
        let bytes = match self.protocol {
            Protocol::Postgres => message(b'c', ""),
            Protocol::Mysql => self.packets(&[]),
        };
        self.write(&bytes).answer()
    }

    pub fn read(&mut self, len: usize) -> Result<Vec<u8>, String> {
        let mut bytes = vec![0; len];
        match self.stream.read_exact(&mut bytes) {
            Ok(()) => Ok(bytes),
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no answer came"),
            Err(_) => Err(CLOSED.into()),
        }
    }

    pub fn is_closed(&mut self) -> bool {
        self.read(1).is_err()
    }

    /// Reads a message of PostgreSQL.
    pub fn message(&mut self) -> Result<(u8, Vec<u8>), String> {
        let head = self.read(5)?;
        let body = self.read(u32::from_be_bytes(head[1..].try_into().unwrap()) as usize - 4)?;
        if head[0] != b'E' {
            return Ok((head[0], body));
        }
        let fields = text(&body);
        let field = |name| {
            fields
                .split('\0')
                .find_map(|field| field.strip_prefix(name))
                .unwrap()
        };
        Err(format!("{} {}", field('C'), field('M')))
    }

    /// Reads up to a message of this type, and returns its body.
    pub fn until(&mut self, wanted: u8) -> Result<Vec<u8>, String> {
        loop {
            let (kind, body) = self.message()?;
            if kind == wanted {
                return Ok(body);
            }
        }
    }

    fn postgres_answer(&mut self) -> Response {
        let mut rows = Vec::new();
        loop {
            match self.message() {
                Ok((b'Z', _)) => return Ok(rows),
                Ok((b'D', row)) => rows.push(text(&row[6..])),
                Ok(_) => {}
                Err(error) => {
                    let _ready_or_closed = self.until(b'Z');
                    return Err(error);
                }
            }
        }
    }

    /// Sends a command of MySQL.
    pub fn command(&mut self, code: u8, body: impl AsRef<[u8]>) -> &mut Client {
        self.sequence = 0;
        let bytes = self.packets(&[&[code], body.as_ref()].concat());
        self.write(&bytes)
    }

    pub fn change_user(&mut self, login: &Login) -> Response {
        self.command(0x11, login.credentials(&self.plugin, &self.key, "\x2d\0"))
            .authenticate(login)
    }

    fn authenticate(&mut self, login: &Login) -> Response {
        loop {
            let response = match &self.packet()?[..] {
                [0xfe, switch @ ..] => login.scramble(&text(&switch[..21]), &switch[22..42]),
                // The server has found the password in its cache.
                [1, 3] => continue,
                // It has not, and this client can't send it.
                [1, 4] => vec![0],
                _ => break,
            };
            let bytes = self.packets(&response);
            self.write(&bytes);
        }
        self.sequence = 1;
        Ok(Vec::new())
    }

    pub fn packets(&mut self, payload: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for start in (0..=payload.len()).step_by(PACKET_MAX) {
            let piece = &payload[start..payload.len().min(start + PACKET_MAX)];
            bytes.extend([&piece.len().to_le_bytes()[..3], &[self.sequence], piece].concat());
            self.sequence = self.sequence.wrapping_add(1);
        }
        bytes
    }

    /// Reads a packet of MySQL with its continuations, and checks their numbers.
    pub fn packet(&mut self) -> Result<Vec<u8>, String> {
        let (mut payload, mut len) = (Vec::new(), PACKET_MAX);
        while len == PACKET_MAX {
            let head = self.read(4)?;
            len = u32::from_le_bytes([head[0], head[1], head[2], 0]) as usize;
            payload.extend(self.read(len)?);
            assert_eq!(
                head[3],
                self.sequence,
                "a packet is out of order: {:.200}",
                text(&payload)
            );
            self.sequence = self.sequence.wrapping_add(1);
        }
        match &payload[..] {
            [0xff, _, _, b'#', rest @ ..] => Err(format!("{} {}", text(&rest[..5]), text(&rest[5..]))),
            [0xff, _, _, rest @ ..] => Err(text(rest)),
            _ => Ok(payload),
        }
    }

    fn mysql_answer(&mut self) -> Response {
        let mut rows = Vec::new();
        loop {
            let mut last = self.packet()?;
            if !matches!(last[0], 0 | 0xfe) {
                for _ in 0..last[0] + u8::from(self.flags & DEPRECATE_EOF == 0) {
                    self.packet()?;
                }
                last = self.packet()?;
                while last[0] != 0xfe || last.len() >= PACKET_MAX {
                    rows.push(text(after_number(&last)));
                    last = self.packet()?;
                }
            }
            if after_number(after_number(&last[1..]))[0] & MORE_RESULTS == 0 {
                return Ok(rows);
            }
        }
    }
}

/// A message of PostgreSQL.
pub fn message(kind: u8, body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    [&[kind][..], &(body.len() as u32 + 4).to_be_bytes(), body].concat()
}

/// A first packet of PostgreSQL. It has a code in place of a type.
pub fn opening(code: u32, body: &[u8]) -> Vec<u8> {
    message(0, [&code.to_be_bytes(), body].concat()).split_off(1)
}

pub fn parse(sql: &str) -> Vec<u8> {
    message(b'P', format!("\0{sql}\0\0\0"))
}

/// Parse, Bind and Execute, without Sync.
pub fn extended(sql: &str) -> Vec<u8> {
    [&parse(sql), BIND, EXECUTE].concat()
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn counted(bytes: &[u8]) -> Vec<u8> {
    [&[bytes.len() as u8], bytes].concat()
}

fn after_number(bytes: &[u8]) -> &[u8] {
    match bytes[0] {
        0xfc => &bytes[3..],
        0xfd => &bytes[4..],
        0xfe => &bytes[9..],
        _ => &bytes[1..],
    }
}

pub const CLOSED: &str = "the connection is closed";

pub const BIND: &[u8] = b"B\0\0\0\x0c\0\0\0\0\0\0\0\0";
pub const EXECUTE: &[u8] = b"E\0\0\0\x09\0\0\0\0\0";
pub const FLUSH: &[u8] = b"H\0\0\0\x04";
pub const SYNC: &[u8] = b"S\0\0\0\x04";
pub const CANCEL_REQUEST: u32 = 80_877_102;
pub const SSL_REQUEST: u32 = 80_877_103;
pub const GSS_REQUEST: u32 = 80_877_104;

pub const PACKET_MAX: usize = 0xff_ffff;
pub const DEPRECATE_EOF: u32 = 1 << 24;
/// Protocol 4.1 with a database, local files, transactions, several statements, plugins and attributes.
const CAPABILITIES: u32 = 0x001f_a28d;
const MORE_RESULTS: u8 = 8;

/// Runs the steps of an asynchronous driver. A test with `#[tokio::test]` couldn't be skipped.
pub fn block_on(steps: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(steps);
}
