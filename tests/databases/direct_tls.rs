//! libpq 17 or newer with `sslnegotiation=direct`, which begins with TLS unasked.

use std::process::Command;

use crate::databases::database::{Database, PKI, output};
use crate::harness::backends::installed;
use crate::harness::gate::program;
use crate::harness::locks::{PASSWORD, postgres_program};
use crate::harness::programs::has_from_conda;

#[test]
fn job_with_direct_tls_works_under_hold_and_at_the_gate() {
    if !has_from_conda(&["postgresql/bin/psql"]) {
        return;
    }
    let new = concat!(env!("CARGO_TARGET_TMPDIR"), "/postgresql/bin/psql");
    let old = postgres_program("psql");
    let db = Database::postgres();
    let setup = db.setup("").listener(&PKI.listener("gate"));
    let gate = setup.upstream(&PKI.upstream()).start(db.port);
    let at = |port: u16| format!("postgres://me@127.0.0.1:{port}/{}", db.name);
    let services = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&services, "[direct]\nsslmode=require\nsslnegotiation=direct\n").unwrap();
    let run = |command: &mut Command, variables: &[(&str, &str)]| {
        command
            .env("PGPASSWORD", PASSWORD)
            .env("PGSERVICEFILE", services.path());
        let printed = output(
            command
                .env("SSL_CERT_FILE", PKI.path("ca.pem"))
                .envs(variables.iter().copied()),
        );
        assert_eq!(printed.as_deref(), Ok("34"), "{command:?}");
    };
    let job = |way: [&str; 2], psql: &str, target: &str, variables: &[(&str, &str)]| {
        let script = format!(
            "port=${{DB##*:}}; {} -XAt {target} -c 'SHOW fencegate.token'",
            installed(psql)
        );
        let mut hold = Command::new(program());
        hold.args(["hold", "--strict", "--lock", "exec:echo 34"])
            .args(way);
        run(hold.args(["--", "sh", "-c", &script]), variables);
    };
    let direct = [("PGSSLMODE", "require"), ("PGSSLNEGOTIATION", "direct")];
    let (via, catch) = (
        format!("DB={}", at(gate.port)),
        format!("127.0.0.1:{}={}", db.port, at(gate.port)),
    );

    job(["--via", &via], new, "\"$DB\"", &direct);
    job(["--via", &via], &old, "\"$DB\"", &direct);
    job(
        ["--via", &via],
        new,
        &format!("-h 127.0.0.1 -p ${{port%%/*}} -U me {}", db.name),
        &direct,
    );
    job(["--via", &via], new, "\"$DB\"", &[("PGSERVICE", "direct")]);
    let secure = format!("{via}?sslmode=require");
    job(["--via", &secure], new, "\"$DB\"", &[("PGSERVICE", "direct")]);
    job(
        ["--via", &format!("{secure}&sslnegotiation=direct")],
        new,
        "\"$DB\"",
        &[],
    );
    job(["--catch", &catch], new, &at(db.port), &direct);
    job(
        ["--catch", &catch],
        new,
        &format!("{}?service=direct", at(db.port)),
        &[],
    );

    let mut psql = Command::new(new);
    psql.args(["-XAt", &at(gate.port), "-c", "SHOW fencegate.token"]);
    run(psql.env("PGOPTIONS", "-c fencegate.token=34"), &direct);
}
