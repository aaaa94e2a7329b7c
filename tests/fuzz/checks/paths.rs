//! Paths: any target (the first line) and any `Destination` (the second) under several rules. Each spelling
//! of a path leads to the same resource or is refused. Backends decode paths in different ways: no backend
//! may find a resource at an accepted path unless the gate has compared the token of this resource.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use fencegate::internals::base::TokenFormat;
use fencegate::internals::decide::rules::verdict;
use fencegate::internals::decide::rules::{
    BodyTerms, ClientIdentity, HttpFence, HttpRule, HttpRuleInput, HttpRules, HttpTokenCarrier, PathFrom,
    PathPattern, PathStrictness, RequestConditions, RequestContent, ResourceTemplate, RuleScratch, RuleTerms,
    SAFE_METHODS, TokenSource, UnmatchedPolicies, UnmatchedPolicy,
};
use fencegate::internals::wire::http1::Header;

use super::Draw;

/// The first line of the input is a target, and the second line is a `Destination`.
pub fn check(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let (target, destination) = match text.split_once('\n') {
        Some((target, destination)) => (target, Some(destination)),
        None => (text, None),
    };
    let mut draw = Draw::of(data);
    for case in &*CASES {
        check_target(case, target, &mut draw);
        if let Some(destination) = destination {
            check_destination(case, target, destination);
        }
    }
}

/// A set of rules to check.
struct Case {
    rules: HttpRules,
    fold_case: bool,
}

/// Each set has these rules: a resource for a bucket with many keys, one for each key of any depth, one for
/// each single path segment, and two whose captures share a segment with fixed text.
const RULES: [(&str, &str); 5] = [
    ("/b/{bucket}/{*key}", "bucket/{bucket}"),
    ("/o/{*key}", "object/{key}"),
    ("/orders/{id}", "order/{id}"),
    ("/s/{name}.tfstate", "state/{name}"),
    ("/l/log-{*key}.csv", "log/{key}"),
];

static CASES: LazyLock<Vec<Case>> = LazyLock::new(|| {
    let mut cases = vec![];
    for paths in [PathStrictness::Strict, PathStrictness::Lenient] {
        for fold_case in [false, true] {
            cases.push(Case {
                rules: rule_set(paths, fold_case),
                fold_case,
            });
        }
    }
    cases
});

/// Requests without a matching rule pass. So a path that avoids its rule also avoids the fence, and the check
/// finds it.
fn rule_set(paths: PathStrictness, fold_case: bool) -> HttpRules {
    let mut rules = vec![];
    for with_destination in [true, false] {
        for (path, resource) in RULES {
            rules.push(rule(path, resource, with_destination, fold_case));
        }
    }
    for (index, rule) in rules.iter_mut().enumerate() {
        rule.terms.index = index;
    }
    let mut all = HttpRules::default();
    all.rules = rules.into();
    all.safe_methods = SAFE_METHODS.map(Box::from).into();
    all.paths = paths;
    all.unmatched = UnmatchedPolicies {
        reads: UnmatchedPolicy::Pass,
        writes: UnmatchedPolicy::Pass,
    };
    all
}

/// With a destination, the rule matches only MOVE, and fences both paths.
fn rule(path: &str, resource: &str, with_destination: bool, fold_case: bool) -> HttpRule {
    let path = PathPattern::parse(path).unwrap();
    let fence = |from: Option<&str>| HttpFence {
        resource: ResourceTemplate::parse(resource, &path, &[]).unwrap(),
        path_from: from.map(|name| PathFrom::Header(name.into())),
        token: TokenSource {
            carrier: HttpTokenCarrier::Header(["Fencing-Token".into()].into()),
            pattern: None,
        },
        format: TokenFormat::Integer,
        max_step: None,
    };
    let fences: Box<[HttpFence]> = match with_destination {
        true => [fence(None), fence(Some("Destination"))].into(),
        false => [fence(None)].into(),
    };
    HttpRule {
        terms: RuleTerms {
            fold_case,
            ..RuleTerms::default()
        },
        path,
        methods: with_destination.then(|| [Box::from("MOVE")].into()),
        safe_methods: None,
        conditions: RequestConditions::default(),
        body: BodyTerms::default(),
        fences,
    }
}

