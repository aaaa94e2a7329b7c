//! A client for each protocol that changes an account under a new token.

use mysql_async::prelude::Queryable;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::configs::{HTTP_RULES, PASSWORD};
use crate::http1::{self, KIB};
use crate::redis::command;

/// The rows of a database's table.
pub const ACCOUNTS: u64 = 128;

/// One connection of a pool.
pub trait Client {
    /// The protocol and the rule of the gate's listener.
    const LISTENER: &str;

    async fn connect(port: u16, is_fenced: bool) -> Self;

    async fn create_accounts(&mut self) {}

    /// Adds 1 to the account in one transaction.
    async fn deposit(&mut self, account: u64, token: u64) -> Result<(), String>;

    /// A transaction for each account and its token. Only Redis gets them as a pipeline.
    async fn deposit_all(&mut self, deposits: &[(u64, u64)]) -> Result<(), String> {
        for &(account, token) in deposits {
            self.deposit(account, token).await?;
        }
        Ok(())
    }
}

fn accounts_sql() -> String {
    let rows: Vec<_> = (0..ACCOUNTS).map(|id| format!("({id}, 0)")).collect();
    let table = "CREATE TABLE accounts (id int PRIMARY KEY, balance bigint)";
    format!("{table}; INSERT INTO accounts VALUES {}", rows.join(", "))
}

/// The statements of one transaction. Each waits for the response to the one before, as in an ORM.
fn statements(presenting: String, account: u64) -> [String; 4] {
    let update = format!("UPDATE accounts SET balance = balance + 1 WHERE id = {account}");
    ["BEGIN".into(), presenting, update, "COMMIT".into()]
}

pub struct Postgres(tokio_postgres::Client);

impl Client for Postgres {
    const LISTENER: &str = "    protocol: postgres
    rules:
      - { name: r, scope: transaction, resource: { startup_option: fencegate.resource }, token: { startup_option: fencegate.token } }
";

    async fn connect(port: u16, _: bool) -> Self {
        let url = format!("postgres://me:{PASSWORD}@127.0.0.1:{port}/postgres");
        let (client, connection) = tokio_postgres::connect(&url, tokio_postgres::NoTls)
            .await
            .unwrap();
        tokio::spawn(connection);
        Postgres(client)
    }

    async fn create_accounts(&mut self) {
        self.0.batch_execute(&accounts_sql()).await.unwrap();
    }

    async fn deposit(&mut self, account: u64, token: u64) -> Result<(), String> {
        let presenting = format!(
            "SELECT set_config('fencegate.resource', 'account/{account}', true), set_config('fencegate.token', '{token}', true)"
        );
        for sql in statements(presenting, account) {
            self.0
                .batch_execute(&sql)
                .await
                .map_err(|error| format!("{error:?}"))?;
        }
        Ok(())
    }
}

pub struct Mysql(mysql_async::Conn);

impl Client for Mysql {
    const LISTENER: &str = "    protocol: mysql
    rules:
      - { name: r, scope: transaction, resource: { connection_attribute: fencing_resource }, token: { connection_attribute: fencing_token } }
";

    async fn connect(port: u16, _: bool) -> Self {
        // With these options the driver asks the server nothing.
        let options = "prefer_socket=false&max_allowed_packet=1000000&wait_timeout=600";
        let url = format!("mysql://me:{PASSWORD}@127.0.0.1:{port}/app?{options}");
        Mysql(mysql_async::Conn::from_url(url).await.unwrap())
    }

    async fn create_accounts(&mut self) {
        for sql in accounts_sql().split(';') {
            self.0.query_drop(sql).await.unwrap();
        }
    }

    async fn deposit(&mut self, account: u64, token: u64) -> Result<(), String> {
        let presenting = format!("SET @fencing_resource = 'account/{account}', @fencing_token = '{token}'");
        for sql in statements(presenting, account) {
            self.0.query_drop(sql).await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

/// It sends a transaction in one piece, as redis-py and ioredis do.
pub struct Redis {
    stream: BufReader<TcpStream>,
    is_fenced: bool,
}

impl Client for Redis {
    const LISTENER: &str = r#"    protocol: redis
    rules:
      - { name: r, scope: transaction, match: { keys: "account:{id}" }, resource: "account/{id}", token: { connection: true } }
"#;

    async fn connect(port: u16, is_fenced: bool) -> Self {
        let stream = open(port).await;
        Redis { stream, is_fenced }
    }

    async fn deposit(&mut self, account: u64, token: u64) -> Result<(), String> {
        self.deposit_all(&[(account, token)]).await
    }

    async fn deposit_all(&mut self, deposits: &[(u64, u64)]) -> Result<(), String> {
        let transaction = |(account, token): &(u64, u64)| {
            let fence = self.is_fenced.then(|| command(&format!("FENCE {token}")));
            let change = command(&format!("INCR account:{account}"));
            command("MULTI") + &fence.unwrap_or_default() + &change + &command("EXEC")
        };
        let request: String = deposits.iter().map(transaction).collect();
        self.stream.write_all(request.as_bytes()).await.unwrap();
        // The new balance is the last line of a transaction's replies.
        let (mut line, mut balances) = (String::new(), 0);
        while balances < deposits.len() {
            line.clear();
            if self.stream.read_line(&mut line).await.unwrap() == 0 || line.starts_with('-') {
                return Err(line);
            }
            balances += usize::from(line.starts_with(':'));
        }
        Ok(())
    }
}

/// A deposit is a PUT of 1 KiB.
pub struct Http(BufReader<TcpStream>);

impl Client for Http {
    const LISTENER: &str = HTTP_RULES;

    async fn connect(port: u16, _: bool) -> Self {
        Http(open(port).await)
    }

    async fn deposit(&mut self, account: u64, token: u64) -> Result<(), String> {
        let request = http1::put(&format!("account-{account}"), token as usize, KIB);
        self.0.write_all(&request).await.unwrap();
        // The backend's response has no body.
        let mut head = String::new();
        while self.0.read_line(&mut head).await.unwrap() > "\r\n".len() {}
        match head.split(' ').nth(1) {
            Some("200") => Ok(()),
            _ => Err(head),
        }
    }
}

async fn open(port: u16) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.set_nodelay(true).unwrap();
    BufReader::new(stream)
}
