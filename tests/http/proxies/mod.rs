//! The true client behind a load balancer: `trusted_proxies`, with `X-Forwarded-For` or a PROXY header.

mod forwarded_for;
mod keys;
mod proxy_header;
mod real_proxies;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;

use crate::harness::gate::{
    Ask, Front, Gate, OK, RULE, RawBackend, Reply, Request, Setup, TIMEOUT, api, ask, put, rule_with,
};

const TRUSTED: &str = "trusted_proxies: [127.0.0.1, 10.0.0.0/8]";
/// The only client whose tokens [`only_for_job`] takes.
const JOB: &str = "192.0.2.7";
const UNKNOWN: &str = "0.0.0.0";

fn behind_proxy() -> Setup {
    Setup::default().front(Front::Http1).listener(TRUSTED)
}

fn only_for_job(setup: Setup) -> Setup {
    let rules = rule_with(RULE, &format!("allow: {{ cidr: [{JOB}] }}"));
    Setup { rules, ..setup }
}

fn write_for(client: &str) -> Ask {
    put("/b/k", 5).field("X-Forwarded-For", client)
}

/// A gate, and the requests that its store gets.
struct Scene {
    gate: Gate,
    arrived: Receiver<(Request, Vec<u8>)>,
    _backend: RawBackend,
}

impl Scene {
    fn start(setup: Setup) -> Scene {
        let (backend, arrived) = RawBackend::answering(OK);
        Scene {
            gate: setup.start(backend.port),
            arrived,
            _backend: backend,
        }
    }

    /// The client that the admin address shows for a write without a token, with these lines of `X-Forwarded-For`.
    #[track_caller]
    fn client_of(&self, lines: &[&str], send: impl FnOnce(Ask) -> Reply) -> String {
        static BUCKETS: AtomicUsize = AtomicUsize::new(0);
        let bucket = BUCKETS.fetch_add(1, Ordering::Relaxed);
        let path = format!("/b{bucket}/k");
        let add_line = |request: Ask, line: &&str| request.field("X-Forwarded-For", line);
        assert_eq!(send(lines.iter().fold(ask("PUT", &path), add_line)).status, 428);
        let refusals = api(&self.gate, "refusals");
        let mut all = refusals["refusals"].as_array().unwrap().iter();
        let refusal = all.find(|refusal| refusal["path"] == path).unwrap();
        refusal["client"].as_str().unwrap().to_owned()
    }

    /// All lines of `X-Forwarded-For` in the store's next request, as one list.
    #[track_caller]
    fn next_hops(&self) -> String {
        let (request, _) = self.arrived.recv_timeout(TIMEOUT).unwrap();
        let fields = request.lines.iter().filter_map(|line| line.split_once(':'));
        let hops = fields.filter(|(name, _)| name.eq_ignore_ascii_case("x-forwarded-for"));
        hops.map(|(_, value)| value.trim()).collect::<Vec<_>>().join(", ")
    }
}
