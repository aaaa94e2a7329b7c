//! Runs each example of `config/` in front of a real store. Holder 34 writes, and then holder 33 tries what
//! the store offers to change that data. Only addresses differ from the files.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, Stdio};

use regex::{Captures, Regex};
use tempfile::TempDir;

use crate::harness::backends::{ACCESS_KEY, Apache, ProgramOutput, S3, SECRET_KEY, free_port, program, run};
use crate::harness::etcd;
use crate::harness::gate::{self, Ask, TIMEOUT, ask, sessions, wait_until};
use crate::harness::locks::{PASSWORD, Service, postgres_program};
use crate::harness::pages;
use crate::harness::redis::{Client, Server, assert_contains};

/// Makes a test for each file, and the list of these files.
macro_rules! examples {
    ($($test:ident: $file:literal => $case:expr;)*) => {
        const FILES: &[&str] = &[$($file),*];
        $(#[test]
        fn $test() {
            $case($file);
        })*
    };
}

examples! {
    the_first_step_of_an_adoption_only_counts: "adoption-1-observe.yaml" => observed;
    is_refused_in_the_second_step: "adoption-2-pass-until-fenced.yaml" => share;
    is_refused_in_the_third_step: "adoption-3-deny.yaml" => share;
    is_refused_by_the_gates_of_compose: "compose/fencegate.yaml" => compose;
    is_refused_in_a_table_of_a_data_lake: "data-lake.yaml" => data_lake;
    is_refused_before_a_document_store: "document-store.yaml" => documents;
    is_refused_by_the_generated_example: "fencegate.yaml" => share;
    is_refused_before_a_stub_of_hdfs: "hdfs.yaml" => cluster;
    is_refused_before_a_stub_of_kafka: "kafka.yaml" => cluster;
    is_refused_before_a_stub_of_mongodb: "mongodb.yaml" => cluster;
    is_refused_before_a_stub_of_opensearch: "opensearch.yaml" => cluster;
    is_refused_before_mysql: "mysql.yaml" => mysql;
    is_refused_before_postgres: "postgres.yaml" => postgres;
    is_refused_before_redis: "redis.yaml" => redis;
    is_refused_at_the_keys_of_redisson: "redisson.yaml" => redisson;
    is_refused_before_s3: "s3.yaml" => buckets;
    is_refused_by_each_tcp_listener: "tcp.yaml" => tcp;
    is_refused_on_both_levels_of_an_election: "two-level-election.yaml" => election;
    is_refused_before_webdav: "webdav.yaml" => share;
    is_refused_before_a_stub_of_webhdfs: "webhdfs.yaml" => webhdfs;
}

#[test]
fn every_example_has_a_case() {
    let mut find = program("/usr/bin/find", &pages::at("config"));
    let found = run(find.args([".", "-name", "*.yaml", "-printf", "%P\\n"]));
    let files: BTreeSet<&str> = found.assert_success().out.lines().collect();
    assert_eq!(files, FILES.iter().copied().collect());
}

// ---- HTTP

