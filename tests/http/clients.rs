//! `clients` and `allow`: a stranger's request reaches neither the store nor a mark.

use std::sync::mpsc::Receiver;
use std::time::{Duration, SystemTime};

use aws_lc_rs::hmac;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SignatureLocation,
    SigningSettings, sign,
};
use aws_sigv4::sign::v4::SigningParams;
use base64::prelude::{BASE64_STANDARD, Engine};
use fencegate::internals::base::percent::encoded;

use crate::harness::gate::{Ask, Front, Gate, OK, RawBackend, Request, Setup, ask, fences, put, start_with};
use crate::harness::secrets::{Secrets, assert_hidden};

const SECRET: &str = "hush: the jöb";
const HASH: &str = "4c94485e0c21ae6c41ce1dfe7b6bfaceea5ab68e40a2476f50208e526f506080";

fn with_passwords(secrets: &Secrets) -> Setup {
    let job = secrets.put("job", SECRET);
    let token = secrets.put("token", "hush-token");
    Setup::default().top("log: { level: trace }").listener(&format!(
        "clients: [{{ name: nightly, basic: {{ username: job, password_file: {job} }} }}, \
         {{ name: viewer, bearer: {{ token_file: {token} }}, read_only: true }}]"
    ))
}

fn basic(request: Ask, user: &str, password: &str) -> Ask {
    request.field(
        "Authorization",
        format!("basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))),
    )
}

fn claim(target: &str) -> Ask {
    ask("HEAD", target).token(99).field("Fencegate-Claim", "PUT")
}

#[test]
fn a_stranger_gets_a_challenge_and_moves_no_mark() {
    let secrets = Secrets::folder();
    let lent = format!(
        "credentials: {{ bearer: {{ token_file: {} }} }}",
        secrets.put("gate", "own")
    );
    for (front, upstream) in [(Front::Http1, ""), (Front::Http2, ""), (Front::Http1, &*lent)] {
        let (stub, gate) = start_with(with_passwords(&secrets).front(front).upstream(upstream));
        gate.send(basic(put("/b/k", 5), "job", SECRET)).assert_ok();
        for request in [
            put("/b/k", 99),
            put("/b/k", 1),
            put("/c/k", 9),
            ask("GET", "/b/k").token(99),
            claim("/b/k"),
        ] {
            for (stranger, why) in [
                (request.clone(), "missing"),
                (basic(request.clone(), "job", "hush"), "wrong"),
                (basic(request.clone(), "hush", SECRET), "wrong"),
                (basic(request.clone(), "", "hush-token"), "wrong"),
                (request.clone().field("Authorization", "Bearer hush"), "wrong"),
                (request.clone().field("Authorization", "Digest hush"), "malformed"),
                (basic(basic(request, "job", SECRET), "root", "x"), "malformed"),
            ] {
                let reply = gate.send(stranger);
                assert_eq!((reply.status, reply.field("fencegate-login")), (401, Some(why)));
                assert!(format!("{reply:?}").contains("Basic realm"), "{reply:?}");
                assert_eq!(reply.field("fencing-token-highest"), None);
            }
        }
        assert_eq!((fences(&gate).len(), stub.journal().len()), (1, 1));
        gate.send(basic(put("/b/k", 5), "job", SECRET)).assert_ok();
        gate.send(basic(put("/b/k", 4), "job", SECRET))
            .assert_status(412, "stale-token");
        assert_eq!(gate.metric("fencegate_failed_logins_total", &["wrong"]), 20.0);
        gate.wait_for_log("raiser_login=\"nightly\"");
        assert!(gate.log().contains("a login has failed"));
        assert_hidden(&gate, "hush");
    }
}

#[test]
fn a_reader_writes_nothing_and_its_token_is_ignored() {
    let secrets = Secrets::folder();
    let (backend, _arrived) = RawBackend::answering(OK);
    let gate = with_passwords(&secrets)
        .listener("upgrades: pass")
        .start(backend.port);
    let send = |request: Ask| gate.send(request.field("Authorization", "Bearer hush-token"));
    send(ask("GET", "/b/k").token(99)).assert_ok();
    send(ask("GET", "/b/k").token("x")).assert_status(400, "malformed-token");
    let upgrade = ask("GET", "/b/k")
        .field("Connection", "upgrade")
        .field("Upgrade", "websocket");
    for request in [put("/b/k", 99), claim("/b/k"), upgrade] {
        assert_eq!(send(request).reason(), "not-allowed");
    }
    assert!(fences(&gate).is_empty());
}

#[test]
fn a_question_needs_no_login_and_then_tells_nothing_of_marks() {
    let secrets = Secrets::folder();
    let (_stub, gate) = start_with(with_passwords(&secrets));
    gate.send(basic(put("/b/k", 500), "job", SECRET)).assert_ok();
    let question = ask("HEAD", "/b/k").token(999).field("Fencegate-Question", "PUT");
    for (request, told) in [(question.clone(), "null"), (basic(question, "job", SECRET), "2")] {
        let reply = gate.send(request);
        assert!(
            reply
                .field("fencegate-report")
                .unwrap()
                .contains(&format!("magnitude%22%3A{told}"))
        );
    }
    assert_eq!(fences(&gate)[0]["highest"], "500");
}

#[test]
fn a_changed_file_replaces_the_secret_and_a_removed_one_revokes_it() {
    let secrets = Secrets::folder();
    let (_stub, gate) = start_with(with_passwords(&secrets));
    let gets_in = |password| gate.send(basic(put("/b/k", 5), "job", password)).status != 401;
    let file = secrets.put("job", "\u{feff}new\r");
    gate.wait_for_log("takes only the new one");
    assert!(gets_in("new") && !gets_in(SECRET));
    std::fs::remove_file(file).unwrap();
    gate.wait_for_log("refuses this client");
    assert!(!gets_in("new") && !gets_in(""));
}

#[test]
fn another_host_is_refused_when_it_connects() {
    let (_stub, mut gate) = start_with(
        Setup::default()
            .front(Front::Http1)
            .listener("allow: { cidr: [10.0.0.0/8] }"),
    );
    gate.send(put("/b/k", 1)).assert_status(403, "host-not-allowed");
    gate.wait_for_log("allow does not include this address");
    assert!(
        gate.explain(&["PUT", "/b/k"])
            .contains("only 10.0.0.0/8 can connect")
    );
    gate.setup.listener = vec!["allow: { cidr: [127.0.0.1] }".into()];
    gate.reload();
    gate.send(put("/b/k", 1)).assert_ok();
}

/// A gate that checks signatures, and signs with keys of its own.
fn for_s3(secrets: &Secrets, front: Front) -> (Gate, RawBackend, Receiver<(Request, Vec<u8>)>) {
    let secret = secrets.put("secret", "hush");
    let keys = |id| {
        format!(
            "s3: {{ access_key_file: {}, secret_key_file: {secret} }}",
            secrets.put(id, id)
        )
    };
    let (backend, arrived) = RawBackend::answering(OK);
    let setup = Setup::default()
        .front(front)
        .listener("s3: { domains: [store.test] }");
    let setup = setup.listener(&format!("clients: [{{ name: job, {} }}]", keys("job")));
    (
        setup
            .upstream(&format!("credentials: {{ {} }}", keys("gate")))
            .start(backend.port),
        backend,
        arrived,
    )
}

/// How the SDK of AWS signs a request.
#[derive(Clone, Copy)]
struct Signer {
    keys: [&'static str; 2],
    service: &'static str,
    age: i64,
    /// For a presigned URL.
    lifetime: Option<u64>,
    hash: &'static str,
}

const JOB: Signer = Signer {
    keys: ["job", "hush"],
    service: "s3",
    age: 0,
    lifetime: None,
    hash: HASH,
};
const URL: Signer = Signer {
    lifetime: Some(3600),
    hash: "UNSIGNED-PAYLOAD",
    ..JOB
};

impl Signer {
    fn ask(self, method: &str, target: &str) -> Ask {
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.expires_in = self.lifetime.map(Duration::from_secs);
        match self.lifetime {
            Some(_) => settings.signature_location = SignatureLocation::QueryParams,
            None => settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256,
        }
        let identity =
            aws_credential_types::Credentials::new(self.keys[0], self.keys[1], None, None, "").into();
        let time =
            SystemTime::try_from(jiff::Timestamp::now() - jiff::SignedDuration::from_secs(self.age)).unwrap();
        let params = SigningParams::builder()
            .identity(&identity)
            .region("eu")
            .name(self.service)
            .time(time);
        let body = SignableBody::Precomputed(self.hash.into());
        let request =
            SignableRequest::new(method, format!("http://store.test{target}"), [].into_iter(), body);
        let signed = sign(
            request.unwrap(),
            &params.settings(settings).build().unwrap().into(),
        )
        .unwrap();
        let mut request = http::Request::builder().uri(target).body(()).unwrap();
        signed.into_parts().0.apply_to_request_http1x(&mut request);
        let start = ask(method, &request.uri().to_string());
        request.headers().iter().fold(start, |ask, (name, value)| {
            ask.field(name.as_str(), value.to_str().unwrap())
        })
    }

    fn put(self) -> Ask {
        self.ask("PUT", "/b/k").body("v")
    }
}

fn url_of_version_2(method: &str, lifetime: i64) -> String {
    let end = jiff::Timestamp::now().as_second() + lifetime;
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"hush");
    let tag = hmac::sign(&key, format!("{method}\n\n\n{end}\n/b/k").as_bytes());
    format!(
        "/b/k?AWSAccessKeyId=job&Expires={end}&Signature={}",
        encoded(&BASE64_STANDARD.encode(tag))
    )
}

#[test]
fn the_gate_signs_only_what_the_client_has_signed_in_time() {
    let secrets = Secrets::folder();
    let (gate, _backend, arrived) = for_s3(&secrets, Front::Http1);
    let old = url_of_version_2("PUT", 600);
    for (request, code) in [
        (ask("PUT", "/b/k"), "AccessDenied"),
        (
            Signer {
                keys: ["job", "other"],
                ..JOB
            }
            .put(),
            "SignatureDoesNotMatch",
        ),
        (
            Signer {
                keys: ["gate", "hush"],
                ..JOB
            }
            .put(),
            "InvalidAccessKeyId",
        ),
        (
            Signer {
                service: "sts",
                ..JOB
            }
            .put(),
            "InvalidRequest",
        ),
        (Signer { age: 1000, ..JOB }.put(), "RequestTimeTooSkewed"),
        (Signer { age: -2000, ..URL }.put(), "RequestTimeTooSkewed"),
        (Signer { age: 3601, ..URL }.put(), "AccessDenied"),
        (
            Signer {
                lifetime: Some(604_801),
                ..URL
            }
            .put(),
            "InvalidRequest",
        ),
        (JOB.put().field("X-Amz-Copy-Source", "/hr/pay"), "AccessDenied"),
        (URL.put().field("x_amz_copy_source", "/hr/pay"), "AccessDenied"),
        (
            JOB.put().field("Connection", "x-amz-content-sha256"),
            "AccessDenied",
        ),
        (
            URL.put().field("x-amz-content-sha256", HASH),
            "SignatureDoesNotMatch",
        ),
        (ask("PUT", &url_of_version_2("PUT", -2)), "AccessDenied"),
        (ask("DELETE", &old), "SignatureDoesNotMatch"),
        (
            ask("PUT", &old).field("x-amz-copy-source", "/hr/pay"),
            "SignatureDoesNotMatch",
        ),
        (ask("PUT", &format!("{old}&acl")), "SignatureDoesNotMatch"),
        (ask("PUT", &format!("{old}&retention")), "InvalidRequest"),
        (
            ask("PUT", &format!("{old}&x-amz-acl=public-read")),
            "InvalidRequest",
        ),
    ] {
        let body = String::from_utf8(gate.send(request.clone().token(99)).body).unwrap();
        assert!(body.contains(&format!("<Code>{code}<")), "{request:?}: {body}");
    }
    let other_bucket = format!("PUT {old} HTTP/1.1\r\nHost: other.store.test\r\nFencing-Token: 9\r\n\r\n");
    let reply = crate::harness::gate::Conn::open(gate.port)
        .send(other_bucket)
        .reply();
    assert_eq!(reply.field("fencegate-login"), Some("malformed"));
    assert!(
        fences(&gate).is_empty()
            && arrived
                .try_iter()
                .all(|(request, _)| !request.target.contains("/b"))
    );
    gate.send(ask("PUT", &old).token(1)).assert_ok();
}

#[test]
fn a_signed_hash_reaches_the_store() {
    let secrets = Secrets::folder();
    for front in [Front::Http1, Front::Http2] {
        let (gate, _backend, arrived) = for_s3(&secrets, front);
        let in_url = Signer {
            hash: HASH,
            age: 3000,
            ..URL
        }
        .ask("PUT", &format!("/b/a%20b?X-Amz-Content-Sha256={HASH}"));
        for request in [JOB.put(), in_url.body("v")] {
            gate.send(request.token(1)).assert_ok();
            let (request, _) = arrived
                .iter()
                .find(|(request, _)| request.method == "PUT")
                .unwrap();
            assert_eq!(request.field("x-amz-content-sha256"), Some(HASH));
            assert!(
                request
                    .field("authorization")
                    .unwrap()
                    .contains("Credential=gate/")
            );
        }
    }
}

#[test]
fn a_token_beside_a_presigned_read_raises_nothing() {
    let secrets = Secrets::folder();
    let (gate, _backend, _arrived) = for_s3(&secrets, Front::Http1);
    gate.send(URL.ask("GET", "/b/k").token(99)).assert_ok();
    gate.send(ask("GET", &url_of_version_2("GET", 600)).token(99))
        .assert_ok();
    let reply = gate.send(URL.ask("HEAD", "/b/k").token(99).field("Fencegate-Claim", "PUT"));
    assert_eq!(reply.reason(), "not-allowed");
    assert!(fences(&gate).is_empty());
    gate.send(JOB.ask("GET", "/b/k").token(7)).assert_ok();
    assert_eq!(gate.send(URL.put().token(6)).reason(), "stale-token");
}
