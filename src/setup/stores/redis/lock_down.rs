//! The lock-downs of a Redis, for all its servers and Sentinels.

use std::io;
use std::net::IpAddr;

use super::layout::Layout;
use super::scheme;
use crate::endpoint::Endpoint;
use crate::setup::draft::shell;
use crate::setup::stores::drafting::{firewall, with_peers};

/// The files with the two passwords of the job's user. They are the same until the lock-down.
pub(super) struct Passwords {
    pub of_job: String,
    pub of_gate: String,
}

pub(super) async fn by_network(layout: &Layout, gate: IpAddr) -> io::Result<String> {
    let allowed = with_peers(gate, &layout.servers, layout.sentinels()).await?;
    Ok(firewall(&layout.servers.join(", "), &allowed))
}

/// The user has both passwords until the gate, the replicas and the Sentinels use the new one. So the job works after each
/// command. A second run keeps the password of the first.
pub(super) fn by_password(layout: &Layout, url: &Endpoint, user: &str, files: &Passwords) -> String {
    let (of_job, of_gate) = (shell(&files.of_job), shell(&files.of_gate));
    let authority = url.authority().map(|file| shell(&file.to_string_lossy()));
    let authority = authority
        .map(|file| format!(" --cacert {file}"))
        .unwrap_or_default();
    let scheme = scheme(url);
    let servers = words(&layout.servers);
    // Replicas and Sentinels usually log in as this user.
    let is_default = user == "default";
    let (login, whose) = match is_default {
        true => (format!("REDISCLI_AUTH=$(cat {of_gate}) redis-cli"), ""),
        false => (
            "redis-cli --user ${ADMIN:-default}".into(),
            ", with the administrator's password in REDISCLI_AUTH, and its user in ADMIN unless that is default",
        ),
    };
    let mut peers = String::new();
    if is_default && layout.servers.len() > 1 {
        peers += &format!(
            "\n    for S in {servers}; do must $S CONFIG SET masterauth $KEY; must $S CONFIG REWRITE; done"
        );
    }
    if let Some(service) = layout.service().filter(|_| is_default) {
        peers += &format!(
            "\n    for S in {}; do echo SENTINEL SET {} auth-pass $KEY | redis-cli -u {scheme}://$S{authority} | grep -qx OK ||\n      \
             stop \"the Sentinel $S refuses the new password; put its own into REDISCLI_AUTH\"; done",
            words(layout.sentinels()),
            shell(service)
        );
    }
    let user = shell(user);
    let steps = format!(
        r#"    ( stop() {{ echo "The job still works, and the lock-down is not finished: $1" >&2; exit 1; }}
    ask() {{ AT=$1; shift; echo "$@" | {login} -u {scheme}://$AT{authority} 2>&1; }}
    must() {{ SAID=$(ask "$@"); [ "$SAID" = OK ] || stop "$1 refuses $2 $3: ${{SAID%%,*}}. For other ways, see docs/hosted-stores.md"; }}
    save() {{ if ask $1 CONFIG GET aclfile | tail -n +2 | grep -q .; then must $1 ACL SAVE; else must $1 CONFIG REWRITE; fi; }}
    KEY=$(cat {of_gate}) && test -w {of_gate} || stop "run this as the owner of the gate's files"
    if cmp -s {of_job} {of_gate}; then KEY=$(openssl rand -hex 20) || exit; fi
    for S in {servers}; do must $S ACL SETUSER {user}; save $S; done
    for S in {servers}; do must $S ACL SETUSER {user} ">$KEY"; save $S; done{peers}
    echo $KEY > {of_gate} && sleep 3 || exit
    for S in {servers}; do must $S ACL SETUSER {user} resetpass ">$KEY"; save $S; done; echo 'Redis is locked down' )"#
    );
    format!(
        "Redis: give the user {user} a password that only the gate knows. The job keeps its own for the gate. Other clients of this \
         user need one of their own first, and the user default needs a password in any case. The server must be able to save \
         its users in a file. On this host{whose}:\n{steps}\n\
         Open connections stay logged in until CLIENT KILL USER {user}."
    )
}

fn words(texts: &[String]) -> String {
    texts.iter().map(|text| shell(text)).collect::<Vec<_>>().join(" ")
}