/// The decision about a request.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    Refused,
    /// It passes without a comparison.
    Unfenced,
    /// The token is compared. This is the rule's index in `RULES`, and the names of the resources.
    Fenced(usize, BTreeSet<String>),
}

fn ask(case: &Case, method: &str, target: &str, destination: Option<&str>) -> Verdict {
    let mut fields = vec![Header {
        name: "Fencing-Token",
        value: b"7",
    }];
    if let Some(destination) = destination {
        fields.push(Header {
            name: "Destination",
            value: destination.as_bytes(),
        });
    }
    let request = HttpRuleInput {
        method,
        target,
        host: "store.test:8080",
        fields: &fields,
        from: ClientIdentity {
            ip: IpAddr::V4(Ipv4Addr::LOCALHOST),
            cert: None,
        },
    };
    let mut scratch = RuleScratch::default();
    let matched = case.rules.extract(&request, RequestContent::Unread, &mut scratch);
    match (scratch.claims.verdict(), matched.rule) {
        (verdict::Verdict::Refuse(objection), _) => {
            assert!(!objection.detail().is_empty());
            Verdict::Refused
        }
        (_, None) => Verdict::Unfenced,
        (found, Some(rule)) => {
            assert_eq!(
                found,
                verdict::Verdict::Compare,
                "rule {}: {target:?}",
                rule.index
            );
            assert_eq!(matched.write, !matches!(method, "GET"));
            let names = scratch
                .claims
                .all()
                .map(|claim| claim.resource.to_owned())
                .collect();
            Verdict::Fenced(rule.index % RULES.len(), names)
        }
    }
}

fn check_target(case: &Case, target: &str, draw: &mut Draw) {
    let written = ask(case, "PUT", target, None);
    let read = ask(case, "GET", target, None);
    match (&written, &read) {
        (Verdict::Fenced(..), Verdict::Fenced(..)) | (Verdict::Unfenced, Verdict::Unfenced) => {
            assert_eq!(
                written, read,
                "a read and a write of {target:?} lead to different resources"
            );
        }
        (Verdict::Refused, Verdict::Refused) => {}
        // `*` has no path.
        (Verdict::Refused, Verdict::Unfenced) if target == "*" => {}
        _ => panic!("{target:?}: a write is {written:?}, but a read with a token is {read:?}"),
    }
    if let Verdict::Fenced(_, names) = &written {
        names.iter().for_each(|name| check_name(name));
    }
    if written == Verdict::Refused {
        return;
    }
    let mut others: Vec<String> = (0..3).map(|_| other_spelling(target, draw)).collect();
    if case.fold_case {
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        others.extend([path.to_lowercase() + query, path.to_uppercase() + query]);
    }
    for other in others {
        let verdict = ask(case, "PUT", &other, None);
        assert!(
            verdict == Verdict::Refused || verdict == written,
            "{target:?} is {written:?}, but {other:?} is {verdict:?}"
        );
    }
    check_backends(case, target, &written);
}

/// A resource's name has no empty segments, no `.` or `..`, and no characters that backends treat
/// differently.
fn check_name(name: &str) {
    assert!(!name.chars().any(char::is_control), "{name:?}");
    assert!(!name.contains(['\\', ';']), "{name:?}");
    for segment in name.split('/') {
        assert!(!matches!(segment, "" | "." | ".."), "{name:?}");
    }
}

