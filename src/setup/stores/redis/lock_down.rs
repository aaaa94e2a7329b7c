//! The *lock-down* of Redis, which `init` and `lock-down` print. It closes all servers of a Redis to direct writes of
//! the job (the user's program): by password, or else by a firewall.
//!
//! A Redis ACL can't name an address. So the job's user gets a new password that only the gate knows, and
//! `password.sh` makes that change. The user keeps its rights, and the job's own password then works only at the
//! gate.

use std::io;

use serde_json::Value;

use super::topology::RedisTopology;
use crate::base::lock_down::LockDown;
use crate::clients::redis::PASSWORD;
use crate::clients::variable;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::stores::drafting::read_secret_file;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions};
use crate::setup::stores::step::{LockDownStep, script};

/// A Redis user that appears twice in a listener: the job logs in to the gate as this user, and the gate to Redis.
struct RedisAccount<'l> {
    user: &'l str,
    /// The files with the job's password and with the gate's. Both have the same password until the lock-down.
    job_password_file: &'l str,
    gate_password_file: &'l str,
}

pub(super) async fn of_listener(
    listener: &ExistingListener,
    url: &Endpoint,
    options: &LockDownOptions,
) -> io::Result<LockDownStep> {
    let found = find_topology(listener, url).await;
    let is_hosted = found.as_ref().is_ok_and(|topology| topology.is_hosted);
    let is_by_network = listener
        .lock_down
        .map_or(is_hosted, |kind| kind == LockDown::Network);
    let Some(account) = RedisAccount::of(listener).filter(|_| !is_by_network) else {
        return firewall(&found?).step(url, options).await;
    };
    // Each node of a cluster has its own listener.
    let has_account = |one: &&ExistingListener| {
        RedisAccount::of(one).is_some_and(|own| own.gate_password_file == account.gate_password_file)
    };
    let nodes = Vec::from_iter(options.existing.listeners().iter().filter(has_account));
    let mut servers = match found {
        Ok(topology) => firewall(&topology),
        Err(error) if url.master_name.is_some() => return Err(error),
        // Perhaps no file has the store's present password. The script still works, because it logs in as the
        // administrator.
        Err(_) => Firewall {
            servers: nodes
                .iter()
                .map(|node| Ok(node.store()?.address()))
                .collect::<io::Result<_>>()?,
            sentinels: Vec::new(),
        },
    };
    servers.servers.sort();
    servers.sentinels.sort();
    Ok(LockDownStep {
        text: by_password(account.user, options.direction, &options.run_line(&nodes[0].name)),
        script: Some(account.script(listener, url, &servers, options)),
    })
}

pub(super) fn firewall(topology: &RedisTopology) -> Firewall {
    Firewall {
        servers: topology.servers.clone(),
        sentinels: topology.sentinels().to_vec(),
    }
}

pub(super) fn by_password(user: &str, direction: LockDownDirection, run_line: &str) -> String {
    let what = match direction {
        LockDownDirection::Close => "a password that only the gate knows",
        LockDownDirection::Open => "the job's password again",
    };
    let login = match user {
        "default" => "",
        _ => ", with an administrator in ADMIN and its password in REDISCLI_AUTH",
    };
    format!("Redis: give the user {user} {what}. On this host{login}:\n{run_line}")
}

/// Discovers the topology. It tries each login that the listener has, because after a change at the store the first
/// one may be refused.
async fn find_topology(listener: &ExistingListener, url: &Endpoint) -> io::Result<RedisTopology> {
    let upstream = &listener.upstream;
    let login = |keys: &Value, user: &str, file: &str| {
        let password = read_secret_file(keys[file].as_str()?).ok()?;
        Some(url.with_login(keys[user].as_str().unwrap_or_default(), Some(&password)))
    };
    let of_sentinels = login(upstream, "sentinel_username", "sentinel_password_file");
    let others = [&upstream["credentials"], upstream]
        .into_iter()
        .chain(listener.writers());
    let others = others.filter_map(|keys| login(keys, "username", "password_file"));
    for url in of_sentinels.into_iter().chain(others) {
        if let Ok(topology) = RedisTopology::find(&url, url.master_name.clone()).await {
            return Ok(topology);
        }
    }
    let as_admin = url.with_login(
        &variable("ADMIN").unwrap_or_default(),
        variable(PASSWORD).as_deref(),
    );
    RedisTopology::find(&as_admin, url.master_name.clone()).await
}

impl RedisAccount<'_> {
    fn of(listener: &ExistingListener) -> Option<RedisAccount<'_>> {
        let own = &listener.upstream["credentials"];
        let client = listener
            .writers()
            .find(|client| user_in(client) == user_in(own))?;
        Some(RedisAccount {
            user: user_in(own),
            job_password_file: client["password_file"].as_str()?,
            gate_password_file: own["password_file"].as_str()?,
        })
        .filter(|account| account.job_password_file != account.gate_password_file)
    }

    fn script(
        &self,
        listener: &ExistingListener,
        url: &Endpoint,
        all: &Firewall,
        options: &LockDownOptions,
    ) -> String {
        let upstream = &listener.upstream;
        let authority = url.authority().unwrap_or_default();
        // The script keeps the gate's password if it matches this pattern. A password without the prefix
        // can't be told from an earlier password of the job. With several gates, such a password is
        // kept all the same, because the other gates would not learn of a new one.
        let form_to_keep = match options.existing.may_have_several_gates() {
            true => "(fencegate-)?[0-9a-f]{40}",
            false => "fencegate-[0-9a-f]{40}",
        };
        let variables = [
            ("NAME", self.user),
            ("FILE_OF_JOB", self.job_password_file),
            ("FILE_OF_GATE", self.gate_password_file),
            ("FORM_TO_KEEP", form_to_keep),
            (
                "SCHEME",
                if url.checks_certificate() {
                    "rediss"
                } else {
                    "redis"
                },
            ),
            ("CA_FILE", &authority.to_string_lossy()),
            ("SERVERS", &all.servers.join(" ")),
            ("SENTINELS", &all.sentinels.join(" ")),
            ("SERVICE", url.master_name.as_deref().unwrap_or_default()),
            (
                "SENTINEL_USER",
                upstream["sentinel_username"].as_str().unwrap_or("default"),
            ),
            (
                "FILE_OF_SENTINELS",
                upstream["sentinel_password_file"].as_str().unwrap_or_default(),
            ),
        ];
        let step = match options.direction {
            LockDownDirection::Close => "close",
            LockDownDirection::Open => "open",
        };
        script(ABOUT, &variables, &[step.into()], include_str!("password.sh"))
    }
}

fn user_in(keys: &Value) -> &str {
    keys["username"].as_str().unwrap_or("default")
}

const ABOUT: &str = "Changes the password of the job's user in Redis, and in the gate's file. You can run it again at any time.\n\
    Unless that user is default, put an administrator into ADMIN, and its password into REDISCLI_AUTH.";