type Fields<'a> = &'a [(&'a str, u64)];

fn request(method: &str, path: &str, fields: Fields<'_>) -> Ask {
    let with = |request: Ask, (name, token): &(&str, u64)| request.field(name, token);
    fields.iter().fold(ask(method, path), with)
}

/// Writes the file at `path` as the holder. Each of the `stale` clients then tries to replace, delete or move
/// it and each folder above it, and to copy or move something else onto them.
fn assert_file_is_safe(
    file: &str,
    path: &str,
    holder: Fields<'_>,
    stale: &[Fields<'_>],
) -> (Apache, Example) {
    let apache = Apache::start();
    let example = Example::start(file, &[apache.port], &[]);
    let port = example.ports[0];
    let folders: Vec<&str> = path.match_indices('/').map(|(at, _)| &path[..=at]).collect();
    for folder in folders.iter().chain(&["/other/", "/cluster/"]) {
        ask("MKCOL", folder).send(apache.port);
    }
    let others = ["/other/file", "/cluster/file", "/file", "/other/", "/"];
    for other in &others[..3] {
        ask("PUT", other)
            .body("late")
            .send(apache.port)
            .assert_status(201, "");
    }
    request("PUT", path, holder)
        .body("from 34")
        .send(port)
        .assert_status(201, "");

    let bare = folders[1..].iter().map(|folder| folder.trim_end_matches('/'));
    let targets: Vec<&str> = bare.chain(folders.iter().copied()).chain([path]).collect();
    for (fields, target) in stale
        .iter()
        .flat_map(|fields| targets.iter().map(move |target| (*fields, *target)))
    {
        let mut tries = vec![
            request("PUT", target, fields).body("late"),
            request("DELETE", target, fields),
        ];
        let between = |method, from, to: &str| {
            request(method, from, fields)
                .field("Destination", to)
                .field("Overwrite", "T")
        };
        tries.push(between("MOVE", target, "/other/moved"));
        for other in others {
            tries.extend([between("COPY", other, target), between("MOVE", other, target)]);
        }
        for late in tries {
            let (reply, sent) = (late.send(port), String::from_utf8(late.bytes()).unwrap());
            let content = fs::read_to_string(apache.file(path)).ok();
            assert_eq!(content.as_deref(), Some("from 34"), "{sent}\n{}", reply.head);
            assert!(reply.status >= 400, "{sent}\n{}", reply.head);
        }
    }
    request("PUT", path, holder)
        .body("again")
        .send(port)
        .assert_status(204, "");
    (apache, example)
}

const HOLDER: Fields<'_> = &[("Fencing-Token", 34)];
const STALE: Fields<'_> = &[("Fencing-Token", 33)];

fn share(file: &str) {
    assert_file_is_safe(file, "/orders/1", HOLDER, &[STALE, &[]]);
}

fn observed(file: &str) {
    let apache = Apache::start();
    let example = Example::start(file, &[apache.port], &[]);
    let port = example.ports[0];
    request("PUT", "/orders/1", HOLDER)
        .body("from 34")
        .send(port)
        .assert_status(201, "");
    request("PUT", "/orders/1", STALE)
        .body("late")
        .send(port)
        .assert_status(204, "");
    request("DELETE", "/orders/", STALE)
        .send(port)
        .assert_status(204, "");
    let metrics = String::from_utf8(ask("GET", "/metrics").send(example.admin).body).unwrap();
    let stale = metrics.lines().filter(|line| line.contains("decision=\"stale\""));
    let counts = stale.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
    assert_eq!(counts.sum::<u64>(), 2, "{metrics}");
}

fn webhdfs(file: &str) {
    let stub = gate::Stub::start();
    let example = Example::start(file, &[stub.port], &[]);
    let put = |target: &str, token| gate::put(&format!("/webhdfs/v1{target}"), token).send(example.ports[0]);
    put("/reports/a?op=CREATE&noredirect=false", 34).assert_ok();
    for (target, status) in [
        ("/reports/a?op=CREATE&overwrite=true", 412),
        ("/reports/a?op=RENAME&destination=/stage/f", 412),
        ("/stage/f?op=RENAME&destination=/reports/a", 412),
        ("/stage/f?op=RENAME&destination=%2Freports%2Fa+b", 412),
        ("/stage/f?op=rename&destination=/reports/a", 400),
        ("/stage/f?op=RENAME&destination=/reports", 403),
        ("/stage/f?op=RENAME&destination=/.reserved/raw/reports/a", 403),
        ("/.reserved/raw/reports/a?op=CREATE", 403),
        ("/stage/link?op=CREATESYMLINK&destination=/stage/f", 403),
        ("/stage/f?op=CREATE&noredirect=true", 403),
    ] {
        assert_eq!(put(target, 33).status, status, "{target}");
    }
    put("/stage/f?op=RENAME&destination=/reports/a", 34).assert_ok();
    assert_eq!(stub.tokens(), [34, 34]);
}

/// Debian has no document store, so Apache keeps the documents.
fn documents(file: &str) {
    let stale = [STALE, &[("X-Lock-Epoch", 33)], &[]];
    let (_apache, example) = assert_file_is_safe(file, "/orders/1", HOLDER, &stale);
    for (method, path, reason) in [
        ("POST", "/orders/_bulk_docs", "stale-token"),
        ("POST", "/_replicate", "unmatched-write"),
        ("PUT", "/_replicator/to-orders", "not-allowed"),
        ("DELETE", "/_node/_local/_dbs/orders", "not-allowed"),
    ] {
        let reply = request(method, path, STALE).body("{}").send(example.ports[0]);
        assert_eq!(reply.field("Fencegate-Reason"), Some(reason), "{method} {path}");
    }
}

fn election(file: &str) {
    let epochs = |controller, leader| [("Controller-Epoch", controller), ("Leader-Epoch", leader)];
    let stale: [Fields<'_>; 3] = [&epochs(5, 33), &epochs(4, 34), &[("Controller-Epoch", 5)]];
    assert_file_is_safe(file, "/topics/t/0/1.log", &epochs(5, 34), &stale);
}

// ---- S3

fn buckets(file: &str) {
    s3(&pages::page(&format!("config/{file}")), &[], "412");
}

/// The bucket of the harness is `orders`.
fn data_lake(file: &str) {
    let text = pages::page(&format!("config/{file}")).replace("/lake/", "/orders/");
    s3(&text, &[], "403");
}

/// `whole_bucket` is the status for the deletion of the bucket.
fn s3(text: &str, variables: &[(&str, String)], whole_bucket: &str) {
    let store = S3::start();
    let example = Example::of(text, &[store.port], variables);
    let status = |token: u64, method: &str, path: &str, more: &[&str]| {
        let mut curl = program("/usr/bin/curl", example.folder.path());
        curl.args(["-s", "-o", "answer", "-w", "%{http_code}", "-X", method])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "--user",
                &format!("{ACCESS_KEY}:{SECRET_KEY}"),
            ])
            .args([
                "-H",
                "x-amz-content-sha256: UNSIGNED-PAYLOAD",
                "-H",
                &format!("Fencing-Token: {token}"),
            ])
            .args(more)
            .arg(format!("http://127.0.0.1:{}{path}", example.ports[0]));
        run(&mut curl).out
    };
    assert_eq!(
        status(34, "PUT", "/orders/report/today", &["-d", "from 34"]),
        "200"
    );
    let keys = "<Delete><Object><Key>report/today</Key></Object></Delete>";
    let tries: [(_, _, &[&str], _); 7] = [
        ("PUT", "/orders/report/today", &["-d", "late"], "412"),
        (
            "PUT",
            "/orders/report/today",
            &["-H", "x-amz-copy-source: /other/report"],
            "412",
        ),
        ("POST", "/orders/report/today?uploads=", &[], "412"),
        ("DELETE", "/orders/report/today", &[], "412"),
        ("DELETE", "/orders", &[], whole_bucket),
        ("DELETE", "/orders/", &[], whole_bucket),
        ("POST", "/orders?delete=", &["-d", keys], "412"),
    ];
    for (method, path, more, wanted) in tries {
        assert_eq!(status(33, method, path, more), wanted, "{method} {path}");
        assert_eq!(store.content("report/today").as_deref(), Some("from 34"));
    }
}

fn compose(file: &str) {
    let (etcd, folder) = (etcd::Setup::members(3).start(), tempfile::tempdir().unwrap());
    let token = folder.path().join("admin-token");
    fs::write(&token, "a-token-that-is-long-enough-for-the-admin-address").unwrap();
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600)).unwrap();
    let endpoints = [("ETCD_1", 0), ("ETCD_2", 1), ("ETCD_3", 2)].map(|(name, n)| (name, etcd.endpoint(n)));
    s3(
        &pages::page(&format!("config/{file}")),
        &[
            &endpoints[..],
            &[("ADMIN_TOKEN_FILE", token.display().to_string())],
        ]
        .concat(),
        "412",
    );
}