/// A write with a destination passes only if no backend finds an uncompared resource at one of the two paths.
fn check_destination(case: &Case, target: &str, destination: &str) {
    for method in ["MOVE", "PUT"] {
        let verdict = ask(case, method, target, Some(destination));
        if verdict == Verdict::Refused {
            continue;
        }
        check_backends(case, target, &verdict);
        let place = destination.trim_matches([' ', '\t']);
        let is_url = |scheme: &str| {
            place
                .get(..scheme.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(scheme))
        };
        let path = match ["http://", "https://"].into_iter().find(|scheme| is_url(scheme)) {
            Some(scheme) => &place[scheme.len() + place[scheme.len()..].find('/').expect("it has a path")..],
            None => place,
        };
        check_backends(case, path, &verdict);
    }
}

/// Another spelling of the same path: each character is written as itself or as `%XX`, with hex digits in
/// either case. Some backends treat an encoded slash as another path. It is included too, because it must not
/// lead to another resource.
fn other_spelling(target: &str, draw: &mut Draw) -> String {
    let end = target.find('?').unwrap_or(target.len());
    let (path, query) = target.split_at(end);
    let (mut rest, mut out) = (path.as_bytes(), Vec::with_capacity(3 * target.len()));
    while let [first, tail @ ..] = rest {
        let escaped = escape_at(rest);
        let byte = escaped.unwrap_or(*first);
        let plain = byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@".contains(&byte);
        let is_slash = byte == b'/' && escaped.is_none();
        match draw.below(8) {
            1.. if is_slash => out.push(byte),
            _ if out.is_empty() || (*first == b'%' && escaped.is_none()) => out.push(*first),
            4.. if plain => out.push(byte),
            0 | 2 | 4 | 6 => out.extend(format!("%{byte:02x}").bytes()),
            _ => out.extend(format!("%{byte:02X}").bytes()),
        }
        rest = if escaped.is_some() { &tail[2..] } else { tail };
    }
    // The input was valid text, and every byte beyond ASCII is escaped now.
    String::from_utf8(out).expect("bytes beyond ASCII are escaped") + query
}

/// How a backend reads a path. Backends with each of these habits exist.
#[derive(Clone, Copy, Debug)]
struct Backend {
    /// Whether it removes `;…` from each segment.
    parameters: Parameters,
    /// It decodes the path first, and splits it at slashes afterwards.
    decodes_first: bool,
    /// It treats `\` as `/`.
    backslash: bool,
    /// It removes empty segments.
    collapses: bool,
    /// It resolves `.` and `..`.
    resolves: bool,
    /// It ignores everything after a NUL.
    cuts_at_nul: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Parameters {
    Kept,
    CutBefore,
    CutAfter,
}

/// All combinations.
fn backends() -> impl Iterator<Item = Backend> {
    use Parameters::{CutAfter, CutBefore, Kept};
    (0..32).flat_map(|bits: u32| {
        [Kept, CutBefore, CutAfter].map(|parameters| Backend {
            parameters,
            decodes_first: bits & 1 != 0,
            backslash: bits & 2 != 0,
            collapses: bits & 4 != 0,
            resolves: bits & 8 != 0,
            cuts_at_nul: bits & 16 != 0,
        })
    })
}

fn check_backends(case: &Case, target: &str, verdict: &Verdict) {
    for backend in backends() {
        let Some(segments) = backend.read(target) else {
            continue;
        };
        let Some((place, name)) = resource_of(&segments, case.fold_case) else {
            continue;
        };
        let asked = match verdict {
            Verdict::Fenced(rule, names) => {
                *rule == place && names.iter().any(|n| is_same_name(n, &name, case.fold_case))
            }
            Verdict::Unfenced | Verdict::Refused => false,
        };
        assert!(
            asked,
            "with {:?} paths and fold_case {}, {target:?} is {verdict:?}, but it is {name:?} for {backend:?}",
            case.rules.paths, case.fold_case
        );
    }
}

impl Backend {
    /// The segments as this backend reads them, or `None` if it refuses the path.
    fn read(self, target: &str) -> Option<Vec<String>> {
        let path = &target.as_bytes()[..target.find('?').unwrap_or(target.len())];
        let mut pieces: Vec<Vec<u8>> = vec![];
        if self.decodes_first {
            pieces.extend(self.split(&decoded(path, self.parameters == Parameters::CutBefore)));
        } else {
            for piece in self.split(path) {
                pieces.push(decoded(&piece, self.parameters == Parameters::CutBefore));
            }
        }
        // The part before the first slash is always empty.
        pieces.remove(0);
        let trailing = pieces.last().is_some_and(Vec::is_empty);
        if trailing {
            pieces.pop();
        }
        let mut found: Vec<Vec<u8>> = vec![];
        for mut piece in pieces {
            if self.parameters == Parameters::CutAfter {
                piece.truncate(piece.iter().position(|b| *b == b';').unwrap_or(piece.len()));
            }
            let nul = piece.iter().position(|b| *b == 0).filter(|_| self.cuts_at_nul);
            piece.truncate(nul.unwrap_or(piece.len()));
            match &*piece {
                b"" if self.collapses => {}
                b"." if self.resolves => {}
                b".." if self.resolves => drop(found.pop()),
                _ => found.push(piece),
            }
            if nul.is_some() {
                break;
            }
        }
        found
            .into_iter()
            .map(|piece| String::from_utf8(piece).ok())
            .collect()
    }

