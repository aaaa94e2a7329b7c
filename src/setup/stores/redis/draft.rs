//! Redis alone, with Sentinel or as a cluster. One resource covers all its databases.
//!
//! The gate checks the job's password, and logs in as the job's user with a second file, which the lock-down changes. A hosted
//! server allows no such change, and is closed by its network.

use std::io;

use super::layout::{Layout, RIGHTS, open};
use super::lock_down;
use super::scheme;
use crate::clients::connect;
use crate::clients::redis::PASSWORD;
use crate::endpoint::Endpoint;
use crate::locks::random_id;
use crate::setup::draft::{Draft, Target, TrialRead, Yaml, shell, yaml};
use crate::setup::stores::drafting::{check_store, grouped, takes_any_password, upstream_tls};
use crate::setup::stores::request::Direction;

/// The URLs have the same server. A listener logs in as one user, so each user gets its own.
pub(super) async fn add(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    for urls in grouped(urls.iter().copied(), |url| user_of(url)) {
        add_user(draft, &urls).await?;
    }
    Ok(())
}

async fn add_user(draft: &mut Draft, urls: &[&Endpoint]) -> io::Result<()> {
    let url = urls[0];
    check_store(url, "key").await?;
    let layout = Layout::find(url, url.master_name.clone()).await?;
    let known = known_resource(draft, url, &layout).await?;
    let name = draft.unique("redis");
    let logins = match checked_password(url, &layout).await? {
        Some(password) => Logins::with_password(draft, &name, url, &password)?,
        None => Logins::without_password(draft, &name, url)?,
    };
    let is_by_network = logins.file_of_job.is_none() || draft.locks_down_network(layout.is_hosted);
    let mut upstream = logins.upstream;
    if let Some(password) = layout.password_of_sentinels() {
        let file = draft.secret(&format!("{name}-sentinel-password"), password)?;
        upstream = upstream.and(yaml! { sentinel_username: url.login().user, sentinel_password_file: file });
    }
    let server = Target::server(url, layout.id.as_deref());
    let resource = known.unwrap_or_else(|| draft.resource(format!("{name}/keys"), &server));
    let user = url.login().user.unwrap_or_default();
    for (at, server) in layout.upstreams(url)?.into_iter().enumerate() {
        let own = if at == 0 {
            name.clone()
        } else {
            draft.unique(&name)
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
        let listener = draft.listener(&own, 6380, keys);
        for url in urls.iter().filter(|_| at == 0) {
            draft.via("REDIS_URL", url, &listener, &user);
        }
        if let Err(error) = connect(&server.direct).await {
            let node = server.direct.address();
            draft.steps.note(format!(
                "Warning: {node} can't be reached, so its listener is not tried: {error}."
            ));
            continue;
        }
        draft.ways.push(TrialRead {
            listener: own,
            via: draft.url_at(&listener, url, &user),
            store: server.direct,
            host: None,
        });
    }
    match logins.file_of_job.filter(|_| !is_by_network) {
        Some(file) => close_by_password(draft, url, &layout, &name, &file)?,
        None => close_by_network(draft, url, &layout).await?,
    }
    draft
        .steps
        .found
        .push(format!("{} at {}", layout.kind, layout.servers.join(", ")));
    Ok(())
}

/// The resource that the file has for this server, if another user of the same job has it.
async fn known_resource(draft: &Draft, url: &Endpoint, layout: &Layout) -> io::Result<Option<String>> {
    let addresses = [&layout.servers[..], layout.sentinels(), &[url.address()]].concat();
    let mut resource = None;
    for listener in draft
        .existing
        .at(url.protocol, &addresses, layout.service())
        .await
    {
        for rule in listener.fenced() {
            if !draft.owns(&rule.owner) {
                let what =
                    "this server, whose keys and databases are one resource because of FLUSHALL and scripts";
                return Err(listener.shared(rule, what, "Give the job another server"));
            }
            let logins = [&listener.upstream["credentials"], &listener.upstream];
            if logins
                .iter()
                .find_map(|login| login["username"].as_str())
                .unwrap_or("default")
                == user_of(url)
            {
                return Err(listener.has_already(rule, "this server"));
            }
            resource = rule.resource().map(str::to_owned);
        }
    }
    Ok(resource)
}

fn close_by_password(
    draft: &mut Draft,
    url: &Endpoint,
    layout: &Layout,
    listener: &str,
    file_of_job: &str,
) -> io::Result<()> {
    // `verify` would look for a node's address in its certificate.
    let has_names = layout
        .upstreams(url)?
        .iter()
        .all(|one| one.certified_name.is_none());
    let servers = if has_names {
        layout.servers.clone()
    } else {
        vec![url.address()]
    };
    let step = lock_down::by_password(&user_of(url), Direction::Close, &draft.run_line(listener));
    draft.steps.stores.push(store_url(url, &servers));
    draft.steps.lock_down(step);
    draft.steps.risk(format!(
        "Redis: a new password at the store opens it again. Change the job's password only in {file_of_job}."
    ));
    Ok(())
}

async fn close_by_network(draft: &mut Draft, url: &Endpoint, layout: &Layout) -> io::Result<()> {
    // Behind a firewall, `verify` can tell only the gate's own upstream from a mistyped address.
    let others = match layout.servers.len() {
        1 => String::new(),
        _ => format!(
            "\nStep 5 tries one server. On a host of the job, this must say open before the lock-down, and closed after it:\n    \
             fencegate bypass --store {}",
            shell(&store_url(url, &layout.servers))
        ),
    };
    draft.lock_down_by_address(lock_down::firewall(layout).close_from_here(url).await? + &others);
    draft.steps.stores.push(store_url(url, &layout.servers[..1]));
    draft.steps.closes_server = true;
    Ok(())
}

/// The keys that depend on the job's login.
struct Logins {
    clients: Vec<Yaml>,
    upstream: Yaml,
    /// It has the job's password.
    file_of_job: Option<String>,
}

impl Logins {
    fn with_password(draft: &mut Draft, name: &str, url: &Endpoint, password: &str) -> io::Result<Logins> {
        let user = &*user_of(url);
        let of_job = draft.secret(&format!("{name}-job-password"), password)?;
        let of_gate = draft.secret(&format!("{name}-password"), password)?;
        draft.note_login();
        draft.steps.note(
            "Redis: the gate refuses DEBUG, MONITOR, REPLICAOF, and most of ACL, CONFIG, MODULE and SLOWLOG.",
        );
        draft.steps.note(match draft.wishes.is_for_unit {
            true => {
                "Redis: if the job takes its password from the URL, add ${REDISCLI_AUTH} to that of `via`."
            }
            false => "Redis: if the job takes its password from the URL, add it to that of --via.",
        });
        Ok(Logins {
            clients: vec![yaml! { name: "job", username: user, password_file: &*of_job }],
            upstream: yaml! { credentials: yaml! { username: user, password_file: &*of_gate } },
            file_of_job: Some(of_job),
        })
    }

    fn without_password(draft: &mut Draft, name: &str, url: &Endpoint) -> io::Result<Logins> {
        draft.note_no_login(&url.address(), "the job has no password");
        draft.steps.is_anonymous = true;
        draft.steps.without_password.push(url.address());
        let upstream = match url.login().user {
            // For the gate's own questions. A user without a password takes any.
            Some(user) => {
                yaml! { username: user, password_file: draft.secret(&format!("{name}-password"), &random_id())? }
            }
            None => yaml! {},
        };
        Ok(Logins {
            clients: Vec::new(),
            upstream,
            file_of_job: None,
        })
    }
}

/// The job's password, if the server needs one.
async fn checked_password(url: &Endpoint, layout: &Layout) -> io::Result<Option<String>> {
    let mut server = open(url, &layout.servers[0]).await?;
    let user = user_of(url);
    let takes_any = server.ask(&["AUTH", &user, &random_id()]).await.is_ok();
    match (&server.password, takes_any) {
        (Some(_), true) => return Err(takes_any_password("replace nopass in the ACL of the job's user")),
        (None, false) if url.login().user.is_some() => {
            return Err(io::Error::other(format!(
                "Redis refuses the login of {user}; put its password into {PASSWORD}"
            )));
        }
        _ => {}
    }
    let counted = server.ask(&["COMMAND", "COUNT"]).await;
    counted.map_err(|error| io::Error::other(format!("{error}{RIGHTS}")))?;
    Ok(server.password)
}

/// The value of `--store` for these servers.
fn store_url(url: &Endpoint, servers: &[String]) -> String {
    format!("{}://{}{}", scheme(url), servers.join(","), url.query_for_job())
}

fn user_of(url: &Endpoint) -> String {
    url.login().user.unwrap_or("default".into())
}
