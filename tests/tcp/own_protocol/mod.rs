//! Adds a protocol that fencegate doesn't have: a folder (`memcached/`) and a line in a table. The tests
//! check that problems in its keys are reported with line and column, that it uses the same marks, and that a
//! reload changes it.

mod memcached;

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use fencegate::config;
use fencegate::gate::{LoadedGateConfig, ProtocolTableEntry, entry};
use fencegate::observe::log::{self, LogOptions, LogStyle};
use fencegate::protocols::PROTOCOLS;
use fencegate::protocols::http::Http;
use fencegate::server::{self, Source};

use self::memcached::Memcached;
use crate::harness::backends::{free_port, installed};
use crate::harness::poll::{PAUSE_MAX, becomes_true, retry};

/// The table of protocols with the added line.
static WITH_MEMCACHED: &[&ProtocolTableEntry] = &[&entry::<Http>(), &entry::<Memcached>()];

fn load(path: &Path) -> LoadedGateConfig {
    config::load(path, WITH_MEMCACHED)
}

/// This variable has the path of the configuration for the child process, which runs as the gate.
const CONFIG: &str = "FENCEGATE_TEST_CONFIG";

#[test]
#[ignore = "the child process of a_stale_set_is_refused"]
fn it_serves_where_it_is_started_as_the_gate() {
    let Some(path) = std::env::var_os(CONFIG) else {
        return;
    };
    let path = Path::new(&path);
    let (config, _) = load(path).unwrap_or_else(|problems| panic!("{problems}"));
    let log = log::start(LogOptions {
        style: LogStyle::Text,
        level: config.log.level,
        file: None,
    });
    let source = Source {
        path: path.to_owned(),
        load,
    };
    server::run(config, source, log.unwrap().lines()).unwrap();
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _it_may_have_ended = self.0.kill();
        let _no_zombie = self.0.wait();
    }
}

fn connect(port: u16) -> BufReader<TcpStream> {
    let stream = retry(Duration::from_secs(30), PAUSE_MAX, || {
        TcpStream::connect(("127.0.0.1", port))
    });
    BufReader::new(stream.unwrap())
}

fn ask(client: &mut BufReader<TcpStream>, request: &str) -> String {
    client.get_mut().write_all(request.as_bytes()).unwrap();
    let mut line = String::new();
    client.read_line(&mut line).unwrap();
    line.trim_end().to_owned()
}

#[test]
fn a_stale_set_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let (server, gate, admin) = (free_port(), free_port(), free_port());
    let path = folder.path().join("gate.yaml");
    let text = format!(
        "store: {{ kind: memory }}\nadmin: {{ bind: \"127.0.0.1:{admin}\" }}\nlisteners:\n  - name: cache\n    bind: \"127.0.0.1:{gate}\"\n    protocol: memcached\n    upstream: {{ url: \"tcp://127.0.0.1:{server}\" }}\n"
    );
    std::fs::write(&path, &text).unwrap();
    let mut memcached = Command::new(installed("memcached"));
    memcached.args(["-l", "127.0.0.1", "-u", "nobody", "-p", &server.to_string()]);
    let _memcached = KillOnDrop(memcached.spawn().expect("memcached is installed"));
    connect(server);
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .args([
            "--ignored",
            "--exact",
            "tcp::own_protocol::it_serves_where_it_is_started_as_the_gate",
            "--nocapture",
        ])
        .env(CONFIG, &path)
        .stdout(Stdio::null());
    let running = KillOnDrop(command.spawn().unwrap());

    let (mut old, mut new) = (connect(gate), connect(gate));
    assert!(ask(&mut old, "set k 0 0 1\r\na\r\n").starts_with("SERVER_ERROR missing-token"));
    assert_eq!(ask(&mut old, "fence 33\r\n"), "OK");
    assert_eq!(ask(&mut old, "set k 0 0 1\r\na\r\n"), "STORED");
    ask(&mut new, "fence 34\r\n");
    assert_eq!(ask(&mut new, "set k 0 0 1\r\nb\r\n"), "STORED");
    assert!(ask(&mut old, "set k 0 0 1\r\na\r\n").starts_with("SERVER_ERROR stale-token"));
    assert_eq!(ask(&mut new, "get k\r\n"), "VALUE k 0 1");

    // An open connection uses the new configuration from its next request on.
    std::fs::write(&path, text + "    resource: other\n").unwrap();
    let pid = i32::try_from(running.0.id()).unwrap();
    // SAFETY: no memory is involved, and the child has not been waited for.
    assert_eq!(unsafe { libc::kill(pid, libc::SIGHUP) }, 0);
    let is_stored = || ask(&mut old, "set k 0 0 1\r\na\r\n") == "STORED";
    assert!(
        becomes_true(Duration::from_secs(30), PAUSE_MAX, is_stored),
        "the gate still uses the old resource"
    );
}

#[test]
fn its_keys_have_what_all_keys_have() {
    let text = "listeners:\n  - { name: c, bind: \"127.0.0.1:1\", protocol: memcached, upstream: { url: \"tcp://a:2\" }, resouce: x }\n";
    let problems = config::parse("f", text, &|_| None, WITH_MEMCACHED).unwrap_err();
    let problems = problems.to_string();
    assert!(
        problems.starts_with("f:2:") && problems.contains("did you mean \"resource\"?"),
        "{problems}"
    );
    assert!(
        fencegate::internals::config::reference(WITH_MEMCACHED).contains("| `resource` | a text | `cache` |")
    );
    assert!(PROTOCOLS.iter().all(|protocol| protocol.word != "memcached"));
}