// ---- Redis and plain TCP

fn redis(file: &str) {
    let server = Server::start();
    let example = Example::start(file, &[server.port], &[]);
    let named = |name: &str| {
        let mut client = Client::of(example.ports[0]);
        assert_eq!(client.ask(&format!("CLIENT SETNAME {name}")), "+OK");
        client
    };
    let mut holder = named("fencing-token=34,shard-34/leader-5");
    assert_eq!(holder.ask("MSET orders:1 paid shard:2:x paid"), "+OK");
    assert_eq!(holder.ask("XGROUP CREATE orders:1:events g $ MKSTREAM"), "+OK");
    assert_eq!(holder.ask("XADD orders:1:events 1-0 f v"), "1-0");
    let digest = server.client().ask("DEBUG DIGEST");
    let names = [
        "fencing-token=33,shard-33/leader-5",
        "fencing-token=33,shard-34/leader-4",
        "no-token",
    ];
    for mut stale in names.map(named) {
        for command in [
            "SET orders:1 late",
            "DEL shard:2:x",
            "RENAME orders:1 cache:x",
            "COPY cache:x orders:1 REPLACE",
            "SORT cache:x STORE orders:1",
            "MOVE orders:1 1",
            "XREADGROUP GROUP g c STREAMS orders:1:events >",
            "EVAL return(redis.call('del','orders:1')) 0",
            "FLUSHALL",
            "FLUSHDB",
            "CONFIG SET maxmemory-policy allkeys-lru maxmemory 1",
            "SWAPDB 0 1",
            "FUNCTION FLUSH",
            "DEBUG POPULATE 1",
        ] {
            let reply = stale.ask(command);
            assert!(reply.starts_with("-FENCED"), "{command}: {reply}");
        }
    }
    assert_eq!(server.client().ask("DEBUG DIGEST"), digest);
    assert_eq!(holder.ask("SET orders:1 sent"), "+OK");
}

