//! Redis alone, with Sentinel or as a cluster. One resource covers all its databases.
//!
//! An ACL can't name an address. So the gate checks the job's password and logs in as the job's user, and the lock-down
//! gives that user a password that only the gate knows.

use std::io;

use super::layout::{Layout, RIGHTS, open};
use super::scheme;
use crate::clients::redis::PASSWORD;
use crate::endpoint::Endpoint;
use crate::locks::random_id;
use crate::setup::draft::{Draft, Yaml, shell, yaml};
use crate::setup::stores::drafting::{
    check_store, grouped, source_for_store, takes_any_password, upstream_tls,
};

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
    let name = draft.unique("redis");
    let logins = match checked_password(url, &layout).await? {
        Some(password) => Logins::with_password(draft, &name, url, &layout, &password)?,
        None => Logins::without_password(draft, &name, url, &layout).await?,
    };
    let mut upstream = logins.upstream.with("tls", upstream_tls(draft, url)?);
    if let Some(password) = layout.password_of_sentinels() {
        let file = draft.secret(&format!("{name}-sentinel-password"), password)?;
        upstream = upstream.and(yaml! { sentinel_username: url.login().user, sentinel_password_file: file });
    }
    let resource = draft.resource(format!("{name}/keys"), layout.id.clone());
    let mut listeners = Vec::new();
    for server in layout.upstreams(url) {
        let own = if listeners.is_empty() {
            name.clone()
        } else {
            draft.unique(&name)
        };
        let keys = yaml! {
            protocol: "redis",
            clients: logins.clients.clone(),
            upstream: yaml! { url: server }.and(upstream.clone()),
            rules: vec![yaml! { name: "job", match: yaml! {}, resource: &*resource, token: yaml! { connection: "true" } }],
        };
        listeners.push(draft.listener(&own, 6380, keys));
    }
    for url in urls {
        draft.via(
            "REDIS_URL",
            url,
            &listeners[0],
            &url.login().user.unwrap_or_default(),
        );
    }
    let steps = &mut draft.steps;
    steps
        .found
        .push(format!("{} at {}", layout.kind, layout.servers.join(", ")));
    steps.stores.push(logins.store);
    steps.lock_down.push(logins.lock_down);
    steps.note(FLUSH);
    Ok(())
}

/// The keys and the lock-down, as far as they depend on the job's login.
struct Logins {
    clients: Vec<Yaml>,
    upstream: Yaml,
    lock_down: String,
    /// For `verify`.
    store: String,
}

impl Logins {
    fn with_password(
        draft: &mut Draft,
        name: &str,
        url: &Endpoint,
        layout: &Layout,
        password: &str,
    ) -> io::Result<Logins> {
        let user = &*user_of(url);
        let of_job = draft.secret(&format!("{name}-job-password"), password)?;
        let of_gate = draft.secret(&format!("{name}-password"), password)?;
        draft.note_login(&url.address(), &of_job);
        draft.steps.note(
            "Redis: the gate refuses the commands that could show its password: DEBUG, MONITOR, REPLICAOF, and most of ACL, CONFIG, \
             MODULE and SLOWLOG.",
        );
        draft.steps.note(
            "Redis: most libraries take the password only from their URL, so add it to that of --via. For step 5, the job's user needs \
             +client|kill +client|unblock, and --prefix if it may use only some keys.",
        );
        Ok(Logins {
            clients: vec![yaml! { name: "job", username: user, password_file: of_job }],
            upstream: yaml! { credentials: yaml! { username: user, password_file: &*of_gate } },
            lock_down: layout.lock_down(url, user, &of_gate),
            store: store_url(url, &layout.servers),
        })
    }

    async fn without_password(
        draft: &mut Draft,
        name: &str,
        url: &Endpoint,
        layout: &Layout,
    ) -> io::Result<Logins> {
        draft.note_no_login(&url.address(), "the job has no password");
        draft.steps.is_anonymous = true;
        let upstream = match url.login().user {
            // For the gate's own questions. A user without a password takes any.
            Some(user) => {
                yaml! { username: user, password_file: draft.secret(&format!("{name}-password"), &random_id())? }
            }
            None => yaml! {},
        };
        // Behind a firewall, `verify` can tell only the gate's own upstream from a mistyped address.
        let others = match layout.servers.len() {
            1 => String::new(),
            _ => format!(
                "\nStep 5 tries one server. On a host of the job, this must say open for each primary before the lock-down, and closed for all after it:\n    fencegate bypass --store {}",
                shell(&store_url(url, &layout.servers))
            ),
        };
        Ok(Logins {
            clients: Vec::new(),
            store: store_url(url, &layout.servers[..1]),
            upstream,
            lock_down: format!(
                "{}{others}{}\nIf the job has a password, init gives a lock-down that spares other users, and also works on one host.",
                layout.firewalls(source_for_store(url).await?).await?,
                draft.warning_of_one_host()
            ),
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

const FLUSH: &str = "Redis: a flush must not delete the lock, so keep that on another server. Another database and user of this one will do, \
    unless the job sends FLUSHALL or SWAPDB.";
