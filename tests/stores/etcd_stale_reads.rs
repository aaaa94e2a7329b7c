//! A leader of etcd that was paused can answer linearizable reads and renewals of leases from its old state. It can't
//! commit anything. A proxy before a real etcd plays such a member: it repeats its last responses to these requests.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{HeaderMap, Request, Response};
use tokio::net::{TcpListener, TcpStream};

use crate::harness::etcd::Etcd;
use crate::harness::gate::h2::{runtime, wait};
use crate::harness::gate::{Gate, RULE, Setup, Stub, assert_never_backwards, put, wait_until};

#[test]
fn stale_reads_of_a_stub_keep_no_retired_gate_sending() {
    assert_stops_sending("all");
}

#[test]
fn stale_reads_of_a_stub_keep_no_former_owner_sending() {
    assert_stops_sending("one");
}

fn assert_stops_sending(active: &str) {
    let (etcd, stub, member) = (Etcd::one(), Stub::start(), Arc::new(Member::default()));
    let start = |endpoint: String| {
        let store = format!("{{ kind: etcd, endpoints: [{endpoint:?}], active: {active}, owner_ttl: 3s }}");
        let setup = Setup {
            store,
            ..Setup::rules(RULE)
        };
        setup.settle_after("500ms").start(stub.port)
    };
    let passes = |gate: &Gate, token| gate.send(put("/orders/1", token)).status == 200;
    let old = start(member.listen(&etcd));
    wait_until("the old holder", || passes(&old, 33));
    let before = member.renewals.load(Ordering::SeqCst);
    wait_until("answers to repeat", || {
        member.renewals.load(Ordering::SeqCst) > before + 3
    });
    member.is_stale.store(true, Ordering::SeqCst);
    let new = start(etcd.endpoint(0));
    std::thread::scope(|scope| {
        let holder = scope.spawn(|| wait_until("the new holder", || passes(&new, 34)));
        while !holder.is_finished() {
            // So the old gate doesn't leave the resource.
            let _cut = put("/orders/1", 33).try_send(old.port);
            std::thread::sleep(std::time::Duration::from_millis(200));
        }
    });
    old.send(put("/orders/1", 33)).assert_status(503, "not-owner");
    assert_never_backwards(&stub.journal());
}

#[test]
fn reads_from_before_an_acknowledged_write_are_not_taken_for_a_restore() {
    for active in ["all", "one"] {
        let (etcd, stub, member) = (Etcd::one(), Stub::start(), Arc::new(Member::default()));
        let endpoint = member.listen(&etcd);
        let setup = Setup {
            store: format!("{{ kind: etcd, endpoints: [{endpoint:?}], active: {active}, owner_ttl: 60s }}"),
            ..Setup::rules(RULE)
        };
        let gate = setup.settle_after("500ms").start(stub.port);
        let passes = |token| gate.send(put("/orders/1", token)).status == 200;
        let wait_for_looks = || {
            let before = member.looks.load(Ordering::SeqCst);
            wait_until("looks at the prefix", || {
                member.looks.load(Ordering::SeqCst) > before + 1
            });
        };
        wait_until("the old holder", || passes(33));
        wait_for_looks();
        member.has_stale_looks.store(true, Ordering::SeqCst);
        wait_until("the new holder", || passes(34));
        wait_for_looks();
        // Now the member commits nothing either.
        member.is_stale.store(true, Ordering::SeqCst);
        wait_for_looks();
        member.is_stale.store(false, Ordering::SeqCst);
        member.has_stale_looks.store(false, Ordering::SeqCst);
        wait_until("the next holder", || passes(35));
        assert!(!gate.log().contains("store adopt"), "{}", gate.log());
    }
}

#[derive(Default)]
struct Member {
    /// Only the reads of the prefix's identity and stamps are stale.
    has_stale_looks: AtomicBool,
    looks: AtomicUsize,
    is_stale: AtomicBool,
    /// The last response to each request. A transaction that writes never comes twice.
    responses: Mutex<HashMap<(String, Bytes), Bytes>>,
    renewals: AtomicUsize,
}

impl Member {
    /// Gives its endpoint.
    fn listen(self: &Arc<Self>, etcd: &Etcd) -> String {
        let listener = wait(async { TcpListener::bind("127.0.0.1:0").await.unwrap() });
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let (member, real) = (Arc::clone(self), etcd.endpoint(0).replace("http://", ""));
        runtime().spawn(async move {
            while let Ok((gate, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&member).serve(gate, real.clone()));
            }
        });
        endpoint
    }

    async fn serve(self: Arc<Self>, gate: TcpStream, real: String) -> Option<()> {
        let real = TcpStream::connect(real).await.ok()?;
        gate.set_nodelay(true).and(real.set_nodelay(true)).ok()?;
        let (real, connection) = h2::client::handshake(real).await.ok()?;
        tokio::spawn(connection);
        let mut calls = h2::server::handshake(gate).await.ok()?;
        loop {
            let (request, respond) = calls.accept().await?.ok()?;
            tokio::spawn(Arc::clone(&self).call(request, respond, real.clone()));
        }
    }

    /// Gives one answer to each message. So a watch begins, and then tells nothing.
    async fn call(
        self: Arc<Self>,
        request: Request<RecvStream>,
        mut respond: SendResponse<Bytes>,
        real: SendRequest<Bytes>,
    ) -> Option<()> {
        let (head, mut body) = request.into_parts();
        let response = Response::builder().header("content-type", "application/grpc");
        let mut out = respond.send_response(response.body(()).ok()?, false).ok()?;
        while let Some(question) = message(&mut body).await {
            let response = self.answer(Request::from_parts(head.clone(), ()), question, real.clone());
            out.send_data(response.await?, false).ok()?;
        }
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", 0.into());
        out.send_trailers(trailers).ok()
    }

    async fn answer(&self, head: Request<()>, question: Bytes, real: SendRequest<Bytes>) -> Option<Bytes> {
        let method = head.uri().path().rsplit('/').next()?.to_owned();
        let names = |key: &str| String::from_utf8_lossy(&question).contains(key);
        let is_look = names("identity") && names("marker") && !names("format");
        self.looks.fetch_add(usize::from(is_look), Ordering::SeqCst);
        if self.is_stale.load(Ordering::SeqCst) || is_look && self.has_stale_looks.load(Ordering::SeqCst) {
            return self.responses.lock().unwrap().get(&(method, question)).cloned();
        }
        let (response, mut body) = real.ready().await.ok()?.send_request(head, false).ok()?;
        body.send_data(question.clone(), true).ok()?;
        let reply = message(response.await.ok()?.body_mut()).await?;
        self.renewals
            .fetch_add(usize::from(method == "LeaseKeepAlive"), Ordering::SeqCst);
        if ["Range", "Txn", "LeaseKeepAlive"].contains(&&*method) {
            self.responses
                .lock()
                .unwrap()
                .insert((method, question), reply.clone());
        }
        Some(reply)
    }
}

/// The next message of gRPC: a flag, four bytes with its length, and its content.
async fn message(body: &mut RecvStream) -> Option<Bytes> {
    let mut bytes = Vec::new();
    while bytes.len() < 5 || bytes.len() < 5 + u32::from_be_bytes(bytes[1..5].try_into().ok()?) as usize {
        let piece = body.data().await?.ok()?;
        body.flow_control().release_capacity(piece.len()).ok()?;
        bytes.extend(piece);
    }
    Some(bytes.into())
}