/// Redis is the service behind the listeners. A stale holder tries each of them.
fn tcp(file: &str) {
    let servers = [Server::start(), Server::start()];
    // Redis doesn't read PROXY headers.
    let text = pages::page(&format!("config/{file}")).replace("proxy_protocol: v2", "");
    let set = |example: &Example, listener: usize, token: u64, value: &str| {
        let opening = match listener {
            0 => sessions::holder("orders/1", token),
            _ => format!("FENCE orders/1 {token}\n").into_bytes(),
        };
        let mut stream = TcpStream::connect(("127.0.0.1", example.ports[listener])).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        // The gate may have refused the session already.
        let _sent = stream.write_all(&[&opening, format!("SET k {value}\r\nQUIT\r\n").as_bytes()].concat());
        let _reset = std::io::copy(&mut stream, &mut std::io::sink());
    };
    for (holders_listener, server) in [(0, &servers[0]), (1, &servers[0]), (2, &servers[1])] {
        let value = format!("through-{holders_listener}");
        let example = Example::of(&text, &servers.each_ref().map(|server| server.port), &[]);
        set(&example, holders_listener, 34, &value);
        for listener in 0..example.ports.len() {
            set(&example, listener, 33, "late");
            assert_eq!(server.client().ask("GET k"), value, "through listener {listener}");
        }
    }
}

/// `.ci/clusters` runs these examples with their real stores.
fn cluster(file: &str) {
    let node = sessions::Backend::start(sessions::Manners::default());
    let (text, address) = (
        pages::page(&format!("config/{file}")),
        format!("127.0.0.1:{}", node.port),
    );
    let nodes = Regex::new(r"\$\{NODES_CIDR.*?\}:\d+").unwrap();
    let example = Example::of(&nodes.replace_all(&text, &address), &[], &[]);
    for (token, response) in [(34, "FENCE OK"), (33, "FENCE REFUSED stale-token")] {
        let mut stream = TcpStream::connect(("127.0.0.1", example.ports[0])).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        writeln!(stream, "FENCE - {token} TO {address}").unwrap();
        sessions::assert_reads(&mut stream, response.as_bytes());
    }
}

fn redisson(file: &str) {
    let server = Server::start();
    let example = Example::start(file, &[server.port], &[]);
    for (token, key, reply) in [
        (34, "orders:7", "+OK"),
        (33, "redisson__timeout__set:{orders:7}", "-FENCED"),
    ] {
        let mut client = Client::of(example.ports[0]);
        client.ask(&format!("CLIENT SETNAME fencing-token={token}"));
        assert_contains(&client.ask(&format!("SET {key} x")), &[reply]);
    }
}

// ---- databases

fn postgres(file: &str) {
    let server = Service::postgres();
    let example = Example::start(file, &[server.port], &[]);
    let psql = |port: u16, user: &str, database: &str, options: &str, sql: &[&str]| {
        let mut psql = program(&postgres_program("psql"), example.folder.path());
        psql.args([
            "-h",
            "127.0.0.1",
            "-p",
            &port.to_string(),
            "-U",
            user,
            "-d",
            database,
            "-Atq",
        ]);
        psql.args(sql.iter().flat_map(|sql| ["-c", sql]));
        run(psql.env("PGPASSWORD", PASSWORD).env("PGOPTIONS", options))
    };
    let reader = format!("CREATE USER reports PASSWORD '{PASSWORD}' IN ROLE pg_read_all_data");
    psql(
        server.port,
        "postgres",
        "postgres",
        "",
        &["CREATE DATABASE ledger OWNER me", &reader],
    )
    .assert_success();
    let port = example.ports[0];
    let (holder, stale) = ("-c fencegate.token=34", "-c fencegate.token=33");
    psql(
        port,
        "me",
        "ledger",
        holder,
        &["CREATE TABLE t AS SELECT 34 AS n"],
    )
    .assert_success();
    let update = "UPDATE t SET n = 33";
    for (user, database, options, sql, error) in [
        ("me", "ledger", stale, update, "stale-token"),
        ("me", "ledger", "", update, "missing-token"),
        (
            "me",
            "postgres",
            stale,
            "DROP DATABASE ledger WITH (FORCE)",
            "fencegate",
        ),
        ("reports", "ledger", "", update, "ERROR"),
    ] {
        assert_contains(
            &psql(port, user, database, options, &[sql]).assert_failure().err,
            &[error],
        );
    }
    assert_eq!(
        psql(port, "reports", "ledger", "", &["TABLE t"])
            .assert_success()
            .out,
        "34\n"
    );
}

