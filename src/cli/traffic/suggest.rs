//! `fencegate traffic --suggest`: drafts rules in YAML for the observed writes that no rule matches. The draft
//! fences all of them, because only a person can know that a write needs no fence.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use super::pattern::{self, IdsByPrefix, PatternDraft, PatternWidth, name_of};
use super::show::time_span;
use crate::cli::text::{counted, escape_controls, escaped_in_quotes};
use crate::observe::recent::traffic::{ListenerTraffic, RequestSubject, TrafficReport};
use crate::setup::draft::{Yaml, yaml};

/// A suggested rule for the writes with one target.
struct SuggestedRule {
    name: String,
    matches: Yaml,
    resource: String,
    /// A warning about what the gate can't know for this rule.
    caveat: Option<&'static str>,
    /// Sorts the narrower rules first, so that `/orders/{id}` doesn't capture the requests of `/orders/new`.
    width: PatternWidth,
}

/// The path, key, command, database or user that the writes of one rule have in common.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum WriteTarget<'r> {
    Path(String),
    Key(&'r str),
    Command(&'r str),
    UndeclaredKeys,
    Database(&'r str),
    User(&'r str),
}

/// The writes with one target.
#[derive(Default)]
struct UnmatchedWrites<'r> {
    verbs: BTreeSet<&'r str>,
    count: u64,
}

/// YAML with a key `rules` for each listener that needs some.
pub(super) fn draft(report: &TrafficReport) -> String {
    let drafts: Vec<String> = report.listeners.iter().filter_map(for_listener).collect();
    match drafts.is_empty() {
        true => "# No write has come that lacks a rule.".into(),
        false => format!("{PREFACE}\n{}", drafts.join("\n---\n")),
    }
}

fn for_listener(listener: &ListenerTraffic) -> Option<String> {
    let by_target = unmatched_writes(listener);
    if by_target.is_empty() {
        return None;
    }
    let span = time_span(listener.seconds);
    let mut lines = vec![comment(&format!(
        "For the listener {}, from the last {span}.",
        listener.name
    ))];
    if listener.protocol == "redis" {
        lines.push(comment(SEVERAL_KEYS));
    }
    if listener.left_out > 0 {
        lines.push(comment(
            "The report is full, so some kinds may be missing. Ask again after you have added these rules.",
        ));
    }
    let mut rules = Vec::new();
    for (target, writes) in &by_target {
        match suggest(target) {
            Some(suggestion) => rules.push((suggestion, writes)),
            None => lines.push(comment(&format!(
                "No pattern can name {}; give it a rule with a capture.",
                target.text()
            ))),
        }
    }
    rules.sort_by_key(|(suggestion, _)| suggestion.width);
    lines.extend((!rules.is_empty()).then(|| "rules:".into()));
    let mut names: HashSet<String> = listener.rules.iter().cloned().collect();
    for (mut suggestion, writes) in rules {
        suggestion.name = unused_name(&suggestion.name, &mut names);
        let own = lines_of(suggestion, writes, &listener.protocol);
        lines.extend(own.iter().map(|line| format!("  {line}")));
    }
    Some(lines.join("\n"))
}

fn unmatched_writes(listener: &ListenerTraffic) -> BTreeMap<WriteTarget<'_>, UnmatchedWrites<'_>> {
    let mut by_target = BTreeMap::<_, UnmatchedWrites<'_>>::new();
    let kinds = listener.kinds.iter().filter(|kind| kind.is_unmatched_write());
    let ids = IdsByPrefix::of(kinds.clone().filter_map(|kind| match &kind.request {
        RequestSubject::Path { path, .. } => Some(&**path),
        _ => None,
    }));
    for kind in kinds {
        let (target, verb) = match &kind.request {
            RequestSubject::Path { method, path } => (WriteTarget::Path(ids.widen(path)), Some(method)),
            RequestSubject::Key { command, key } => (WriteTarget::Key(key), Some(command)),
            RequestSubject::Command {
                command,
                undeclared_keys: true,
            } => (WriteTarget::UndeclaredKeys, Some(command)),
            RequestSubject::Command { command, .. } => (WriteTarget::Command(command), None),
            // A session of MySQL needs no database, and can write to any.
            RequestSubject::Login { user, .. } if listener.protocol == "mysql" => {
                (WriteTarget::User(user), None)
            }
            RequestSubject::Login { database, .. } => (WriteTarget::Database(database), None),
            RequestSubject::Other => continue,
        };
        let writes = by_target.entry(target).or_default();
        writes.verbs.extend(verb.map(|verb| &**verb));
        writes.count = writes.count.saturating_add(kind.count);
    }
    by_target
}

fn suggest(target: &WriteTarget<'_>) -> Option<SuggestedRule> {
    let of_pattern = |key, draft: PatternDraft, without_id| SuggestedRule {
        matches: Yaml::Map(Vec::new()).with(key, draft.pattern),
        caveat: match draft.resource.strip_suffix("{id}") {
            Some("") => Some(BEGINS_WITH_ID),
            Some(_) => None,
            None => Some(without_id),
        },
        name: draft.name,
        resource: draft.resource,
        width: draft.width,
    };
    let whole = |name: &str, matches, resource: &str, caveat| SuggestedRule {
        name: Some(name_of(name))
            .filter(|name| !name.is_empty())
            .unwrap_or("rule".into()),
        matches,
        resource: resource.into(),
        caveat: Some(caveat),
        width: PatternWidth::default(),
    };
    Some(match *target {
        WriteTarget::Path(ref shape) => of_pattern("path", pattern::for_path(shape)?, NO_ID_IN_PATH),
        WriteTarget::Key(shape) => of_pattern("keys", pattern::for_key(shape)?, NO_ID_IN_KEY),
        WriteTarget::Command(name) if pattern::is_command(name) => {
            whole(name, yaml! { commands: vec![name] }, "all-keys", NO_KEY)
        }
        WriteTarget::UndeclaredKeys => {
            whole("scripts", yaml! { undeclared_keys: "true" }, "all-keys", NO_KEY)
        }
        WriteTarget::Database(name)
            if !name.is_empty() && !name.contains('*') && escape_controls(name) == name =>
        {
            whole(name, yaml! { database: name }, "{database}", WHOLE_DATABASE)
        }
        WriteTarget::User(shape) => {
            let pattern = pattern::for_user(shape)?;
            whole(&pattern, yaml! { user: &*pattern }, "mysql", WHOLE_SERVER)
        }
        WriteTarget::Command(_) | WriteTarget::Database(_) => return None,
    })
}

fn lines_of(suggestion: SuggestedRule, writes: &UnmatchedWrites<'_>, protocol: &str) -> Vec<String> {
    let verbs: Vec<&str> = writes.verbs.iter().copied().take(VERBS_MAX).collect();
    let mut about = counted(usize::try_from(writes.count).unwrap_or(usize::MAX), "request");
    if !verbs.is_empty() {
        about += &format!(" with {}", verbs.join(", "));
    }
    about += ".";
    about.extend(suggestion.caveat.map(|caveat| format!(" {caveat}")));
    let rule = yaml! {
        name: suggestion.name,
        match: suggestion.matches,
        resource: suggestion.resource,
        token: usual_token(protocol),
    };
    let lines = rule.lines().into_iter().enumerate();
    let lines =
        lines.map(|(at, line)| format!("{} {}", if at == 0 { '-' } else { ' ' }, escaped_in_quotes(&line)));
    std::iter::once(comment(&about)).chain(lines).collect()
}

/// The rule's key `token`, for the place where `hold` sends the token in this protocol.
fn usual_token(protocol: &str) -> Yaml {
    match protocol {
        "redis" => yaml! { connection: "true" },
        "postgres" => yaml! { startup_option: "fencegate.token" },
        "mysql" => yaml! { connection_attribute: "fencing_token" },
        _ => yaml! { header: "Fencing-Token" },
    }
}

fn unused_name(wanted: &str, used: &mut HashSet<String>) -> String {
    let mut name = wanted.to_owned();
    let mut number = 1;
    while !used.insert(name.clone()) {
        number += 1;
        name = format!("{wanted}-{number}");
    }
    name
}

/// A YAML comment. It stays on one line, whatever characters the text has.
fn comment(text: &str) -> String {
    format!("# {}", escape_controls(text))
}

impl WriteTarget<'_> {
    fn text(&self) -> &str {
        match self {
            WriteTarget::Key("") => "the empty key",
            WriteTarget::Path(shape) => shape,
            WriteTarget::Key(text)
            | WriteTarget::Command(text)
            | WriteTarget::Database(text)
            | WriteTarget::User(text) => text,
            WriteTarget::UndeclaredKeys => "a script",
        }
    }
}

const VERBS_MAX: usize = 8;
const PREFACE: &str = "\
# A draft for you to edit. The gate can't know:
# - which requests change the same data. Give all of them the same resource.
# - which ids are in bodies, queries or header fields. Add captures for them.
# - whether a write changes data that needs a fence, or whether a read writes.";
const NO_ID_IN_PATH: &str = "The path has no id. Is there one in the body?";
const NO_ID_IN_KEY: &str = "The key has no id.";
const NO_KEY: &str =
    "It names no key, so it could change the data of other rules. If no client needs it, use action: deny.";
const WHOLE_DATABASE: &str =
    "This fences the whole database. For a pool of connections, add scope: transaction.";
const WHOLE_SERVER: &str =
    "Each user gets the same resource here. Only a user with rights for other data may have its own.";
const BEGINS_WITH_ID: &str = "The pattern begins with an id, so it can take other data too.";
const SEVERAL_KEYS: &str = "Of a command's keys, only the first without a rule is known. Ask again after you have added these rules.";
