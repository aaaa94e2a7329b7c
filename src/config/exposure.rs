//! Warns of listeners that give a client more power than it would have at the store itself. For example, a client
//! without a password could use the gate's login, or could shut out the lock holder with a high fencing token.
//!
//! These checks run after all listeners are read. Each warning includes the configuration lines that fix it. The gate
//! "lends" its login, certificate or address if the store takes any client for the gate because of it.

use serde_json::Value as Json;

use super::listener::{CheckedListener, ListenerConfig};
use super::reader::{ConfigReader, assemble, entries};
use super::split_paths::SplitPathCheck;

/// A listener, with the values of its keys as JSON.
struct ExaminedListener<'c> {
    listener: &'c ListenerConfig,
    keys: &'c Json,
}

pub(super) fn check<S>(reader: &mut ConfigReader, listeners: &[CheckedListener<S>]) {
    let shown = assemble(&reader.shown);
    let all = listeners.iter().zip(entries(&shown["listeners"]));
    let all: Vec<_> = all
        .map(|(one, keys)| ExaminedListener {
            listener: &one.listener,
            keys,
        })
        .collect();
    let mut paths = SplitPathCheck::new(&shown["locks"]);
    for (at, one) in all.iter().enumerate() {
        let warnings = [
            one.warning_about_lent_login(),
            one.warning_about_lent_certificate(),
            one.warning_about_unchecked_tokens(),
            one.warning_about_lent_address(),
            one.warning_about_any_account(),
            one.warning_about_split_server(&all[..=at]),
        ];
        for warning in warnings.into_iter().flatten() {
            let message = format!("listener {:?}: {warning}", one.listener.name);
            reader.warn(one.listener.places.at, message);
        }
        // A command that only looks at a gate must still be able to read the file that this gate runs on.
        if let Some(problem) = paths.problem(one.keys).filter(|_| !reader.is_for_client) {
            let message = format!("listener {:?}: {problem}", one.listener.name);
            reader.problem(one.listener.places.at, message);
        }
    }
}