fn mysql(file: &str) {
    let sql = format!(
        "CREATE DATABASE shop;\nCREATE USER legacy IDENTIFIED BY '{PASSWORD}';\nGRANT ALL ON shop.* TO me, legacy;\n"
    );
    let server = Service::mariadb_with(&[], &[], &sql);
    let example = Example::start(file, &[server.port], &[]);
    let port = example.ports[0];
    let shell = |script: String| -> ProgramOutput {
        let mut shell = program("/bin/sh", example.folder.path());
        run(shell.args(["-c", &script]).env("MYSQL_PWD", PASSWORD))
    };
    const CLIENT: &str = "mariadb --no-defaults -N -h 127.0.0.1";
    let by_user = |user: &str, database: &str, sql: &str| {
        shell(format!("{CLIENT} -P {port} -u {user} -e '{sql}' {database}"))
    };
    let by_attribute = |token: u64, sql: &str| {
        let job = format!("port=${{DB##*:}}; {CLIENT} -P ${{port%%/*}} -u me -e \"{sql}\"");
        let hold = format!("hold --lock 'exec:echo {token}' --via DB=mysql://me@127.0.0.1:{port}/shop");
        shell(format!("{} {hold} -- sh -c '{job}'", gate::program().display()))
    };
    by_attribute(34, "CREATE TABLE t AS SELECT 34 AS n").assert_success();
    let update = "UPDATE shop.t SET n = 33";
    assert_contains(&by_attribute(33, update).assert_failure().err, &["stale-token"]);
    for (user, database, error) in [
        ("legacy+33", "shop", "stale-token"),
        ("me", "shop", "missing-token"),
        ("legacy+33", "", "Access denied"),
        ("me", "", "fencegate"),
        ("me", "app", "fencegate"),
    ] {
        assert_contains(&by_user(user, database, update).assert_failure().err, &[error]);
    }
    assert_eq!(
        by_user("legacy+34", "shop", "SELECT n FROM t")
            .assert_success()
            .out,
        "34\n"
    );
}

// ---- the gate

/// A gate that runs with an example. It is killed when this is dropped.
struct Example {
    folder: TempDir,
    /// The ports of the listeners.
    ports: Vec<u16>,
    admin: u16,
    child: Child,
}

impl Example {
    fn start(file: &str, stores: &[u16], variables: &[(&str, String)]) -> Example {
        Example::of(&pages::page(&format!("config/{file}")), stores, variables)
    }

    /// Each different upstream of the text becomes the next of the `stores`.
    fn of(text: &str, stores: &[u16], variables: &[(&str, String)]) -> Example {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        let mut text = lines.collect::<Vec<_>>().join("\n");
        if !text.contains("\nadmin:") {
            text = text.replace("\nlisteners:", "\nadmin: { bind: \"\" }\nlisteners:");
        }
        let (mut ports, mut urls) = (Vec::new(), Vec::new());
        let text = Regex::new(r#"bind: ".*?""#)
            .unwrap()
            .replace_all(&text, |_: &Captures<'_>| {
                ports.push(free_port());
                format!("bind: \"127.0.0.1:{}\"", ports[ports.len() - 1])
            });
        let url = Regex::new(r#"url: "[^"]*?(http|tcp)://[^"]*""#).unwrap();
        let text = url.replace_all(&text, |found: &Captures<'_>| {
            if !urls.contains(&found[0].to_owned()) {
                urls.push(found[0].to_owned());
            }
            let store = stores[urls.iter().position(|url| *url == found[0]).unwrap()];
            format!("url: \"{}://127.0.0.1:{store}\"", &found[1])
        });
        assert_eq!(
            url.find_iter(&text).count(),
            text.matches("url:").count(),
            "{text}"
        );
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("fence.yaml"), &*text).unwrap();
        let log = folder.path().join("log");
        let mut serve = Command::new(gate::program());
        serve
            .args(["serve", "-c", "fence.yaml"])
            .current_dir(&folder)
            .envs(variables.iter().cloned());
        let child = serve
            .stdin(Stdio::null())
            .stderr(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let admin = ports.remove(0);
        let mut example = Example {
            folder,
            ports,
            admin,
            child,
        };
        wait_until("the gate", || {
            assert_eq!(
                example.child.try_wait().unwrap(),
                None,
                "{}",
                fs::read_to_string(&log).unwrap()
            );
            ask("GET", "/readyz")
                .try_send(admin)
                .is_ok_and(|reply| reply.status == 200)
        });
        example
    }
}

impl Drop for Example {
    fn drop(&mut self) {
        let _ended = self.child.kill().and_then(|()| self.child.wait());
    }
}
