//! Checks that the store refuses a direct write: `bypass` at the gate's place, with the login that the gate got.

use super::findings::{OTHER_ADDRESS, Outcome};
use super::place::Place;
use crate::base::percent::encoded;
use crate::base::url::Parts;
use crate::cli::bypass::{self, Verdict};
use crate::clients::http::target;
use crate::endpoint::Endpoint;

pub(super) async fn check(place: &Place, anonymous: bool) -> Outcome {
    let Some(store) = &place.store else {
        return Outcome::NotChecked("name the store's own address with --store".into());
    };
    let prefix = place
        .name
        .rsplit_once("fencegate_verify_")
        .map_or("", |(prefix, _)| prefix);
    let (mut worst, mut has_upstream) = (Outcome::Ok(String::new()), false);
    for server in &store.servers {
        let address = server.address();
        let url = format!(
            "{}://{}{address}{}{}",
            server.family(),
            login(server, &place.gates[0].url),
            target(&place.path),
            authority(&store.text)
        );
        let verdict = bypass::attempt(&url, prefix, anonymous, !server.checks_certificate()).await;
        let is_upstream = place.leads_to(server).await;
        has_upstream |= is_upstream;
        worst = worst.max(match (verdict.unwrap_or_else(Verdict::Unknown), is_upstream) {
            (Verdict::Gate, _) => Outcome::Fails(format!(
                "{address} is a gate; give --store the address in its upstream.url"
            )),
            (Verdict::Open(why), _) => Outcome::Fails(format!(
                "{address} is open: {why}. Lock it down, as `fencegate init` or docs/lock-down.md says. \
                     A lock-down by address can't stop a job on the gate's host"
            )),
            (Verdict::Unknown(why), _) => Outcome::NotChecked(format!("{address}: {why}")),
            (Verdict::Unreachable(why), false) => {
                Outcome::NotChecked(format!("{why}, and the gate's upstream.url is another address"))
            }
            (Verdict::Unreachable(why), true) => {
                Outcome::Ok(format!("{why}, and that is the gate's upstream"))
            }
            (Verdict::Closed(why), _) => Outcome::Ok(why),
        });
    }
    match worst {
        Outcome::Ok(why) if !has_upstream => Outcome::Ok(format!("{why}. {OTHER_ADDRESS}")),
        other => other,
    }
}

/// `USER:PASSWORD@`. What the store's URL lacks comes from the gate's.
fn login(store: &Endpoint, gate: &Endpoint) -> String {
    let (own, of_job) = (store.login(), gate.login());
    let (user, password) = match store.has_login() && own.user != of_job.user {
        true => (own.user, own.password),
        false => (of_job.user, of_job.password.or(own.password)),
    };
    match (encoded(&user.unwrap_or_default()), password) {
        (user, Some(password)) => format!("{user}:{}@", encoded(&password)),
        (user, None) if user.is_empty() => user,
        (user, None) => user + "@",
    }
}

/// Of an application's options, `bypass` needs only the authority for TLS.
fn authority(url: &str) -> String {
    let mut options = Parts::split(url).into_iter().flat_map(|parts| parts.options());
    let found = options.find(|(name, _)| matches!(*name, "sslrootcert" | "ssl-ca" | "ssl_ca"));
    found
        .map(|(name, file)| format!("?{}={file}", name.replace('_', "-")))
        .unwrap_or_default()
}
