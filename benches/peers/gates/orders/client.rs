//! A pool's connection to PostgreSQL or Redis. It uses no driver, so that it takes little time from the gates.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::gates::holder::open;
use crate::gates::sheet::Outcome;
use crate::gates::stores::Protocol;

/// Lower than each token of [`Client::write`].
const STALE: usize = 33;
static NEXT_TOKEN: AtomicUsize = AtomicUsize::new(1_000_000);
/// How often a holder takes its lock, if a floor passes its token while it waits.
const TRIES_MAX: usize = 5;

pub struct Client {
    protocol: Protocol,
    stream: BufReader<TcpStream>,
}

impl Client {
    /// PostgreSQL must not ask for a password.
    pub fn connect(protocol: Protocol, port: u16) -> Client {
        let stream = open(port).unwrap();
        let mut client = Client { protocol, stream };
        if protocol == Protocol::Postgres {
            client
                .ask_postgres("", "\0\x03\0\0user\0me\0database\0postgres\0")
                .unwrap();
        }
        client
    }

    /// Changes the orders in one transaction with a new token. PostgreSQL takes only one order.
    pub fn write(&mut self, orders: Range<usize>) {
        for tries in 1.. {
            match self.transact(orders.clone(), NEXT_TOKEN.fetch_add(1, Ordering::Relaxed)) {
                Ok(()) => return,
                Err(why) if why.contains("the floor of") && tries < TRIES_MAX => {
                    eprintln!("a holder has waited longer than forget_after, and takes a new token");
                }
                Err(why) => panic!("a good transaction has failed: {why}"),
            }
        }
    }

    pub fn check_fence(&mut self, order: usize) {
        let response = self.transact(order..order + 1, STALE);
        assert!(
            response.as_ref().is_err_and(|why| why.contains("stale")),
            "a stale token for order {order} has got {response:?}"
        );
    }

    fn transact(&mut self, orders: Range<usize>, token: usize) -> Outcome<()> {
        if self.protocol == Protocol::Redis {
            return self.transact_in_redis(orders, token);
        }
        assert_eq!(orders.len(), 1);
        self.transact_in_postgres(orders.start, token)
            .or_else(|why| self.query("ROLLBACK").and(Err(why)))
    }

    /// Each statement waits for the response to the one before, as in an ORM.
    fn transact_in_postgres(&mut self, order: usize, token: usize) -> Outcome<()> {
        self.query("BEGIN")?;
        self.query(&format!(
            "SELECT set_config('fencegate.resource', 'order/{order:010}', true), set_config('fencegate.token', '{token}', true)"
        ))?;
        self.query(&format!("INSERT INTO steps VALUES ({order})"))?;
        self.query("COMMIT")
    }

    pub fn query(&mut self, sql: &str) -> Outcome<()> {
        self.ask_postgres("Q", sql)
    }

    /// Sends one message, and reads up to ReadyForQuery.
    fn ask_postgres(&mut self, kind: &str, text: &str) -> Outcome<()> {
        let len = (text.len() as u32 + 5).to_be_bytes();
        let message = [kind.as_bytes(), &len, text.as_bytes(), b"\0"].concat();
        self.stream.get_mut().write_all(&message).unwrap();
        let (mut head, mut outcome) = ([0; 5], Ok(()));
        while head[0] != b'Z' {
            if let Err(error) = self.stream.read_exact(&mut head) {
                return outcome.and(Err(error.to_string()));
            }
            let [kind, len @ ..] = head;
            let mut body = vec![0; u32::from_be_bytes(len) as usize - 4];
            self.stream.read_exact(&mut body).unwrap();
            if kind == b'E' {
                outcome = Err(String::from_utf8_lossy(&body).replace('\0', " "));
            }
        }
        outcome
    }

    /// Changes the orders in one pipeline without a transaction. The rule needs `scope: session`.
    pub fn write_in_session(&mut self, orders: Range<usize>) {
        self.ask_redis(&deletions(orders.clone()), orders.len()).unwrap();
    }

    pub fn present_new_token(&mut self) {
        self.ask_redis(&fence(NEXT_TOKEN.fetch_add(1, Ordering::Relaxed)), 1)
            .unwrap();
    }

    /// Sends the transaction in one piece, as redis-py does.
    fn transact_in_redis(&mut self, orders: Range<usize>, token: usize) -> Outcome<()> {
        let (fence, writes) = (fence(token), deletions(orders.clone()));
        self.ask_redis(
            &format!("*1\r\n$5\r\nMULTI\r\n{fence}{writes}*1\r\n$4\r\nEXEC\r\n"),
            orders.len() + 3,
        )
    }

    fn ask_redis(&mut self, request: &str, mut replies: usize) -> Outcome<()> {
        self.stream.get_mut().write_all(request.as_bytes()).unwrap();
        let (mut line, mut outcome) = (String::new(), Ok(()));
        while replies > 0 {
            line.clear();
            self.stream.read_line(&mut line).unwrap();
            match line.as_bytes() {
                [] => return outcome.and(Err("the gate has closed the connection".into())),
                [b'-', ..] => outcome = outcome.and(Err(line.clone())),
                [b'*', ..] => replies += line[1..].trim_end().parse::<usize>().unwrap(),
                _ => {}
            }
            replies -= 1;
        }
        outcome
    }
}

fn fence(token: usize) -> String {
    format!("*2\r\n$5\r\nFENCE\r\n${}\r\n{token}\r\n", token.ilog10() + 1)
}

/// A deletion is a write that leaves Redis empty.
fn deletions(orders: Range<usize>) -> String {
    let delete = |order| format!("*2\r\n$3\r\nDEL\r\n$20\r\nkey:order/{order:010}\r\n");
    orders.map(delete).collect()
}
