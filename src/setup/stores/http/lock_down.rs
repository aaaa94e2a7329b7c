//! The lock-down of a web server: only the gates' addresses may write to the job's folders. Other servers get a firewall.

use std::io;

use ipnet::IpNet;

use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::Listener;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::location::server_at;
use crate::setup::stores::request::{Direction, Request, shown};
use crate::setup::stores::step::Step;

/// The servers whose settings we know.
#[derive(Clone, Copy)]
pub(super) enum WebServer {
    Nginx,
    Apache,
}

pub(super) async fn of_listener(listener: &Listener, url: &Endpoint, request: &Request) -> io::Result<Step> {
    let server = match listener.lock_down {
        Some(LockDown::Network) => None,
        Some(LockDown::Account) | None => WebServer::named(&server_at(url).await?),
    };
    let Some(server) = server else {
        return Firewall::of(url).step(url, request).await;
    };
    let folders = folders_of(listener);
    if request.direction == Direction::Open {
        let (site, folders) = (url.server_name(), folders.join(" and "));
        return Ok(format!(
            "{}: remove the lock-down's lines for {folders} of {site}, and reload.",
            server.name()
        )
        .into());
    }
    let step = server.close(url, &folders, &request.gates_at(url, None).await?)?;
    Ok(format!("{step}\nThese lines replace those of an earlier lock-down for this listener.").into())
}

/// The fixed start of each rule's path, with a slash at both ends. None is inside another.
fn folders_of(listener: &Listener) -> Vec<String> {
    let folder = |path: &str| {
        let fixed = path.split('/').take_while(|segment| !segment.contains('{'));
        let fixed = fixed.filter(|segment| !segment.is_empty());
        fixed.fold("/".to_owned(), |folder, segment| folder + segment + "/")
    };
    let mut all = Vec::from_iter(
        listener
            .fenced()
            .map(|rule| folder(rule.condition("path").unwrap_or_default())),
    );
    all.sort();
    all.dedup_by(|inner, outer| inner.starts_with(&**outer));
    all
}

impl WebServer {
    /// `server` is that field of an answer.
    pub fn named(server: &str) -> Option<WebServer> {
        let product = server.split('/').next();
        [WebServer::Nginx, WebServer::Apache]
            .into_iter()
            .find(|one| Some(one.name()) == product)
    }

    fn name(self) -> &'static str {
        match self {
            WebServer::Nginx => "nginx",
            WebServer::Apache => "Apache",
        }
    }

    /// Each folder has a slash at both ends.
    pub fn close(self, url: &Endpoint, folders: &[String], gates: &[IpNet]) -> io::Result<String> {
        if folders
            .iter()
            .any(|folder| folder.contains(['"', '\\', '$', '\n']))
        {
            return Err(io::Error::other(
                "a rule's path has a quote, a backslash or a dollar sign; write its lock-down by hand",
            ));
        }
        let (place, lines) = match self {
            WebServer::Nginx => ("at the top of each server block", in_nginx(folders, gates)?),
            WebServer::Apache => (
                "after all other <Location> sections of each virtual host",
                in_apache(folders, gates),
            ),
        };
        let site = url.server_name();
        Ok(format!(
            "{}: add this {place} for {site}, also for its other ports, and reload:{lines}",
            self.name()
        ))
    }
}

/// `limit_except` would turn off checks of the location, such as an `if`. These lines can only refuse.
fn in_nginx(folders: &[String], gates: &[IpNet]) -> io::Result<String> {
    if gates.iter().any(|gate| gate.prefix_len() < gate.max_prefix_len()) {
        return Err(io::Error::other(
            "the lines for nginx take no network; give --gate single addresses, or write `lock_down: network` in the listener",
        ));
    }
    let gates = Vec::from_iter(gates.iter().map(|gate| format!(r"\Q{}\E ", shown(gate)))).join("|");
    let denial = |folder| {
        format!(
            r#"
    if ($fencegate ~ "^(?!GET |HEAD |OPTIONS |PROPFIND )\S+ (?!{gates})\S+ \Q{folder}\E") {{ return 403; }}"#
        )
    };
    let denials = String::from_iter(folders.iter().map(denial));
    Ok(format!(
        "\n    set $fencegate \"$request_method $remote_addr $uri/\";{denials}"
    ))
}

fn in_apache(folders: &[String], gates: &[IpNet]) -> String {
    let gates = Vec::from_iter(gates.iter().map(shown)).join(" ");
    String::from_iter(folders.iter().map(|folder| {
        format!(
            "\n    <Location \"{folder}\">\n    AuthMerging And\n    Require method GET OPTIONS PROPFIND\n    \
             Require ip {gates}\n    </Location>"
        )
    }))
}
