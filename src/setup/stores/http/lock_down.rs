//! The *lock-down* of nginx and Apache, which `init` and `lock-down` print: lines for the server's configuration that
//! let only the gates' addresses write to the folders of the job (the user's program). With `lock_down: account`, the
//! lines refuse only the job's users. Other servers get a firewall.
//!
//! Every client may still read these folders directly, with the methods that the gate counts as reads.

use std::collections::BTreeSet;
use std::io;

use ipnet::IpNet;

use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::error::SetupInputError;
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::location::HttpLocation;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions, format_network};
use crate::setup::stores::step::LockDownStep;

/// The web servers for which fencegate can write configuration lines.
#[derive(Clone, Copy)]
pub(super) enum WebServer {
    Nginx,
    Apache,
}

/// The clients whose direct writes the server is to refuse.
pub(super) enum BlockedWriters {
    All,
    Users(Vec<String>),
}

/// A folder that only the gates may write to.
pub(super) struct ProtectedFolder {
    /// The folder's path, with a slash at both ends.
    path: String,
    /// The methods that all clients may still use.
    reads: Vec<String>,
}

pub(super) async fn of_listener(
    listener: &ExistingListener,
    url: &Endpoint,
    options: &LockDownOptions,
) -> io::Result<LockDownStep> {
    let server = match listener.lock_down {
        Some(LockDown::Network) => None,
        Some(LockDown::Account) | None => WebServer::named(HttpLocation::anonymous(url).await?.server()),
    };
    let Some(server) = server else {
        return Firewall::of(url).step(url, options).await;
    };
    let folders = folders_of(listener);
    if options.direction == LockDownDirection::Open {
        let mut paths = Vec::from_iter(folders.iter().map(|folder| &*folder.path));
        paths.dedup();
        let site = url.server_name();
        let folders = paths.join(" and ");
        return Ok(format!(
            "{}: remove the lock-down's lines for {folders} of {site}, and reload.",
            server.name()
        )
        .into());
    }
    let writers = match listener.lock_down {
        Some(LockDown::Account) => {
            let users = listener
                .writers()
                .map(|client| client["basic"]["username"].as_str());
            BlockedWriters::of_job(users)?
        }
        Some(LockDown::Network) | None => BlockedWriters::All,
    };
    let step = server.close(
        url,
        &folders,
        &options.gate_addresses_for(url, None).await?,
        &writers,
    )?;
    Ok(format!("{step}\nThese lines replace those of an earlier lock-down for this listener.").into())
}

/// The folders to protect: the fixed prefix of each rule's path. A folder inside another one is left out, unless it
/// allows fewer read methods.
fn folders_of(listener: &ExistingListener) -> Vec<ProtectedFolder> {
    let mut all = Vec::from_iter(listener.fenced_rules().map(|rule| {
        let segments = rule.condition("path").unwrap_or_default().split('/');
        let fixed = segments.take_while(|segment| !segment.contains('{'));
        ProtectedFolder::new(fixed, rule.read_methods(listener))
    }));
    all.sort_by(|one, other| (&one.path, one.reads.len()).cmp(&(&other.path, other.reads.len())));
    let mut needed: Vec<ProtectedFolder> = Vec::new();
    for folder in all {
        if !needed.iter().any(|outer| outer.covers_folder(&folder)) {
            needed.push(folder);
        }
    }
    needed
}

impl ProtectedFolder {
    pub(crate) fn new<'t>(
        segments: impl Iterator<Item = &'t str>,
        reads: impl IntoIterator<Item = &'t str>,
    ) -> ProtectedFolder {
        let segments = segments.filter(|segment| !segment.is_empty());
        // A method with other characters would need quoting, so it stays closed.
        let is_plain = |method: &&str| {
            method
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        ProtectedFolder {
            path: segments.fold("/".to_owned(), |path, segment| path + segment + "/"),
            reads: reads.into_iter().filter(is_plain).map(str::to_owned).collect(),
        }
    }

    /// Whether the lines for this folder refuse all requests that the lines for `other` would refuse.
    fn covers_folder(&self, other: &ProtectedFolder) -> bool {
        other.path.starts_with(&self.path) && self.reads.iter().all(|read| other.reads.contains(read))
    }
}

impl BlockedWriters {
    /// The job's users. `users` has an entry for each of its logins. A web server knows the user only with Basic
    /// authentication, so any other login is an error.
    pub(crate) fn of_job<'u>(
        users: impl Iterator<Item = Option<&'u str>>,
    ) -> Result<BlockedWriters, SetupInputError> {
        let is_plain = |user: &&str| {
            user.chars()
                .all(|character| character.is_ascii_alphanumeric() || "-_.@+".contains(character))
        };
        let users: Option<BTreeSet<&str>> = users.map(|user| user.filter(is_plain)).collect();
        match users.filter(|users| !users.is_empty()) {
            Some(users) => Ok(BlockedWriters::Users(
                users.into_iter().map(str::to_owned).collect(),
            )),
            None => Err(SetupInputError::new(
                "a web server can close its folders to the job alone only if the job logs in by Basic, with a user of letters, \
                 digits and -_.@+. Leave out --lock-down account, or `lock_down: account` in the listener: then only the gate \
                 may write there",
            )),
        }
    }

    /// A regular expression for the users. Some servers ignore letter case when they check a login.
    fn pattern(&self) -> Option<String> {
        let BlockedWriters::Users(users) = self else {
            return None;
        };
        let each = Vec::from_iter(
            users
                .iter()
                .map(|user| user.replace('.', "[.]").replace('+', "[+]")),
        );
        Some(format!("(?i:{})", each.join("|")))
    }

    fn in_words(&self) -> String {
        match self {
            BlockedWriters::All => "Other applications can no longer write there either. With `lock_down: account` in the listener, they can.".into(),
            BlockedWriters::Users(users) => format!("This stops only {}.", users.join(" and ")),
        }
    }
}

