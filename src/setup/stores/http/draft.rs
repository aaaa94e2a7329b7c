//! The part of `fencegate init` for folders of WebDAV or of another HTTP store. It adds to the draft (the configuration
//! that `init` will write) a listener, its rules, and the lock-down: the steps that close the store to direct writes.
//! A URL without a path stands for all folders.
//!
//! The gate has no login of its own at such a store, so the store still checks the login of the job (the client).

use std::io;

use hyper::Response;
use memchr::memmem::find;

use super::lock_down::{BlockedWriters, ProtectedFolder, WebServer};
use super::login;
use crate::base::lock_down::LockDown;
use crate::clients::http::HttpStoreLogin;
use crate::decide::rules::SAFE_METHODS;
use crate::setup::draft::{ConfigDraft, RulePosition, Yaml, yaml};
use crate::setup::stores::drafting::{source_address_for_store, upstream_tls};
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::location::{HttpLocation, own_listeners};

/// Adds the folders to the draft. They must all be on the same server.
pub(super) async fn add(draft: &mut ConfigDraft, folders: &[HttpLocation<'_>]) -> io::Result<()> {
    let Some(HttpLocation { url, .. }) = folders.first() else {
        return Ok(());
    };
    let own = own_listeners(draft, folders)?;
    let own = own
        .iter()
        .find(|listener| login::is_accepted_by(listener, folders));
    let kind = own.map_or(draft.options.lock_down, |own| own.lock_down);
    let (name, listener) = match own {
        Some(listener) => {
            let rules = all_rules(draft, &listener.name, folders);
            (
                listener.name.clone(),
                draft.extend(listener, rules, RulePosition::Last),
            )
        }
        None => add_listener(draft, folders).await?,
    };
    for folder in folders {
        let user = folder.url.login().user.unwrap_or_default();
        let via = draft.add_via("STORE_URL", folder.url, &listener, &user);
        draft.trial_reads.push(folder.trial_read(&name, &via, None));
        let found = folder.describe(draft).await?;
        draft.steps.found.push(found);
        let path = if folder.is_whole_server() {
            ""
        } else {
            folder.path_or("FOLDER")
        };
        draft.steps.stores.push(folder.url.for_job(&user, path));
    }
    let step = match web_server(draft, &folders[0]) {
        Some(server) => {
            let writers = match kind {
                Some(LockDown::Account) => BlockedWriters::of_job(folders.iter().map(user_of))?,
                Some(LockDown::Network) | None => BlockedWriters::All,
            };
            let reads = match own {
                Some(listener) => listener.safe_methods.iter().map(String::as_str).collect(),
                None => SAFE_METHODS.to_vec(),
            };
            let paths = folders
                .iter()
                .map(|folder| ProtectedFolder::new(folder.path.split('/'), reads.iter().copied()));
            server.close(
                url,
                &Vec::from_iter(paths),
                &[source_address_for_store(url).await?.into()],
                &writers,
            )?
        }
        None => {
            if draft.options.lock_down == Some(LockDown::Account) {
                draft.steps.add_note(format!(
                    "Warning: init knows no lock-down by account for {}, so its firewall shuts out other applications too.",
                    url.address()
                ));
            }
            Firewall::of(url).close_from_here(url).await?
        }
    };
    draft.lock_down_by_address(step);
    Ok(())
}

fn user_of<'f>(folder: &'f HttpLocation<'_>) -> Option<&'f str> {
    match &folder.login {
        HttpStoreLogin::Password { user, .. } => user.as_deref(),
        HttpStoreLogin::Anonymous | HttpStoreLogin::S3(_) => None,
    }
}

/// The web server whose settings make the lock-down. `None` if a firewall closes the store.
fn web_server(draft: &ConfigDraft, folder: &HttpLocation<'_>) -> Option<WebServer> {
    WebServer::named(folder.server()).filter(|_| !draft.locks_down_network(false))
}

/// Adds a new listener. Returns its name, and the address at which the jobs reach it.
async fn add_listener(draft: &mut ConfigDraft, folders: &[HttpLocation<'_>]) -> io::Result<(String, String)> {
    let url = folders[0].url;
    let name = draft.unique_name("files");
    let commit_point = Yaml::from("first_byte")
        .commented("a store may keep half an upload. Without this line, verify finds out");
    // If the store lets this host read without a login, it may trust this address for other folders too.
    let opens_others =
        |folder: &HttpLocation<'_>| !folder.path.is_empty() && folder.anonymous.status() != 401;
    let keeps_reads_inside = draft.serves_other_hosts() && folders.iter().any(opens_others);
    let upstream = yaml! {
        url: url.for_upstream(""),
        // Another host name could select another site, and `init`'s test read can't tell two empty sites apart.
        host: url.host(),
        tls: upstream_tls(draft, url)?,
        commit_point: commit_point,
    };
    let is_whole_server = folders[0].is_whole_server();
    let keys = yaml! {
        clients: login::clients(draft, &name, folders).await?,
        upstream: upstream,
        // In an API, an id may contain a slash. The part of a path that a rule names is still checked strictly.
        paths: (!folders[0].is_separate).then_some("lenient"),
        unmatched: keeps_reads_inside.then(|| yaml! { reads: "deny" }),
        rules: all_rules(draft, &name, folders),
    };
    if !is_whole_server {
        draft.steps.add_note(format!(
            "{}: the gate refuses {} outside the named folders, and a MOVE or COPY between two of them.",
            url.address(),
            if keeps_reads_inside {
                "reads and writes"
            } else {
                "writes"
            }
        ));
    }
    add_assumption_risks(draft, &url.address());
    let lock_down = draft.lock_down_key(web_server(draft, &folders[0]).is_none());
    let address = draft.add_listener(&name, 8080, lock_down.and(keys));
    Ok((name, address))
}

/// Warns of the gate's assumptions that `init` can't check with a read.
fn add_assumption_risks(draft: &mut ConfigDraft, store: &str) {
    draft.steps.add_risk(format!(
        "{store}: the gate assumes that a read changes nothing. If a GET can write there, give the listener safe_methods: []."
    ));
    draft.steps.add_risk(format!(
        "{store}: with upstream.host, a client that follows addresses in bodies, as from a WSDL, leaves the gate. It needs --catch."
    ));
}

fn all_rules(draft: &mut ConfigDraft, listener: &str, folders: &[HttpLocation<'_>]) -> Vec<Yaml> {
    let each = folders.iter().flat_map(|folder| rules(draft, listener, folder));
    each.collect()
}

fn rules(draft: &mut ConfigDraft, listener: &str, folder: &HttpLocation<'_>) -> Vec<Yaml> {
    let pattern = folder.path_or("{folder}");
    let fence = folder.fence_keys(draft, listener, pattern);
    if folder.is_whole_server() {
        return vec![yaml! { name: draft.unique_name("job"), match: yaml! {} }.and(fence)];
    }
    let below = format!("/{pattern}/{{*rest}}");
    let destination = fence.clone().with("path_from", yaml! { header: "Destination" });
    let mut rule = |name, path: &str, methods: &[&str]| {
        yaml! {
            name: draft.unique_name(name),
            match: yaml! { path: path, methods: methods.to_vec() },
            // No read shows whether the store ignores letter case.
            fold_case: (pattern == "{folder}").then_some("true"),
        }
    };
    vec![
        // This rule must not be named `move`. For `fencegate check`, that name marks a rule from an `init` that has not
        // checked whether the folders have separate data.
        rule("move_or_copy", &below, &["MOVE", "COPY"]).with("fences", vec![fence.clone(), destination]),
        rule("job", &below, &[]).and(fence.clone()),
        rule("folder", &format!("/{pattern}"), &[]).and(fence),
    ]
}

impl HttpLocation<'_> {
    async fn describe(&self, draft: &mut ConfigDraft) -> io::Result<String> {
        let listing = match self.is_dav {
            true => self.request(&self.login, "PROPFIND", "").await?,
            false => Response::default(),
        };
        let is_missing = listing.status() == 404;
        if listing.status() == 207
            && find(listing.body(), format!("://{}/", self.url.host()).as_bytes()).is_some()
        {
            draft.steps.add_note(format!(
                "{}: listings have whole URLs of the store. A client that follows them goes past the gate, and needs --catch.",
                self.url.address()
            ));
        }
        Ok(format!(
            "{} at {}, with {}{}",
            if self.is_dav { "WebDAV" } else { "an HTTP store" },
            self.url.address(),
            self.in_words("folder"),
            if is_missing {
                ". That folder doesn't exist yet"
            } else {
                ""
            },
        ))
    }
}
