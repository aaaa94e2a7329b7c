//! The cases for HTTP. Each write has a token that equals the mark. Reads have no token.

use std::fs;
use std::iter::repeat_n;
use std::path::Path;
use std::process::Command;
use std::time::Instant;

use tempfile::TempDir;

use crate::cores;
use crate::http1::{self, KIB, MIB};
use crate::options::{Product, candidates, is_selected};
use crate::process::output;
use crate::proxy::{Proxy, Setup};
use crate::table::{Table, in_turns};

const PEERS: &[&str] = &[
    "haproxy",
    "haproxy-splice",
    "haproxy-fence",
    "nginx",
    "nginx-fence",
    "envoy",
    "envoy-fence",
];

const JSON_PEERS: &[&str] = &["haproxy", "haproxy-fence"];

/// The name, the connections, and the requests of a turn. The words of the name define the load. An HTTP/2
/// connection has 16 streams.
const CASES: [(&str, usize, usize); 9] = [
    ("h1-put-1k-c32", 32, 12_000),
    ("h1-put-1k-c128", 128, 12_000),
    ("h1-put-1k-json", 32, 12_000),
    ("h1-get-1k", 32, 12_000),
    ("h1-tls-put-1k", 32, 12_000),
    ("h1-put-1m", 16, 300),
    ("h1-get-1m", 16, 300),
    ("h2-put-1k", 16, 12_000),
    ("h2-tls-put-1k", 16, 12_000),
];

pub fn measure(table: &mut Table) {
    for (name, connections, requests) in CASES.into_iter().filter(|case| is_selected(case.0)) {
        let files = files();
        let load = Load::new(name, connections, files.path());
        let peers = if load.setup.id_in_json { JSON_PEERS } else { PEERS };
        let proxies = load.setup.start_all(peers);
        // Envoy needs much longer for a small request. With equal numbers, it would take half of the run.
        let requests = |proxy: &Proxy| match proxy.candidate.product {
            Product::Envoy if !load.setup.large_bodies => requests / 3,
            _ => requests,
        };
        for proxy in &proxies {
            load.prepare(proxy, requests(proxy));
        }
        let work = |proxy: &Proxy| {
            load.run(proxy, requests(proxy));
            requests(proxy)
        };
        match load.setup.large_bodies {
            true => table.compare(name, "request", &proxies, work),
            false => table.compare_in_slices(name, "request", &proxies, work),
        }
    }
}

/// Compares the requests a second on one core and on two. The clients and the backend need cores too, so
/// there are two ways to give the proxy one core: it shares the core with them, or it has the core alone.
pub fn measure_cores(table: &mut Table) {
    const REQUESTS: usize = 15_000;
    if !is_selected("cores") {
        return;
    }
    let (files, candidates) = (files(), candidates(&["haproxy"]));
    let load = Load::new("h1-put-1k", 128, files.path());
    let rates = in_turns(&candidates, |candidate| {
        [
            (1, cores::last(1)),
            (1, cores::all_but_last()),
            (2, cores::last(2)),
        ]
        .map(|(cores, load_cores)| {
            cores::move_load_to(&load_cores);
            let proxy = Setup { cores, ..load.setup }.start(candidate);
            load.prepare(&proxy, REQUESTS);
            let started = Instant::now();
            load.run(&proxy, REQUESTS);
            REQUESTS as f64 / started.elapsed().as_secs_f64()
        })
    });
    cores::move_load_to(&cores::all_but_last());
    let mut row = |unit, value: fn(&[f64; 3]) -> f64| table.add("cores", unit, &candidates, &rates, value);
    row("requests/s on two cores, shared with the load", |[.., two]| *two);
    row(
        "the same ÷ one core, shared with the load",
        |[shared, _, two]| two / shared,
    );
    row("the same ÷ one core for the proxy alone", |[_, alone, two]| {
        two / alone
    });
}

struct Load<'a> {
    setup: Setup<'a>,
    writes: bool,
    connections: usize,
    files: &'a Path,
}

