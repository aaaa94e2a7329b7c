//! The cases for the bulk work of a job, with unchanged clients. Each runs behind all proxies, and then under
//! `hold --strict` in front of each build of fencegate.

use std::fs;
use std::process::Command;

use crate::configs::PASSWORD;
use crate::databases::{server_folder, start_mariadb};
use crate::gates::{ROUND_TRIP, far_port, port_at};
use crate::options::{Candidate, is_selected};
use crate::process::{Process, free_port, output};
use crate::proxy::{Proxy, Setup};
use crate::redis::{command, server};
use crate::table::{Table, in_turns};

/// The rule of `init`.
const REDIS: &str = "    protocol: redis
    rules: [{ name: job, match: {}, resource: job, token: { connection: true } }]
";
/// Like the rule of `init`, it matches one user. Otherwise no login could end the session, and the gate would send nothing ahead.
const MYSQL: &str = "    protocol: mysql
    rules: [{ name: job, match: { user: me }, resource: job, token: { connection_attribute: fencing_token } }]
";

/// Prints the seconds of one pipeline, or `inf` if it hangs. Its argument adds the commands.
const REDIS_PY: &str = r#"/usr/bin/python3 -c '
import os, signal, sys, time, redis
signal.signal(signal.SIGALRM, lambda *_: (print("inf", flush=True), os._exit(0)))
signal.alarm(15)
token = os.environ["TOKEN"]
client = redis.Redis(port=int(os.environ["PORT"]), client_name=token and f"fencing-token={token}")
value, pipeline = "v" * 10_000, client.pipeline(transaction=False)
client.set("large", value)
for n in range(10_000):
    eval(sys.argv[1])
start = time.monotonic()
pipeline.execute()
print(time.monotonic() - start)'"#;

/// A shell script that prints a number last. It gets `PORT`, and `TOKEN` if the client has to present one.
struct Job {
    case: &'static str,
    script: String,
    /// The scheme of the store's URL, and its path.
    url: (&'static str, &'static str),
}

/// The proxies of a case, and other gates for `hold`, whose tokens are higher.
struct Stage {
    proxies: Vec<Proxy>,
    gates: Vec<Proxy>,
    lock_port: u16,
    _lock_server: Process,
}

pub fn measure(table: &mut Table) {
    if is_selected("batch-redis-unread") {
        redis_unread(table);
    }
    if is_selected("batch-redis-far") {
        redis_far(table);
    }
    if is_selected("batch-redis-pipe") {
        redis_pipe(table);
    }
    if is_selected("batch-mysql-far") {
        mysql_far(table);
    }
}

