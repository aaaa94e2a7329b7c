//! A folder of WebDAV or of another HTTP store. A URL without a path gets a fence for each folder. The gate lends no
//! login here, so the store checks the job's too.

use std::io;
use std::net::IpAddr;

use super::login;
use crate::clients::http::field;
use crate::setup::draft::{Draft, Yaml, yaml};
use crate::setup::stores::drafting::{firewall, source_for_store, upstream_tls};
use crate::setup::stores::location::{Location, fence};

/// The folders have the same server.
pub(super) async fn add(draft: &mut Draft, folders: &[Location<'_>]) -> io::Result<()> {
    let Some(Location { url, .. }) = folders.first() else {
        return Ok(());
    };
    let name = draft.unique("files");
    let commit_point = Yaml::from("first_byte")
        .commented("a store may keep half an upload. Without this line, verify finds out");
    // A store that asks this host for no login may trust its address, also for other folders.
    let keeps_reads_inside =
        draft.lends_address() && folders.iter().any(|folder| folder.anonymous.status() != 401);
    let keys = yaml! {
        clients: login::clients(draft, &name, folders).await?,
        upstream: yaml! { url: url.for_upstream(""), tls: upstream_tls(draft, url)?, commit_point: commit_point },
        unmatched: keeps_reads_inside.then(|| yaml! { reads: "deny" }),
        rules: Vec::from_iter(folders.iter().flat_map(|folder| rules(draft, &name, &folder.path))),
    };
    let listener = draft.listener(&name, 8080, keys);
    let gate = source_for_store(url).await?;
    for folder in folders {
        let user = folder.url.login().user.unwrap_or_default();
        let lock_down = folder.lock_down(gate) + draft.warning_of_one_host();
        draft.via("STORE_URL", folder.url, &listener, &user);
        draft.steps.found.push(folder.describe().await?);
        draft
            .steps
            .stores
            .push(folder.url.for_job(&user, folder.path_or("FOLDER")));
        draft.steps.lock_down.push(lock_down);
    }
    draft.steps.lock_down.dedup();
    draft.steps.note(format!(
        "{}: the gate refuses {} outside the named folders, and a MOVE or COPY between two of them.",
        url.address(),
        if keeps_reads_inside {
            "reads and writes"
        } else {
            "writes"
        }
    ));
    Ok(())
}

fn rules(draft: &mut Draft, listener: &str, path: &str) -> [Yaml; 3] {
    let pattern = if path.is_empty() { "{folder}" } else { path };
    let below = format!("/{pattern}/{{*rest}}");
    let fence = fence(draft, listener, pattern);
    let destination = fence.clone().with("path_from", yaml! { header: "Destination" });
    let mut rule = |name, path: &str, methods: &[&str]| {
        yaml! {
            name: draft.unique(name),
            match: yaml! { path: path, methods: methods.to_vec() },
            // No read shows whether the store ignores case.
            fold_case: (pattern == "{folder}").then_some("true"),
        }
    };
    [
        rule("move", &below, &["MOVE", "COPY"]).with("fences", vec![fence.clone(), destination]),
        rule("job", &below, &[]).and(fence.clone()),
        rule("folder", &format!("/{pattern}"), &[]).and(fence),
    ]
}

impl Location<'_> {
    async fn describe(&self) -> io::Result<String> {
        let is_dav = field(&self.ask(&self.login, "OPTIONS", "").await?, "dav").is_some();
        let is_missing = is_dav && self.ask(&self.login, "PROPFIND", "").await?.status() == 404;
        Ok(format!(
            "{} at {}, with {}{}",
            if is_dav { "WebDAV" } else { "an HTTP store" },
            self.url.address(),
            self.in_words("folder"),
            if is_missing {
                ". That folder doesn't exist yet"
            } else {
                ""
            },
        ))
    }

    fn lock_down(&self, gate: IpAddr) -> String {
        let folder = format!("/{}/", self.path).replace("//", "/");
        match self.server().split('/').next() {
            // `limit_except` would turn off checks of the location, such as an `if`. These lines can only refuse.
            Some("nginx") => format!(
                r#"nginx: add this at the top of the server block, and reload:
    set $fencegate "$request_method $remote_addr $uri/";
    if ($fencegate ~ "^(?!GET |HEAD |OPTIONS |PROPFIND )\S+ (?!\Q{gate}\E )\S+ \Q{folder}\E") {{ return 403; }}"#
            ),
            Some("Apache") => format!(
                "Apache: add this after all other <Location> sections, and reload:\n    <Location \"{folder}\">\n    AuthMerging And\n    \
                 Require method GET OPTIONS PROPFIND\n    Require ip {gate}\n    </Location>"
            ),
            _ => firewall(&self.url.address(), &[gate]),
        }
    }
}