    fn split(self, path: &[u8]) -> Vec<Vec<u8>> {
        let is_slash = |b: &u8| *b == b'/' || (*b == b'\\' && self.backslash);
        path.split(is_slash).map(<[u8]>::to_vec).collect()
    }
}

/// Decodes `%XX`, and leaves everything else as it is. With `cut`, each `;` and the text up to the next slash
/// are removed.
fn decoded(text: &[u8], cut: bool) -> Vec<u8> {
    let (mut out, mut rest, mut skip) = (vec![], text, false);
    while let [first, tail @ ..] = rest {
        skip = cut && (*first == b';' || (skip && *first != b'/'));
        let escaped = escape_at(rest);
        if !skip {
            out.push(escaped.unwrap_or(*first));
        }
        rest = if escaped.is_some() { &tail[2..] } else { tail };
    }
    out
}

/// The byte for the `%XX` at the start of `text`, if there is one.
fn escape_at(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = text else { return None };
    let digit = |byte: &u8| {
        (*byte as char)
            .to_digit(16)
            .and_then(|digit| u8::try_from(digit).ok())
    };
    Some(digit(high)? << 4 | digit(low)?)
}

/// The rule's index in `RULES` and the name of the resource, found without the crate's own patterns.
fn resource_of(segments: &[String], fold_case: bool) -> Option<(usize, String)> {
    let is = |text: &str, word: &str| is_same_name(text, word, fold_case);
    let between = |text: &str, start: &str, end: &str| {
        let text = if fold_case { folded(text) } else { text.to_owned() };
        let inside = text.strip_prefix(start)?.strip_suffix(end)?;
        (!inside.is_empty()).then(|| inside.to_owned())
    };
    match segments {
        [s, name] if is(s, "s") => Some((3, format!("state/{}", between(name, "", ".tfstate")?))),
        [l, key @ ..] if is(l, "l") => Some((4, format!("log/{}", between(&key.join("/"), "log-", ".csv")?))),
        [b, bucket, key @ ..] if is(b, "b") && !key.is_empty() => Some((0, format!("bucket/{bucket}"))),
        [o, key @ ..] if is(o, "o") && !key.is_empty() => Some((1, format!("object/{}", key.join("/")))),
        [orders, id] if is(orders, "orders") => Some((2, format!("order/{id}"))),
        _ => None,
    }
}

/// Whether a store that ignores case could treat the two names as one. Stores use different case tables.
fn is_same_name(a: &str, b: &str, fold_case: bool) -> bool {
    a == b || (fold_case && folded(a) == folded(b))
}

fn folded(text: &str) -> String {
    text.to_lowercase().to_uppercase().to_lowercase()
}
