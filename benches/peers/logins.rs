//! What a checked login costs. Two gates of the same build get the same requests in turns, and only one has `clients`.

use std::fs;
use std::iter::repeat_n;
use std::time::SystemTime;

use aws_sigv4::http_request::{PayloadChecksumKind, SignableBody, SignableRequest, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::configs::PASSWORD;
use crate::http1::{self, KIB};
use crate::options::{Candidate, candidates, is_selected};
use crate::process::free_port;
use crate::proxy::{Setup, costs_in_turns};
use crate::table::{Table, in_turns};
use crate::{redis, s3};

const PATH: &str = "/lake/report/part-0.parquet";
const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

pub fn measure(table: &mut Table) {
    let folder = tempfile::tempdir().unwrap();
    let [access_key, secret, password] =
        [("a", ACCESS_KEY), ("s", SECRET), ("p", PASSWORD)].map(|(name, text)| {
            let path = folder.path().join(name);
            fs::write(&path, text).unwrap();
            path.display().to_string()
        });
    let mut add = |case: &str, costs: &dyn Fn(&Candidate) -> [f64; 2]| {
        if is_selected(case) {
            let builds = candidates(&[]);
            let costs = in_turns(&builds, costs);
            table.add(
                case,
                "CPU a write, with `clients` ÷ without",
                &builds,
                &costs,
                |[without, with]| with / without,
            );
            table.add(
                case,
                "µs of CPU a write, with it",
                &builds,
                &costs,
                |[_, with]| *with,
            );
        }
    };
    add("login-basic", &|build| {
        let field = format!(
            "\r\nAuthorization: Basic {}",
            BASE64_STANDARD.encode(format!("job:{SECRET}"))
        );
        of_http(
            build,
            s3::RULES,
            &format!("basic: {{ username: job, password_file: {secret} }}"),
            &field,
            "401",
        )
    });
    add("login-signature", &|build| {
        let login = format!("s3: {{ access_key_file: {access_key}, secret_key_file: {secret} }}");
        of_http(
            build,
            &format!("{}    s3: {{ domains: [s3.test] }}\n", s3::RULES),
            &login,
            &signature(),
            "403",
        )
    });
    add("login-redis", &|build| {
        of_redis(build, &format!("username: holder-34, password_file: {password}"))
    });
}

/// A PUT of 1 KiB with these further fields. Without them, it must get the status `refusal`.
fn of_http(build: &Candidate, listener: &str, login: &str, fields: &str, refusal: &str) -> [f64; 2] {
    const REQUESTS: usize = 2000;
    let backend = http1::serve();
    let gates = both(listener, login).map(|listener| Setup::tcp(backend, &listener).start(build));
    let put = |fields| {
        http1::message(
            &format!("PUT {PATH} HTTP/1.1\r\nHost: s3.test\r\nFencing-Token: 34{fields}"),
            KIB,
        )
    };
    http1::send(gates[1].port, 1, refusal, [put("")]);
    let request = put(fields);
    costs_in_turns(gates.each_ref(), REQUESTS, |at| {
        http1::send(gates[at].port, 32, "200", repeat_n(&request, REQUESTS))
    })
}

/// Pipelines of 16, where a cost for each command would show most.
fn of_redis(build: &Candidate, login: &str) -> [f64; 2] {
    const COMMANDS: usize = 48_000;
    let backend = free_port();
    let _server = redis::server(backend);
    let gates = both(redis::LISTENER, login).map(|listener| Setup::tcp(backend, &listener).start(build));
    costs_in_turns(gates.each_ref(), COMMANDS, |at| {
        redis::set(gates[at].port, "one", COMMANDS)
    })
}

fn both(listener: &str, login: &str) -> [String; 2] {
    [
        listener.into(),
        format!("{listener}    clients: [{{ name: job, {login} }}]\n"),
    ]
}

/// The fields with which the SDK of AWS signs the PUT. The gate remembers no signature, so one will do.
fn signature() -> String {
    let mut settings = SigningSettings::default();
    settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
    let identity = aws_credential_types::Credentials::new(ACCESS_KEY, SECRET, None, None, "bench").into();
    let params = SigningParams::builder()
        .identity(&identity)
        .region("us-east-1")
        .name("s3")
        .time(SystemTime::now());
    let own = [("content-type", "application/octet-stream")];
    let request = SignableRequest::new(
        "PUT",
        format!("http://s3.test{PATH}"),
        own.into_iter(),
        SignableBody::Bytes(&[b'x'; KIB]),
    );
    let signed = sign(
        request.unwrap(),
        &params.settings(settings).build().unwrap().into(),
    )
    .unwrap();
    signed
        .output()
        .headers()
        .chain(own)
        .map(|(name, value)| format!("\r\n{name}: {value}"))
        .collect()
}
