//! The part of `fencegate init` for Redis: alone, with Sentinel or as a cluster. It adds to the draft (the configuration
//! that `init` will write) the listeners, their rules, and the *lock-down*: the steps that close Redis to direct
//! writes of the job (the user's program). One resource covers all databases of the store.
//!
//! The gate has two password files. It checks the job's login against the first, and logs in as the job's user
//! with the second. The lock-down then changes the password in Redis and in the second file. A hosted server
//! allows no such change, so a firewall closes it.

use std::io;

use super::lock_down;
use super::scheme;
use super::topology::{ACL_RIGHTS_HINT, RedisTopology, open};
use crate::base::context::ContextError;
use crate::clients::connect;
use crate::clients::redis::PASSWORD;
use crate::endpoint::Endpoint;
use crate::locks::random_id;
use crate::setup::draft::{ConfigDraft, RuleTarget, TrialRead, Yaml, shell_quote, yaml};
use crate::setup::stores::drafting::{any_password_error, check_store, grouped, upstream_tls};
use crate::setup::stores::lock_down_options::LockDownDirection;

/// Adds the URLs of one server to the draft. A listener logs in as one user, so each user gets its own listener.
pub(super) async fn add(draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
    for urls in grouped(urls.iter().copied(), |url| user_of(url)) {
        add_user(draft, &urls).await?;
    }
    Ok(())
}

async fn add_user(draft: &mut ConfigDraft, urls: &[&Endpoint]) -> io::Result<()> {
    let url = urls[0];
    check_store(url, "key").await?;
    let topology = RedisTopology::find(url, url.master_name.clone()).await?;
    let known = known_resource(draft, url, &topology).await?;
    let name = draft.unique_name("redis");
    let logins = match checked_password(url, &topology).await? {
        Some(password) => RedisLoginKeys::with_password(draft, &name, url, &password)?,
        None => RedisLoginKeys::without_password(draft, &name, url)?,
    };
    let is_by_network = logins.job_password_file.is_none() || draft.locks_down_network(topology.is_hosted);
    let mut upstream = logins.upstream;
    if let Some(password) = topology.password_of_sentinels() {
        let file = draft.add_secret(&format!("{name}-sentinel-password"), password)?;
        upstream = upstream.and(yaml! { sentinel_username: url.login().user, sentinel_password_file: file });
    }
    let server = RuleTarget::server(url, topology.id.as_deref());
    let resource = known.unwrap_or_else(|| draft.choose_resource(format!("{name}/keys"), &server));
    let user = url.login().user.unwrap_or_default();
    for (at, server) in topology.upstreams(url)?.into_iter().enumerate() {
        let own = if at == 0 {
            name.clone()
        } else {
            draft.unique_name(&name)
        };
        let tls = upstream_tls(draft, url)?;
        let tls = match server.certified_name {
            Some(name) => Some(tls.unwrap_or(yaml! {}).with("server_name", name)),
            None => tls,
        };
        let keys = yaml! { protocol: "redis" }.and(draft.lock_down_key(is_by_network)).and(yaml! {
            clients: logins.clients.clone(),
            upstream: yaml! { url: server.url }.and(upstream.clone()).with("tls", tls),
            limits: yaml! { stop_waits_for_sessions: "true" },
            rules: vec![yaml! { name: "job", match: yaml! {}, resource: &*resource, token: yaml! { connection: "true" } }],
        });
        let listener = draft.add_listener(&own, 6380, keys);
        for url in urls.iter().filter(|_| at == 0) {
            draft.add_via("REDIS_URL", url, &listener, &user);
        }
        if let Err(error) = connect(&server.direct).await {
            let node = server.direct.address();
            draft.steps.add_note(format!(
                "Warning: {node} can't be reached, so its listener is not tried: {error}."
            ));
            continue;
        }
        draft.trial_reads.push(TrialRead {
            listener: own,
            via: draft.url_at(&listener, url, &user),
            store: server.direct,
            host: None,
        });
    }
    match logins.job_password_file.filter(|_| !is_by_network) {
        Some(file) => close_by_password(draft, url, &topology, &name, &file)?,
        None => close_by_network(draft, url, &topology).await?,
    }
    draft
        .steps
        .found
        .push(format!("{} at {}", topology.kind, topology.servers.join(", ")));
    Ok(())
}

/// The resource that the existing file has for this server, under another user of the same job. It is an error if the
/// file has the server for another job, or for this user.
async fn known_resource(
    draft: &ConfigDraft,
    url: &Endpoint,
    topology: &RedisTopology,
) -> io::Result<Option<String>> {
    let addresses = [&topology.servers[..], topology.sentinels(), &[url.address()]].concat();
    let mut resource = None;
    for listener in draft
        .existing
        .listeners_at(url.protocol, &addresses, topology.service())
        .await
    {
        for rule in listener.fenced_rules() {
            if !draft.owns(&rule.owner) {
                let what =
                    "this server, whose keys and databases are one resource because of FLUSHALL and scripts";
                return Err(listener.shared_data_error(rule, what, "Give the job another server"));
            }
            let logins = [&listener.upstream["credentials"], &listener.upstream];
            if logins
                .iter()
                .find_map(|login| login["username"].as_str())
                .unwrap_or("default")
                == user_of(url)
            {
                return Err(listener.already_fenced_error(rule, "this server"));
            }
            resource = rule.resource().map(str::to_owned);
        }
    }
    Ok(resource)
}