fn redis_unread(table: &mut Table) {
    let port = free_port();
    let _server = server(port);
    let script = format!(r#"{REDIS_PY} 'pipeline.get("large").set("other", value)'"#);
    let job = Job::redis("batch-redis-unread", script);
    Stage::before(port, REDIS).compare(table, &job, "seconds", 1.0);
}

fn redis_far(table: &mut Table) {
    let port = free_port();
    let _server = server(port);
    let script = format!(r#"{REDIS_PY} 'pipeline.set(f"key:{{n}}", "v")'"#);
    let job = Job::redis("batch-redis-far", script);
    Stage::before(far_port(port), REDIS).compare(table, &job, "round trips", ROUND_TRIP.as_secs_f64());
}

fn mysql_far(table: &mut Table) {
    let (port, folder) = (free_port(), server_folder());
    let _server = start_mariadb(port, folder.path());
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/peers/Updates.java");
    let script = format!(
        r#"java -cp /usr/share/java/mariadb-java-client.jar '{source}' \
           "jdbc:mariadb://127.0.0.1:$PORT/app?user=me&password={PASSWORD}${{TOKEN:+&connectionAttributes=fencing_token:$TOKEN}}""#
    );
    let job = Job {
        case: "batch-mysql-far",
        script,
        url: ("mysql", "/app"),
    };
    // At the usual distance, one round trip for each statement would take eight minutes.
    let round_trip = ROUND_TRIP / 10;
    Stage::before(port_at(port, round_trip), MYSQL).compare(
        table,
        &job,
        "round trips",
        round_trip.as_secs_f64(),
    );
}

/// The time of `hold` is that of its own threads, without the job.
fn redis_pipe(table: &mut Table) {
    let (port, file) = (free_port(), tempfile::NamedTempFile::new().unwrap());
    let _server = server(port);
    let sets: String = (0..1_000_000)
        .map(|n| command(&format!("SET key:{n} value")))
        .collect();
    fs::write(&file, sets).unwrap();
    let script = format!(
        r#"{{ [ -z "$TOKEN" ] || echo "FENCE $TOKEN"; cat '{}'; }} | redis-cli -p "$PORT" --pipe | grep 'errors: 0,' &&
           awk '{{ sum += $1 }} END {{ print sum / 1e9 }}' /proc/$PPID/task/*/schedstat"#,
        file.path().display()
    );
    let (job, stage) = (Job::redis("batch-redis-pipe", script), Stage::before(port, REDIS));
    let cpu = |proxy: &Proxy, run: &dyn Fn() -> f64| {
        let before = proxy.process.cpu();
        let of_parent = run();
        [proxy.process.cpu() - before, of_parent]
    };
    let own = in_turns(&stage.proxies, |proxy| cpu(proxy, &|| job.run(proxy)));
    table.add(
        job.case,
        "s of CPU",
        &candidates(&stage.proxies),
        &own,
        |[proxy, _]| *proxy,
    );
    let (held, builds) = (
        in_turns(&stage.gates, |gate| {
            cpu(gate, &|| job.run_held(gate, stage.lock_port))
        }),
        candidates(&stage.gates),
    );
    table.add(job.case, "s of CPU of `hold`", &builds, &held, |[_, hold]| *hold);
    table.add(
        job.case,
        "the same ÷ its gate",
        &builds,
        &held,
        |[gate, hold]| hold / gate,
    );
}

impl Stage {
    fn before(port: u16, listener: &str) -> Stage {
        let (setup, lock_port) = (Setup::tcp(port, listener), free_port());
        Stage {
            proxies: setup.start_all(&["haproxy"]),
            gates: setup.start_all(&[]),
            lock_port,
            _lock_server: server(lock_port),
        }
    }

    /// The job prints seconds, of which `unit` has `length`.
    fn compare(&self, table: &mut Table, job: &Job, unit: &str, length: f64) {
        let plain = in_turns(&self.proxies, |proxy| job.run(proxy));
        table.add(job.case, unit, &candidates(&self.proxies), &plain, |time| {
            time / length
        });
        let held = in_turns(&self.gates, |gate| job.run_held(gate, self.lock_port));
        let unit = format!("{unit} under `hold`");
        table.add(job.case, &unit, &candidates(&self.gates), &held, |time| {
            time / length
        });
    }
}

impl Job {
    fn redis(case: &'static str, script: String) -> Job {
        let url = ("redis", "");
        Job { case, script, url }
    }

    fn run(&self, proxy: &Proxy) -> f64 {
        let mut shell = Command::new("sh");
        shell
            .args(["-c", &self.script])
            .env("PORT", proxy.port.to_string());
        last_number(&output(
            shell.env("TOKEN", if proxy.candidate.fences() { "34" } else { "" }),
        ))
    }

    /// A job that has hung fails under `--strict`, so only its number counts.
    fn run_held(&self, gate: &Proxy, lock_port: u16) -> f64 {
        let (scheme, path) = self.url;
        let lock = format!("redis://127.0.0.1:{lock_port}");
        let via = format!("URL={scheme}://127.0.0.1:{}{path}", gate.port);
        let script = format!(
            "PORT=${{URL##*:}}; export PORT=${{PORT%%/*}} TOKEN=; {}",
            self.script
        );
        let mut hold = Command::new(&gate.candidate.program);
        hold.args([
            "hold", "--strict", "--lock", &lock, "--name", "job", "--via", &via,
        ]);
        let ended = hold.args(["--", "sh", "-c", &script]).output().unwrap();
        let number = last_number(&String::from_utf8_lossy(&ended.stdout));
        let errors = String::from_utf8_lossy(&ended.stderr);
        assert!(ended.status.success() || number.is_infinite(), "{errors}");
        number
    }
}

fn candidates(proxies: &[Proxy]) -> Vec<Candidate> {
    proxies.iter().map(|proxy| proxy.candidate.clone()).collect()
}

fn last_number(text: &str) -> f64 {
    let number = text.lines().rev().find_map(|line| line.parse().ok());
    number.unwrap_or_else(|| panic!("the job has printed no number: {text}"))
}