impl WebServer {
    /// Recognizes the server by the `Server` field of a response.
    pub(crate) fn named(server: &str) -> Option<WebServer> {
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

    /// The instructions that close the folders to direct writes.
    pub(crate) fn close(
        self,
        url: &Endpoint,
        folders: &[ProtectedFolder],
        gates: &[IpNet],
        writers: &BlockedWriters,
    ) -> Result<String, SetupInputError> {
        if folders
            .iter()
            .any(|folder| folder.path.contains(['"', '\\', '$', '\n']))
        {
            return Err(SetupInputError::new(
                "a rule's path has a quote, a backslash or a dollar sign; write its lock-down by hand",
            ));
        }
        let (place, lines) = match self {
            WebServer::Nginx => (
                "at the top of each server block",
                nginx_lines(folders, gates, writers)?,
            ),
            WebServer::Apache => (
                "after all other <Location> sections of each virtual host",
                apache_lines(folders, gates, writers),
            ),
        };
        let site = url.server_name();
        let unreadable = folders
            .iter()
            .filter(|folder| !folder.reads.iter().any(|read| read == "GET"));
        let unreadable = String::from_iter(unreadable.map(|ProtectedFolder { path, .. }| {
            format!(" In {path}, that includes GET, because safe_methods counts it as a write.")
        }));
        Ok(format!(
            "{}: add this {place} for {site}, also for its other ports, and reload:{lines}\n{}{unreadable}",
            self.name(),
            writers.in_words()
        ))
    }
}

/// The lines for nginx. They can only refuse requests. `limit_except` is not used, because it would turn off other
/// checks of the location, such as an `if`.
fn nginx_lines(
    folders: &[ProtectedFolder],
    gates: &[IpNet],
    writers: &BlockedWriters,
) -> Result<String, SetupInputError> {
    if gates.iter().any(|gate| gate.prefix_len() < gate.max_prefix_len()) {
        return Err(SetupInputError::new(
            "the lines for nginx take no network; give --gate single addresses, or write `lock_down: network` in the listener",
        ));
    }
    let gates = Vec::from_iter(gates.iter().map(|gate| format!(r"\Q{}\E ", format_network(gate)))).join("|");
    // The user comes first in the matched text. It ends at a colon, which a user's name can't contain.
    let (variable, user) = writers
        .pattern()
        .map_or(Default::default(), |users| ("$remote_user:", users + ":"));
    let denial = |ProtectedFolder { path, reads }: &ProtectedFolder| {
        let unless_read = String::from_iter(reads.iter().map(|method| format!("{method} |")));
        let unless_read = unless_read
            .strip_suffix('|')
            .map_or_else(String::new, |reads| format!("(?!{reads})"));
        format!(
            r#"
    if ($fencegate ~ "^{user}{unless_read}\S+ (?!{gates})\S+ \Q{path}\E") {{ return 403; }}"#
        )
    };
    let denials = String::from_iter(folders.iter().map(denial));
    // nginx needs lines for the destination of a MOVE or COPY, which Apache checks by itself. The field `Destination`
    // is not decoded, and may begin with a host.
    let of_target = |folder: &ProtectedFolder| {
        let signs = String::from_iter(folder.path.bytes().map(|byte| match byte {
            b'/' => "/+".into(),
            _ if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
            _ => format!(r"(?:\x{byte:02X}|(?i:%{byte:02X}))"),
        }));
        format!(
            r#"
    if ($fencegate ~ "^{user}(?:MOVE|COPY) (?!{gates})\S+ (?:\w+://[^/]*)?{signs}") {{ return 403; }}"#
        )
    };
    let of_targets = String::from_iter(folders.iter().map(of_target));
    let set = |place| format!("\n    set $fencegate \"{variable}$request_method $remote_addr {place}/\";");
    Ok(format!(
        "{}{denials}{}{of_targets}",
        set("$uri"),
        set("$http_destination")
    ))
}

/// The lines for Apache. They test the method in an expression, because `Require method` accepts only the methods
/// that a module has registered.
fn apache_lines(folders: &[ProtectedFolder], gates: &[IpNet], writers: &BlockedWriters) -> String {
    let others = writers
        .pattern()
        .map(|users| format!("\n    Require expr \"%{{REMOTE_USER}} !~ /^{users}$/\""));
    let others = others.unwrap_or_default();
    let gates = Vec::from_iter(gates.iter().map(format_network)).join(" ");
    String::from_iter(folders.iter().map(|ProtectedFolder { path, reads }| {
        let reads = Vec::from_iter(reads.iter().map(|method| format!("'{method}'"))).join(", ");
        let readers = match reads.is_empty() {
            true => String::new(),
            false => format!("\n    Require expr \"%{{REQUEST_METHOD}} in {{{reads}}}\""),
        };
        // With a trailing slash, the section would miss the folder itself, to which Subversion sends its commits.
        let path = &path[..(path.len() - 1).max(1)];
        format!(
            "\n    <Location \"{path}\">\n    AuthMerging And{readers}\n    Require ip {gates}{others}\n    </Location>"
        )
    }))
}
