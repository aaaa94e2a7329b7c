//! A store for each protocol, the listener for it, and a relay that loses answers.

use std::io;
use std::time::Duration;

use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::RUNTIME;
use super::holder::Holder;
use crate::databases::{server_folder, start_mariadb, start_postgres};
use crate::process::{Process, free_port};
use crate::{http1, redis};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Protocol {
    Http,
    Tcp,
    Redis,
    Postgres,
    Mysql,
}

impl Protocol {
    /// The protocol and the rule of a listener. The client names the resource.
    pub fn listener(self) -> String {
        let (protocol, rule) = match self {
            Protocol::Http => (
                "http",
                "match: { path: '/{name}' }, resource: '{name}', token: { header: Fencing-Token }",
            ),
            Protocol::Tcp => ("tcp", "resource: { preface: true }, token: { preface: true }"),
            Protocol::Redis => (
                "redis",
                "match: { keys: 'key:{name}' }, resource: '{name}', token: { connection: true }",
            ),
            Protocol::Postgres => (
                "postgres",
                "resource: { startup_option: fencegate.resource }, token: { startup_option: fencegate.token }",
            ),
            Protocol::Mysql => (
                "mysql",
                "resource: { connection_attribute: fencing_resource }, token: { connection_attribute: fencing_token }",
            ),
        };
        format!("protocol: {protocol}\n    rules: [{{ name: r, {rule} }}]")
    }

    pub fn is_sql(self) -> bool {
        matches!(self, Protocol::Postgres | Protocol::Mysql)
    }
}

/// How a gate reaches a store.
#[derive(Clone, Copy)]
pub struct Store {
    pub protocol: Protocol,
    pub port: u16,
    /// Whether the gate has a login of its own.
    pub has_username: bool,
}

impl Store {
    pub fn new(protocol: Protocol, port: u16) -> Store {
        Store {
            protocol,
            port,
            has_username: false,
        }
    }

    pub fn http() -> Store {
        Store::new(Protocol::Http, http1::serve())
    }

    pub fn name(self) -> String {
        let name = match self.protocol {
            Protocol::Http => "HTTP",
            Protocol::Tcp => "TCP",
            Protocol::Redis => "Redis",
            Protocol::Postgres => "PostgreSQL",
            Protocol::Mysql => "MariaDB",
        };
        match self.has_username {
            true => format!("{name} with `upstream.username`"),
            false => name.into(),
        }
    }

    /// The keys of `upstream`.
    pub fn upstream(self) -> String {
        let scheme = if self.protocol == Protocol::Http {
            "http"
        } else {
            "tcp"
        };
        let login = if self.has_username {
            ", username: me, password_file: password"
        } else {
            ""
        };
        format!("url: '{scheme}://127.0.0.1:{}'{login}", self.port)
    }

    /// The same store behind a relay. When the relay has passed on a write with [`LOSE`], it resets the gate's
    /// connection. The store notices nothing, so the session stays until somebody ends it.
    pub fn behind_relay(self) -> Store {
        let port = serve(move |gate| relay(gate, self.port));
        Store { port, ..self }
    }
}

pub const LOSE: &str = "lose-this-answer";

/// The servers of all protocols.
pub struct Servers {
    pub stores: Vec<Store>,
    processes: [Process; 3],
    _folders: [TempDir; 2],
}

impl Servers {
    pub fn start() -> Servers {
        let [redis, postgres, mysql] = [(); 3].map(|()| free_port());
        let folders = [server_folder(), server_folder()];
        let processes = [
            // The waits include a login, and SCRAM is slow in a driver that is not optimised.
            start_postgres(postgres, folders[0].path(), "md5"),
            start_mariadb(mysql, folders[1].path()),
            redis::server(redis),
        ];
        let stores = vec![
            Store::http(),
            Store::new(Protocol::Tcp, serve(echo)),
            Store::new(Protocol::Redis, redis),
            Store::new(Protocol::Postgres, postgres),
            Store::new(Protocol::Mysql, mysql),
        ];
        for store in stores.iter().filter(|store| store.protocol.is_sql()) {
            let mut owner = Holder::new(store.protocol, vec![store.port], "", 0);
            owner.send("CREATE TABLE writes (word text)").unwrap();
        }
        Servers {
            stores,
            processes,
            _folders: folders,
        }
    }
}

impl Drop for Servers {
    /// PostgreSQL's fast shutdown also ends its children, and the sessions that a relay holds open.
    fn drop(&mut self) {
        self.processes[0].signal(libc::SIGINT);
        self.processes[0].wait();
    }
}

/// Gives each connection to a task of its own. Returns the port.
pub fn serve<F>(handle: impl Fn(TcpStream) -> F + Send + 'static) -> u16
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let port = free_port();
    let listener = RUNTIME.block_on(TcpListener::bind(("127.0.0.1", port))).unwrap();
    RUNTIME.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            tokio::spawn(handle(stream));
        }
    });
    port
}

async fn echo(mut stream: TcpStream) -> io::Result<()> {
    let (mut input, mut output) = stream.split();
    tokio::io::copy(&mut input, &mut output).await.map(drop)
}

async fn relay(mut gate: TcpStream, port: u16) -> io::Result<()> {
    let mut store = TcpStream::connect(("127.0.0.1", port)).await?;
    store.set_nodelay(true)?;
    let (mut request, mut response) = ([0; 4096], [0; 4096]);
    let mut is_sending = true;
    loop {
        // A read that doesn't win has taken no bytes.
        tokio::select! {
            len = gate.read(&mut request), if is_sending => {
                let bytes = &request[..len?];
                store.write_all(bytes).await?;
                if memchr::memmem::find(bytes, LOSE.as_bytes()).is_some() {
                    break;
                }
                if bytes.is_empty() {
                    is_sending = false;
                    store.shutdown().await?;
                }
            }
            len = store.read(&mut response) => match len? {
                0 => return Ok(()),
                len => gate.write_all(&response[..len]).await?,
            },
        }
    }
    socket2::SockRef::from(&gate).set_linger(Some(Duration::ZERO))?;
    drop(gate);
    tokio::io::copy(&mut store, &mut tokio::io::sink())
        .await
        .map(drop)
}
