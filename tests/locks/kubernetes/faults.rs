//! Answers that are lost, wrong or late, between `hold` and a real API server.

use std::collections::VecDeque;
use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Value, json};

use super::{job_of, number_of, slowly, start, url_with, wait_for_renewal};
use crate::harness::gate::read_request;
use crate::harness::locks::Kubernetes;
use crate::harness::locks::kubernetes::Scenario;
use crate::locks::hold::hold;
use crate::locks::names::assert_ends;

pub const ALL: &[Scenario] = &[
    ("a write whose answer is lost is found again", lost_responses),
    ("a short outage is no loss", outage),
    ("the context stays the same during a job", context),
    ("a Lease that can't be a lock is refused", refusals),
];

#[derive(Clone, Copy)]
enum Fault {
    None,
    /// The write lands, and the connection is closed.
    Lost,
    /// The write lands, and the connection stays silent.
    Silent,
    /// The server doesn't see the write.
    Status(u16),
    /// The response is changed.
    Edit(fn(&mut Value)),
}

/// A proxy without TLS, like `kubectl proxy`. Each write takes the next fault.
struct Proxy<'k> {
    cluster: &'k Kubernetes,
    faults: Mutex<VecDeque<Fault>>,
    is_over: AtomicBool,
    port: u16,
}

impl Proxy<'_> {
    /// Calls `test` with the URL of the Lease through the proxy.
    fn run(cluster: &Kubernetes, lease: &str, test: impl FnOnce(&Proxy<'_>, &str)) {
        struct Stop<'p>(&'p Proxy<'p>);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.is_over.store(true, Ordering::SeqCst);
                TcpStream::connect(("127.0.0.1", self.0.port)).unwrap();
            }
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let file = cluster.kubeconfig_through(lease, &json!({}), port);
        std::fs::write(
            &file,
            std::fs::read_to_string(&file).unwrap().replace("https:", "http:"),
        )
        .unwrap();
        let proxy = &Proxy {
            cluster,
            faults: Mutex::default(),
            is_over: AtomicBool::new(false),
            port,
        };
        let listener = &listener;
        std::thread::scope(|scope| {
            scope.spawn(move || {
                for stream in listener
                    .incoming()
                    .take_while(|_| !proxy.is_over.load(Ordering::SeqCst))
                {
                    scope.spawn(move || proxy.serve(&stream.unwrap()));
                }
            });
            let _stop = Stop(proxy);
            test(proxy, &url_with(lease, &file));
        });
    }

    fn add(&self, faults: &[Fault]) {
        self.faults.lock().unwrap().extend(faults);
    }

    fn is_done(&self) -> bool {
        self.faults.lock().unwrap().is_empty()
    }

    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        loop {
            let (request, body) = read_request(&mut reader).ok()??;
            let fault = (request.method != "GET").then(|| self.faults.lock().unwrap().pop_front());
            let pass = || {
                let body = serde_json::from_slice(&body).unwrap_or_default();
                let reply = self.cluster.request(&request.method, &request.target, &body);
                (reply.status, reply.json())
            };
            let fault = fault.flatten().unwrap_or(Fault::None);
            let (status, mut response) = match fault {
                Fault::Status(status) => (status, Value::Null),
                _ => pass(),
            };
            match fault {
                Fault::Lost => return None,
                Fault::Silent => return reader.read(&mut [0]).ok().map(drop),
                Fault::Edit(edit) => edit(&mut response),
                Fault::None | Fault::Status(_) => {}
            }
            let response = response.to_string();
            write!(
                stream,
                "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{response}",
                response.len()
            )
            .ok()?;
        }
    }
}

fn lost_responses(cluster: &Kubernetes) {
    Proxy::run(cluster, "lost", |proxy, url| {
        let mut last = 0;
        for fault in [Fault::Lost, Fault::Silent] {
            // The write that takes, the one that notes the number, its repetitions, and the release.
            proxy.add(&[fault, Fault::None, fault, Fault::None, Fault::None, fault]);
            // A run that waited for its own Lease to expire would not be in time.
            let number = number_of(url, &["--ttl", "10m", "--wait", "1m"]);
            assert!(last < number);
            assert_eq!(cluster.holder("lost"), "");
            last = number;
            proxy.faults.lock().unwrap().clear();
        }
    });
}

fn outage(cluster: &Kubernetes) {
    Proxy::run(cluster, "outage", |proxy, url| {
        let mut command = hold(
            url,
            &["--ttl", "40s", "--grace", "1s"],
            "echo $FENCING_TOKEN; exec cat",
        );
        command.env("HTTPS_PROXY", "not a URL");
        let (job, _) = start(command);
        proxy.add(&[500, 429, 401, 401, 403, 404].map(Fault::Status));
        proxy.add(&[Fault::Silent]);
        slowly("all faults", || proxy.is_done());
        wait_for_renewal(cluster, "outage");
        assert_eq!(job.finish(), Some(0));
    });
}

fn context(cluster: &Kubernetes) {
    Proxy::run(cluster, "context", |proxy, url| {
        let file = url.split_once('=').unwrap().1;
        let mut command = job_of("kubernetes:///context", "60s");
        command.env("KUBECONFIG", format!("/no/such:{file}"));
        let (job, _) = start(command);
        let mut config: Value = serde_json::from_str(&std::fs::read_to_string(file).unwrap()).unwrap();
        config["contexts"][0]["context"]["namespace"] = json!("kube-system");
        config["current-context"] = json!("other");
        std::fs::write(file, config.to_string()).unwrap();
        // After this, `hold` reads the file again.
        proxy.add(&[Fault::Status(500)]);
        assert_eq!(job.finish(), Some(0));
        assert_eq!(cluster.holder("context"), "");
    });
}

fn refusals(cluster: &Kubernetes) {
    Proxy::run(cluster, "wide", |proxy, url| {
        proxy.add(&[Fault::Edit(|lease| {
            lease["metadata"]["resourceVersion"] = json!("18446744073709551616")
        })]);
        assert_ends(job_of(url, "15s"), 125, &["64 bits"]);
        proxy.add(&[Fault::Edit(|lease| {
            lease["spec"]["leaseDurationSeconds"] = json!(1)
        })]);
        assert_ends(job_of(url, "15s"), 125, &["webhook"]);
    });
    let nowhere = cluster.url("a").replace("default", "nowhere");
    assert_ends(job_of(&nowhere, "15s"), 125, &["make the namespace"]);
}
