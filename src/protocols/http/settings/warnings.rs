//! Lints for HTTP rules. They warn about paths, hosts, fields and methods that are valid in a configuration, but that
//! clients probably never send, such as a misspelled method.

use std::collections::HashSet;

use super::scalars::{HostPatternText, HttpMethodName, PathPatternText, TextPattern};
use crate::config::{Lint, nearest};
use crate::decide::rules::{
    HttpRule, PathPattern, PatternKind, RequestConditions, RuleAction, UnmatchedPolicy, warning_about_glob,
};

impl Lint for PathPatternText {
    fn warning(text: &str) -> Option<String> {
        PathPattern::warning(text)
    }
}

impl Lint for TextPattern {
    fn warning(text: &str) -> Option<String> {
        warning_about_glob(text, PatternKind::Value)
    }
}

impl Lint for HostPatternText {
    fn warning(text: &str) -> Option<String> {
        let name = text.rsplit_once(':').filter(|_| !text.ends_with(']'));
        if matches!(name.map_or(text, |(name, _)| name), "_" | "0.0.0.0" | "[::]") {
            return Some(format!(
                "{text:?} is the name of one host here; for all hosts, leave out host"
            ));
        }
        let domain = text.strip_prefix('.')?;
        Some(format!(
            "no host starts with a dot, as {text:?} does; write [{domain:?}, \"*.{domain}\"]"
        ))
    }
}

impl Lint for HttpMethodName {
    fn warning(text: &str) -> Option<String> {
        let method = text.to_ascii_uppercase();
        if is_known(&method) {
            return None;
        }
        let several: Vec<&str> = method.split(['|', '+', '&']).collect();
        let hint = match &*method {
            _ if several.len() > 1 => format!("write a list, as [{}]", several.join(", ")),
            "ANY" | "ALL" | "WRITE" | "WRITES" => "a rule without methods takes all writes".into(),
            _ if method.starts_with('!') => "list the methods that the rule takes".into(),
            "DEL" | "REMOVE" | "DESTROY" => "did you mean DELETE?".into(),
            "CREATE" | "INSERT" | "UPLOAD" => "did you mean PUT or POST?".into(),
            "RENAME" => "did you mean MOVE?".into(),
            "MKDIR" => "did you mean MKCOL?".into(),
            "READ" | "LIST" => "did you mean GET?".into(),
            _ => format!("did you mean {}?", nearest(&method, METHODS.split(' '))?),
        };
        Some(format!("{text:?} is not a known HTTP method; {hint}"))
    }
}

/// A warning about a method in a rule with `action: deny`, if the method doesn't even resemble a known one. Other rules
/// get no such warning: a backend can have custom methods, and a write that matches no rule is refused by default.
pub(super) fn warning_about_denied(method: &str) -> Option<String> {
    (!is_known(method) && HttpMethodName::warning(method).is_none()).then(|| {
        format!(
            "{method:?} is not a known HTTP method; the rule denies it only if clients send this very word"
        )
    })
}

fn is_known(method: &str) -> bool {
    METHODS.split(' ').any(|known| known == method)
}

/// A warning about the name of a header field that a rule asks for.
pub(super) fn warning_about_header(name: &str) -> Option<String> {
    if let Some(field) = name.strip_prefix("$http_") {
        let field = field.replace('_', "-");
        return Some(format!(
            "{name:?} is the name of a field here, not a variable of nginx; write {field:?}"
        ));
    }
    name.contains('*').then(|| {
        format!("\"*\" in the name {name:?} is fixed text, not a wildcard; write a rule for each field")
    })
}

/// A warning about a query field that a rule asks for.
pub(super) fn warning_about_query(name: &str, value: &str) -> Option<String> {
    let bare = name.trim().trim_start_matches(['?', '&']);
    if bare != name || name.contains('=') {
        let (bare, value) = bare.split_once('=').unwrap_or((bare, value));
        return Some(format!(
            "{name:?} is the whole name of one field here; write {{ {bare:?}: {value:?} }}"
        ));
    }
    let is_encoding = |three: &[u8]| three[0] == b'%' && three[1..].iter().all(u8::is_ascii_hexdigit);
    let is_encoded = |text: &&str| text.as_bytes().windows(3).any(is_encoding);
    match [name, value].into_iter().find(is_encoded) {
        Some(text) => Some(format!(
            "rules match the decoded query: write {text:?} without percent-encoding"
        )),
        None => warning_about_header(name),
    }
}

/// Finds rules that deny one path, and are probably meant to deny what is below it.
pub(super) struct FolderDenyLint<'r> {
    /// The folders below which some rule matches a path.
    folders_with_rules: HashSet<&'r str>,
    /// Whether a write can pass below a path that no rule names.
    writes_can_pass_below: bool,
}

impl<'r> FolderDenyLint<'r> {
    pub(super) fn of(rules: &'r [HttpRule], unmatched_writes: UnmatchedPolicy) -> Self {
        let paths = rules.iter().map(|rule| rule.path.as_str());
        let folders = paths.flat_map(|path| path.match_indices('/').map(move |(at, _)| &path[..at]));
        let is_wide = |rule: &HttpRule| rule.action != RuleAction::Deny && rule.path.matches_any_depth();
        FolderDenyLint {
            folders_with_rules: folders.collect(),
            writes_can_pass_below: unmatched_writes == UnmatchedPolicy::Pass || rules.iter().any(is_wide),
        }
    }

    /// The warning for a rule that denies only a folder's own path. Paths that look like a file or an API action are
    /// skipped: they have other characters, or a segment that starts with `_`. So are rules with methods or conditions.
    pub(super) fn warning(&self, rule: &HttpRule) -> Option<String> {
        let path = rule.path.as_str();
        let is_plain = |c: char| c.is_alphanumeric() || "/-_".contains(c);
        let is_folder = path.chars().all(is_plain) && path != "/" && !path.contains("/_");
        let denies_all = rule.action == RuleAction::Deny
            && rule.methods.is_none()
            && rule.conditions == RequestConditions::default()
            && !rule.reads_body();
        (denies_all && is_folder && self.writes_can_pass_below && !self.folders_with_rules.contains(path))
            .then(|| {
                format!(
                    "{path:?} matches only this path, and writes below it are not denied; add a rule for \
                 \"{path}/{{*rest}}\", or list the rule's methods if you mean only this path"
                )
            })
    }
}

/// The usual methods first, so that they win a tie. Then the rest of IANA's registry, and the methods of
/// caches, UPnP and Icecast.
const METHODS: &str = "PUT POST DELETE PATCH GET HEAD OPTIONS MOVE COPY MKCOL PROPFIND PROPPATCH LOCK UNLOCK REPORT \
    SEARCH ACL BASELINE-CONTROL BIND CHECKIN CHECKOUT CONNECT LABEL LINK MERGE MKACTIVITY MKCALENDAR MKREDIRECTREF \
    MKWORKSPACE ORDERPATCH PRI QUERY REBIND TRACE UNBIND UNCHECKOUT UNLINK UPDATE UPDATEREDIRECTREF VERSION-CONTROL \
    PURGE BAN REFRESH M-SEARCH NOTIFY SUBSCRIBE UNSUBSCRIBE SOURCE";