impl ExaminedListener<'_> {
    fn warning_about_lent_login(&self) -> Option<String> {
        let credentials = self.keys["upstream"].get("credentials")?;
        let policy = match credentials.get("s3") {
            Some(_) => ", and give the gate's user no right that the job lacks",
            None => "",
        };
        (!self.identifies_clients()).then(|| {
            format!(
                "the gate logs in for its clients and checks no login, so they need no password; add {}{policy}",
                self.suggested_clients_entry()
            )
        })
    }

    fn warning_about_lent_certificate(&self) -> Option<String> {
        self.keys["upstream"]["tls"].get("cert_file")?;
        (!self.identifies_clients()).then(|| {
            "the gate shows its certificate for clients that have none; add `tls: { cert_file: FILE, key_file: FILE, \
             client_ca_file: FILE }`, and to each rule `allow: { client_cert: CN=NAME }`"
                .into()
        })
    }

    fn warning_about_unchecked_tokens(&self) -> Option<String> {
        let is_unchecked = matches!(self.listener.protocol, "http" | "redis")
            && self.keys["upstream"].get("credentials").is_none()
            && self.looks_like_production()
            && self.accepts_any_host();
        is_unchecked.then(|| {
            format!(
                "a client that may not write to the store can still send a high token, and shut out the holder; add {}, or if \
                 the gate can't check the login, {SUGGESTED_ALLOW_ENTRY}",
                self.suggested_clients_entry()
            )
        })
    }

    fn warning_about_lent_address(&self) -> Option<String> {
        (self.is_database() && self.binds_beyond_loopback() && self.accepts_any_host()).then(|| {
            format!(
                "each host can connect, and the server takes it for the gate's host; add {SUGGESTED_ALLOW_ENTRY}, and let the server ask that \
                 host for passwords{}", if self.listener.protocol == "postgres" { ", which `require_password: true` under upstream checks" } else { "" }
            )
        })
    }

    fn warning_about_any_account(&self) -> Option<String> {
        let rule = self
            .fencing_rules()
            .find(|rule| user(rule).is_none() && rule.get("allow").is_none())?;
        (self.is_database() && self.looks_like_production() && !self.identifies_clients()).then(|| {
            format!(
                "rule {} takes each account, so one without grants can send a high token, and shut out the holder; add \
                 `user: NAME` to its match",
                rule["name"]
            )
        })
    }

    /// Warns if two rules give the databases of one MySQL server different resources. A session can write to every
    /// database of its account, so it could bypass the other resource's token check. `so_far` ends with this listener.
    fn warning_about_split_server(&self, so_far: &[ExaminedListener<'_>]) -> Option<String> {
        let has_same_upstream =
            |other: &&ExaminedListener<'_>| other.listener.upstream.url == self.listener.upstream.url;
        let looks_like_production = self.looks_like_production();
        let mut own = self.rules_by_database().take_while(|_| looks_like_production);
        let (rule, other) = own.find_map(|rule| {
            let mut others = so_far
                .iter()
                .filter(has_same_upstream)
                .flat_map(ExaminedListener::rules_by_database);
            let shares_account =
                |other: &Json| user(rule).zip(user(other)).is_none_or(|(one, two)| one == two);
            let other =
                others.find(|other| other["resource"] != rule["resource"] && shares_account(other))?;
            Some((rule, other))
        })?;
        Some(format!(
            "a session for the resource {own} can also write to the database of {other}, where no new holder waits for it; \
             give rule {name} `resource: {other}` and remove any entry of locks for {own}, or match accounts that each have one database",
            own = rule["resource"],
            other = other["resource"],
            name = rule["name"],
        ))
    }

    /// The fencing rules of a MySQL listener that match one database and name a resource.
    fn rules_by_database(&self) -> impl Iterator<Item = &Json> {
        let rules = self
            .fencing_rules()
            .take_while(|_| self.listener.protocol == "mysql");
        let named =
            rules.filter(|rule| rule["match"]["database"].is_string() && rule["resource"].is_string());
        named.take(COMPARED_RULES_MAX)
    }

    fn fencing_rules(&self) -> impl Iterator<Item = &Json> {
        entries(&self.keys["rules"]).filter(|rule| rule["action"] == "fence" && rule["mode"] == "enforce")
    }

    fn identifies_clients(&self) -> bool {
        self.listener.access.checks_logins() || self.keys["tls"].get("client_ca_file").is_some()
    }

    fn accepts_any_host(&self) -> bool {
        !self.identifies_clients()
            && self.listener.access.hosts.is_none()
            && self.fencing_rules().any(|rule| rule.get("allow").is_none())
    }

    /// Whether the listener seems to be in real use. A listener on loopback counts as an experiment, unless it has the
    /// rule that `fencegate init` writes for a real job.
    fn looks_like_production(&self) -> bool {
        self.binds_beyond_loopback() || self.fencing_rules().any(|rule| rule["name"] == "job")
    }

    fn binds_beyond_loopback(&self) -> bool {
        !self.listener.bind.ip().to_canonical().is_loopback()
    }

    fn is_database(&self) -> bool {
        matches!(self.listener.protocol, "postgres" | "mysql")
    }

    /// The `clients` entry that a warning suggests for this listener.
    fn suggested_clients_entry(&self) -> String {
        let is_s3 = self.keys["errors"] == "s3" || self.keys["upstream"]["credentials"].get("s3").is_some();
        let login = match self.listener.protocol {
            "redis" => "username: USER, password_file: FILE",
            _ if is_s3 => "s3: { access_key_file: FILE, secret_key_file: FILE }",
            _ => "basic: { username: USER, password_file: FILE }",
        };
        format!("`clients: [{{ name: job, {login} }}]` with the job's own login")
    }
}

fn user(rule: &Json) -> Option<&str> {
    rule["match"]["user"].as_str()
}

const SUGGESTED_ALLOW_ENTRY: &str = "`allow: { cidr: [NETWORK] }` with the job's hosts";
/// The most rules of a listener that are compared. The check compares each pair, so its time is quadratic.
const COMPARED_RULES_MAX: usize = 64;