fn close_by_password(
    draft: &mut ConfigDraft,
    url: &Endpoint,
    topology: &RedisTopology,
    listener: &str,
    job_password_file: &str,
) -> io::Result<()> {
    // Nodes that are known only by address are not listed: `verify` would look for that address in their certificate.
    let has_names = topology
        .upstreams(url)?
        .iter()
        .all(|one| one.certified_name.is_none());
    let servers = if has_names {
        topology.servers.clone()
    } else {
        vec![url.address()]
    };
    let step = lock_down::by_password(&user_of(url), LockDownDirection::Close, &draft.run_line(listener));
    draft.steps.stores.push(store_url(url, &servers));
    draft.steps.add_lock_down(step);
    draft.steps.add_risk(format!(
        "Redis: a new password at the store opens it again. Change the job's password only in {job_password_file}."
    ));
    Ok(())
}

async fn close_by_network(
    draft: &mut ConfigDraft,
    url: &Endpoint,
    topology: &RedisTopology,
) -> io::Result<()> {
    // To `verify`, a server behind a firewall looks like a mistyped address. It can rule out a typo only for the
    // server that is the gate's upstream.
    let others = match topology.servers.len() {
        1 => String::new(),
        _ => format!(
            "\nStep 5 tries one server. On a host of the job, this must say open before the lock-down, and closed after it:\n    \
             fencegate bypass --store {}",
            shell_quote(&store_url(url, &topology.servers))
        ),
    };
    draft.lock_down_by_address(lock_down::firewall(topology).close_from_here(url).await? + &others);
    draft.steps.stores.push(store_url(url, &topology.servers[..1]));
    draft.steps.closes_server = true;
    Ok(())
}

/// The keys of a listener that depend on the job's login.
struct RedisLoginKeys {
    clients: Vec<Yaml>,
    upstream: Yaml,
    /// The path of the file with the job's password.
    job_password_file: Option<String>,
}

impl RedisLoginKeys {
    fn with_password(
        draft: &mut ConfigDraft,
        name: &str,
        url: &Endpoint,
        password: &str,
    ) -> io::Result<RedisLoginKeys> {
        let user = &*user_of(url);
        let of_job = draft.add_secret(&format!("{name}-job-password"), password)?;
        let of_gate = draft.add_secret(&format!("{name}-password"), password)?;
        draft.add_login_risk();
        draft.steps.add_note(
            "Redis: the gate refuses DEBUG, MONITOR, REPLICAOF, and most of ACL, CONFIG, MODULE and SLOWLOG.",
        );
        draft.steps.add_note(match draft.options.is_for_unit {
            true => {
                "Redis: if the job takes its password from the URL, add ${REDISCLI_AUTH} to that of `via`."
            }
            false => "Redis: if the job takes its password from the URL, add it to that of --via.",
        });
        Ok(RedisLoginKeys {
            clients: vec![yaml! { name: "job", username: user, password_file: &*of_job }],
            upstream: yaml! { credentials: yaml! { username: user, password_file: &*of_gate } },
            job_password_file: Some(of_job),
        })
    }

    fn without_password(draft: &mut ConfigDraft, name: &str, url: &Endpoint) -> io::Result<RedisLoginKeys> {
        draft.add_no_login_risk(&url.address(), "the job has no password");
        draft.steps.is_anonymous = true;
        draft.steps.without_password.push(url.address());
        let upstream = match url.login().user {
            // The gate needs a login for its own commands. A user without a password accepts any password.
            Some(user) => {
                yaml! { username: user, password_file: draft.add_secret(&format!("{name}-password"), &random_id())? }
            }
            None => yaml! {},
        };
        Ok(RedisLoginKeys {
            clients: Vec::new(),
            upstream,
            job_password_file: None,
        })
    }
}

/// The job's password, after a check that the server demands it. `None` if the server needs no password.
async fn checked_password(url: &Endpoint, topology: &RedisTopology) -> io::Result<Option<String>> {
    let mut server = open(url, &topology.servers[0]).await?;
    let user = user_of(url);
    let takes_any = server.command(&["AUTH", &user, &random_id()]).await.is_ok();
    match (&server.password, takes_any) {
        (Some(_), true) => return Err(any_password_error("replace nopass in the ACL of the job's user")),
        (None, false) if url.login().user.is_some() => {
            return Err(io::Error::other(format!(
                "Redis refuses the login of {user}; put its password into {PASSWORD}"
            )));
        }
        _ => {}
    }
    let counted = server.command(&["COMMAND", "COUNT"]).await;
    counted.map_err(|error| ContextError::hint_only(error, ACL_RIGHTS_HINT))?;
    Ok(server.password)
}

/// The value of `--store` for these servers.
fn store_url(url: &Endpoint, servers: &[String]) -> String {
    format!("{}://{}{}", scheme(url), servers.join(","), url.query_for_job())
}

fn user_of(url: &Endpoint) -> String {
    url.login().user.unwrap_or("default".into())
}
