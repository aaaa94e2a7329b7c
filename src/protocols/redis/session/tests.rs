//! The session step by step, before a server that says nothing.

use std::any::Any;
use std::future::poll_fn;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::commands::take_commands;
use super::{Connection, Env, Session};
use crate::base::{Idle, Token, TokenFormat};
use crate::config;
use crate::decide::rules::Missing;
use crate::decide::rules::redis::Carrier;
use crate::gate::upstream::Use;
use crate::gate::{CurrentGate, GateContext, entry};
use crate::marks::keeper::{Ask, CurrentKeeper, Keeper, Marks};
use crate::marks::ledger::memory::MemoryLedger;
use crate::net::Stream;
use crate::observe::Metrics;
use crate::observe::events::Actor;
use crate::protocols::redis::{Gate, Peer, Redis, tables};

fn gate_before(port: u16) -> Arc<Gate> {
    let text = format!(
        r#"
version: 1
store: {{ kind: memory }}
listeners:
  - name: cache
    bind: "127.0.0.1:1"
    protocol: redis
    upstream: {{ url: "tcp://127.0.0.1:{port}", settle_after: 5s }}
    rules:
      - {{ name: orders, match: {{ keys: "orders:{{id}}" }}, resource: "orders/{{id}}", token: {{ connection: true }} }}
"#
    );
    let (config, _warnings) = config::parse("test", &text, &|_| None, &[&entry::<Redis>()]).unwrap();
    let metrics = Arc::new(Metrics::new());
    let ledger = Arc::new(MemoryLedger::new());
    let keeper = Keeper::new(Marks::default(), ledger, Arc::clone(&metrics), Duration::ZERO);
    let context = GateContext {
        phase: Arc::default(),
        current_keeper: CurrentKeeper::new(keeper),
        metrics,
        shutdown_timeout: Duration::ZERO,
        forget_old_names: false,
    };
    let one = &config.listeners[0];
    let gate: Arc<dyn Any + Send + Sync> = one.settings.gate(&one.listener, &context, None);
    gate.downcast().expect("it is a gate for Redis")
}

/// Two ends of a connection.
async fn pair(listener: &TcpListener) -> (TcpStream, TcpStream) {
    let near = TcpStream::connect(listener.local_addr().unwrap());
    let (near, far) = tokio::join!(near, listener.accept());
    (near.unwrap(), far.unwrap().0)
}

/// The session notices the raise when it takes the next piece of the command, and not while it waits.
#[tokio::test]
async fn the_rest_of_a_command_that_was_cut_in_the_middle_goes_nowhere() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gate = gate_before(server.local_addr().unwrap().port());
    let current_gate = CurrentGate::new(Arc::clone(&gate));
    let (serving, keeper, idle) = (current_gate.get(), gate.current_keeper.get(), Idle::default());
    let peer = Peer {
        ip: Ipv4Addr::LOCALHOST.into(),
        cert: None,
    };
    let clients = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (mut client, stream) = pair(&clients).await;
    let connection = Connection::new(Stream::tcp(stream));
    let env = Env {
        current_gate: &current_gate,
        serving: &serving,
        gate: &gate,
        keeper: &keeper,
        peer: &peer,
        idle: &idle,
    };
    let mut session = Session::new(env, connection);
    let Session { relay, judge } = &mut session;
    let conn = serving.core.pool.connect(Use::Other, Duration::from_secs(5));
    let (conn, accepted) = tokio::join!(conn, server.accept());
    let mut server = accepted.unwrap().0;
    relay.server.connect(conn.unwrap());
    relay.server.table = Some(Arc::new(tables::tests::redis_7()));
    relay.server.state.is_authenticated = Some(true);
    let token = gate.settings.rules.read_token(Carrier::Fence, b"1").unwrap();
    relay.profile.identity.apply(&token);

    // All but its end goes to the server.
    let command = [
        &b"*3\r\n$3\r\nSET\r\n$8\r\norders:1\r\n$100000\r\n"[..],
        &[b'v'; 100_000],
        b"\r\n",
    ]
    .concat();
    let (most, rest) = command.split_at(command.len() - 100);
    client.write_all(most).await.unwrap();
    while relay.server.sent() < most.len() as u64 {
        take_commands(relay, judge).await.unwrap();
        relay.send_requests();
        tokio::task::yield_now().await;
    }
    // Another client presents a newer token.
    let newer = [Ask::new(
        "orders/1",
        Some(Token(2)),
        Missing::Deny,
        TokenFormat::Integer,
        None,
    )];
    let by = Actor::Client(peer.ip);
    let mut admission = keeper.admit(&newer, &gate.wait_limit, true, by);
    poll_fn(|cx| Poll::Ready(admission.poll(cx).is_ready())).await;
    client.write_all(rest).await.unwrap();
    while !relay.is_ending {
        take_commands(relay, judge).await.unwrap();
        tokio::task::yield_now().await;
    }
    let told = async move {
        let mut reply = Vec::new();
        client.read_to_end(&mut reply).await.unwrap();
        reply
    };
    let (_ended, reply) = tokio::join!(session.run(), told);
    assert!(reply.starts_with(b"-FENCED stale token 1 < 2 resource=orders/1"));
    let mut came = Vec::new();
    // The connection ends by a reset.
    let _reset = server.read_to_end(&mut came).await;
    assert!(came.len() <= most.len(), "{} of {}", came.len(), command.len());
}