impl<'a> Load<'a> {
    fn new(name: &str, connections: usize, files: &'a Path) -> Self {
        let setup = Setup {
            tls: name.contains("tls").then_some(files),
            http2: name.contains("h2"),
            large_bodies: name.contains("1m"),
            id_in_json: name.contains("json"),
            ..Setup::http(http1::serve())
        };
        Load {
            setup,
            writes: name.contains("put"),
            connections,
            files,
        }
    }

    /// Raises the mark, checks that only a fence refuses a stale token, and warms the proxy up.
    fn prepare(&self, proxy: &Proxy, requests: usize) {
        let name = &proxy.candidate.name;
        let stale = if proxy.candidate.refuses_stale_tokens() {
            "412"
        } else {
            "200"
        };
        assert_eq!(self.status(proxy, 34), "200", "{name} with a new token");
        assert_eq!(self.status(proxy, 33), stale, "{name} with a stale token");
        self.run(proxy, requests / 10);
    }

    fn status(&self, proxy: &Proxy, token: u32) -> String {
        let version = if self.setup.http2 {
            "--http2-prior-knowledge"
        } else {
            "--http1.1"
        };
        let options = format!("-qsSk {version} --noproxy * -m 30 -X PUT -H Fencing-Token:{token}");
        let body = match self.setup.id_in_json {
            true => ["--json", r#"{"id":4711}"#],
            false => ["-H", "Content-Length: 0"],
        };
        output(Command::new("curl").args(options.split(' ')).args(body).args([
            "-o",
            "/dev/null",
            "-w",
            "%{http_code}",
            &self.url(proxy),
        ]))
    }

    fn run(&self, proxy: &Proxy, requests: usize) {
        // With large bodies, h2load would be slower than the proxies.
        let request = match (self.setup.large_bodies, self.writes) {
            (false, _) => return self.h2load(proxy, requests),
            (true, true) => http1::put("object", 34, MIB),
            (true, false) => b"GET /large HTTP/1.1\r\nHost: h\r\n\r\n".to_vec(),
        };
        http1::send(proxy.port, self.connections, "200", repeat_n(&request, requests));
    }

    fn h2load(&self, proxy: &Proxy, requests: usize) {
        let mut command = Command::new("h2load");
        command.args(["-n", &requests.to_string(), "-c", &self.connections.to_string()]);
        // All proxies must use the same cipher.
        command.args(["-T", "60", "--tls13-ciphers=TLS_AES_128_GCM_SHA256"]);
        command.arg(if self.setup.http2 { "-m16" } else { "--h1" });
        if self.setup.id_in_json {
            command.args(["-H", "content-type: application/json"]);
        }
        if self.writes {
            let body = if self.setup.id_in_json { "order" } else { "body" };
            command.args(["-H", ":method: PUT", "-H", "fencing-token: 34", "-d"]);
            command.arg(self.files.join(body));
        }
        let report = output(command.arg(self.url(proxy)));
        assert!(
            report.contains(&format!("status codes: {requests} 2xx")),
            "{}: {report}",
            proxy.candidate.name
        );
    }

    fn url(&self, proxy: &Proxy) -> String {
        let scheme = self.setup.tls.map_or("http", |_| "https");
        format!("{scheme}://127.0.0.1:{}/object", proxy.port)
    }
}

/// A folder with a certificate, its key, and the bodies of small writes.
fn files() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("body"), [b'x'; KIB]).unwrap();
    fs::write(folder.path().join("order"), order()).unwrap();
    let options = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2 \
                   -subj /CN=localhost -keyout cert.pem.key -out cert.pem";
    output(
        Command::new("openssl")
            .args(options.split(' '))
            .current_dir(&folder),
    );
    folder
}

/// An order of 1 KiB in JSON. Its id stands in the middle, so a reader that stops there has done half of the work.
fn order() -> String {
    let line = r#"{"sku":"A-20417","name":"Red cap, size M","count":2,"price":19.9,"gift":false}"#;
    let lines = [line; 6].join(",");
    let start = format!(r#"{{"lines":[{lines}],"id":4711,"returns":[{lines}],"note":""#);
    format!("{start}{}\"}}", "x".repeat(KIB - start.len() - 2))
}
