//! The configuration keys of one HTTP rule, and their checks. A rule says which requests it matches, how it names their
//! resources, and where their tokens are. Users read the doc comments inside `section!` as help texts.

use super::captures::{CaptureMap, conditions};
use super::scalars::{
    CookieName, FormField, HostPatternText, HttpMethodName, JsonSelector, MatchedField, PathField,
    PathPatternText, QueryName, TextPattern, TokenField, XmlSelector,
};
use super::warnings::{FolderDenyLint, warning_about_denied, warning_about_header, warning_about_query};
use crate::config::{
    Choice, CommonRuleKeys, ConfigReader, Flag, FormatKeys, Linted, List, MaybeEmpty, OneOrMore, Optional,
    Pairs, ParsedRule, PlacedValue, Text, TokenExpression, WithPlace, fences_of, warn_of_hidden_rules,
    warn_of_shadows, warning_about_resource,
};
use crate::decide::rules::{
    BodyTerms, HttpFence, HttpRule, HttpTokenCarrier, NamedCapture, PathFrom, PathPattern, ReadPolicy,
    RequestConditions, ResourceTemplate, RuleAction, RuleTerms, TokenSource, UnmatchedPolicy, ValuePattern,
};
use crate::section;

section! {
    /// One rule.
    pub struct HttpRuleKeys = "a rule" => ParsedRule<HttpRuleKeys, HttpFence> {
        ..terms: CommonRuleKeys,
        /// The requests that the rule takes.
        r#match: HttpMatchKeys,
        /// The methods that only read under this rule. They replace the listener's safe_methods. Write [] for a page that
        /// also writes on a GET, and [POST] for a read by POST.
        safe_methods: Optional<MaybeEmpty<Linted<HttpMethodName>>> => "[]",
        /// Ids outside the path: in the body, the query or a header field. Each value names a resource.
        captures: Optional<CaptureMap> => "{ id: { json: \"$.orders[*].id\", type: int } }",
        /// The name of the resource. {name} stands for a capture of the path, or an entry of captures; {host}, {header.NAME} and
        /// {query.NAME} for these parts of the request.
        resource: Optional<Text> => "orders/{id}",
        /// Where the token is in the request.
        token: Optional<HttpTokenKeys>,
        /// Several resources, each with its own token, instead of resource and token.
        fences: Optional<List<HttpFenceKeys>>,
        /// raise compares the tokens of reads too, and a higher token raises the mark. ignore lets reads pass
        /// as if they had no token.
        reads: Choice<ReadPolicy> = "raise",
        /// Whether the store ignores letter case in names. Then two names that differ only in letter case
        /// are the same resource.
        fold_case: Flag = "false",
        /// fence compares tokens. deny refuses all writes that the rule takes. pass is for requests that need no
        /// fence, such as a login: they go through with or without a token, and no holder waits for them.
        action: Choice<RuleAction> = "fence",
    }
}

section! {
    /// The requests that a rule takes. A condition that is left out always holds.
    pub struct HttpMatchKeys = "match" {
        /// The whole path. {name} stands for one segment, and {*rest} for one or more segments at the end. Both
        /// can have fixed text beside them, as in {name}.csv. {name:int} and {name:uuid} give all spellings of an id one name.
        path: Optional<Linted<PathPatternText>> => "/orders/{id:int}",
        /// The methods of the writes that the rule takes. If left out, it takes all writes. For reads, only
        /// the other conditions count. But a rule with action: pass takes only these methods, also among reads.
        methods: Optional<List<WithPlace<Linted<HttpMethodName>>>> => "[PUT, DELETE]",
        /// The host: store.test, or *.store.test for all names below it.
        host: Optional<OneOrMore<Linted<HostPatternText>>> => "store.test",
        /// Header fields that the request must have, with their values. A * stands for any characters.
        headers: Optional<Pairs<MatchedField, Linted<TextPattern>>> => "{ X-Kind: \"order-*\" }",
        /// Query fields that the request must have, with their values. A * stands for any characters.
        query: Optional<Pairs<QueryName, Linted<TextPattern>>> => "{ delete: \"\" }",
        /// Selectors for a JSON body, with their values. Each must find at least one value, and all of these must fit.
        json: Optional<Pairs<JsonSelector, Linted<TextPattern>>> => "{ \"$.method\": \"order.get*\" }",
        /// The same for an XML body.
        xml: Optional<Pairs<XmlSelector, Linted<TextPattern>>> => "{ //methodName: \"order.get*\" }",
        /// The same for the fields of a form and of the query.
        form: Optional<Pairs<FormField, Linted<TextPattern>>> => "{ action: delete }",
    }
}

section! {
    /// A resource and its token.
    pub struct HttpFenceKeys = "a fence" {
        /// The name of the resource. {name} stands for a capture of the path, or an entry of captures; {host}, {header.NAME} and
        /// {query.NAME} for these parts of the request.
        resource: Text => "orders/{id}",
        /// Where the token is in the request.
        token: HttpTokenKeys,
        /// Takes the parts of the name from a path in a header field or a query field, instead of the request's own path.
        path_from: Optional<PathFromKeys>,
    }
}

section! {
    /// Where a second path is in the request. You must set exactly one of header and query.
    pub struct PathFromKeys = "path_from" {
        /// The header field that holds a path or a URL, such as Destination.
        header: Optional<PathField> => "Destination",
        /// The query field that holds an absolute path.
        query: Optional<QueryName> => "destination",
        /// The start of the rule's path that the store leaves out in the query field. If left out, it is
        /// all up to /webhdfs/v1 in a path that has these segments, and nothing otherwise.
        prefix: Optional<Text> => "/webhdfs/v1",
    }
}

section! {
    /// Where a token is in the request. You must set exactly one of header, query and cookie.
    pub struct HttpTokenKeys = "token" => HttpTokenSpec {
        /// The header field with the token. If you list several, a request can use any one of them.
        header: Optional<OneOrMore<WithPlace<TokenField>>> => "Fencing-Token",
        /// The query field with the token.
        query: Optional<QueryName> => "token",
        /// The cookie with the token.
        cookie: Optional<CookieName> => "token",
        /// For a token that is only a part of the value: a regular expression whose one group is the token.
        pattern: Optional<TokenExpression> => "app/fencing-token\\.(\\d+)",
        ..form: FormatKeys,
    }
}

/// Where a token is, and how it is written.
#[derive(Clone, Debug)]
pub struct HttpTokenSpec {
    source: TokenSource,
    form: FormatKeys,
}

impl HttpTokenKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<HttpTokenSpec> {
        self.form.check_step(reader);
        let places = &self.places;
        let mut written = ["header", "query", "cookie"]
            .into_iter()
            .filter(|name| places.has(name));
        if let (Some(first), Some(second)) = (written.next(), written.next()) {
            let message = format!(
                "can't be used together with {first}: a token comes from one place; to accept either of two header fields, write \
                 header: [A, B]"
            );
            reader.problem_at_key(places, second, &message);
            return None;
        }
        let carrier = match (self.header, self.query, self.cookie) {
            (Some(names), _, _) => {
                check_duplicates(reader, names.iter())?;
                HttpTokenCarrier::Header(names.into_iter().map(|name| name.value).collect())
            }
            (None, Some(name), _) => HttpTokenCarrier::Query(name),
            (None, None, Some(name)) => HttpTokenCarrier::Cookie(name),
            (None, None, None) => {
                let name = places.name();
                let message = format!(
                    "{name} lacks the key \"header\", \"query\" or \"cookie\", which says where the token is"
                );
                reader.problem(places.at, message);
                return None;
            }
        };
        let pattern = self.pattern;
        let form = self.form;
        let source = TokenSource { carrier, pattern };
        Some(HttpTokenSpec { source, form })
    }
}

/// Reports the first name of a header field that is there twice. Letter case doesn't count.
fn check_duplicates<'n>(
    reader: &mut ConfigReader,
    names: impl Iterator<Item = &'n PlacedValue<Box<str>>>,
) -> Option<()> {
    let mut earlier: Vec<&PlacedValue<Box<str>>> = Vec::new();
    for name in names {
        let is_twin = |first: &&&PlacedValue<Box<str>>| first.value.eq_ignore_ascii_case(&name.value);
        if let Some(first) = earlier.iter().find(is_twin) {
            let message = format!("{} is there twice; the first one is at {}", name.value, first.at);
            reader.problem(name.at, message);
            return None;
        }
        earlier.push(name);
    }
    Some(())
}

impl PathFromKeys {
    fn build(self, reader: &mut ConfigReader, path: &PathPattern) -> Option<PathFrom> {
        let places = &self.places;
        let name = self.places.name();
        let (at, message) = match (self.header, self.query) {
            (Some(header), None) if self.prefix.is_none() => return Some(PathFrom::Header(header)),
            (Some(_), None) => (
                places.key("prefix"),
                format!("{name}: prefix is only for a path in the query; remove it"),
            ),
            (Some(_), Some(_)) => (
                places.key("query"),
                format!("{name} has both header and query; write a fence for each"),
            ),
            (None, None) => (
                places.at,
                format!("{name} lacks the key \"header\" or \"query\", which says where the path is"),
            ),
            (None, Some(query)) => match prefix_of(path.as_str(), self.prefix.as_deref()) {
                Some(prefix) => {
                    return Some(PathFrom::Query {
                        prefix: prefix.into(),
                        name: query,
                    });
                }
                None => (
                    places.at,
                    format!(
                        "{name}: the prefix must be whole segments at the start of the rule's path, without a capture, as /webhdfs/v1"
                    ),
                ),
            },
        };
        reader.problem(at, message);
        None
    }
}

/// The prefix of the rule's path that the store omits in a query field. `None` if the prefix doesn't fit `path`.
fn prefix_of<'p>(path: &'p str, written: Option<&'p str>) -> Option<&'p str> {
    const WEBHDFS: &str = "/webhdfs/v1/";
    let usual = path.find(WEBHDFS).map(|at| &path[..at + WEBHDFS.len()]);
    let prefix = written.or(usual).unwrap_or_default().trim_end_matches('/');
    let fits = path.strip_prefix(prefix)?.starts_with('/') && !prefix.contains(['{', '?']);
    (prefix.is_empty() || fits).then_some(prefix)
}

impl HttpFenceKeys {
    fn build(
        self,
        reader: &mut ConfigReader,
        path: &PathPattern,
        captures: &[NamedCapture],
    ) -> Option<PlacedValue<HttpFence>> {
        let names = path
            .captures()
            .chain(captures.iter().map(|capture| &*capture.name));
        reader.warn_at_value(
            &self.places,
            "resource",
            warning_about_resource(&self.resource, names),
        );
        let resource = ResourceTemplate::parse(&self.resource, path, captures);
        let value = HttpFence {
            resource: reader.made(&self.places, "resource", resource)?,
            path_from: match self.path_from {
                Some(from) => Some(from.build(reader, path)?),
                None => None,
            },
            token: self.token.source,
            format: self.token.form.format,
            max_step: self.token.form.max_step,
        };
        let at = self.places.value("resource");
        Some(PlacedValue { at, value })
    }
}

impl HttpMatchKeys {
    /// Warns of methods and fields that clients probably never send.
    fn warn(&self, reader: &mut ConfigReader, action: RuleAction) {
        let denied = self
            .methods
            .iter()
            .flatten()
            .filter(|_| action == RuleAction::Deny);
        let methods = denied.map(|method| ("methods", method.at, warning_about_denied(&method.value)));
        let headers = self.headers.iter().flatten();
        let headers = headers.map(|(name, _)| ("headers", name.at, warning_about_header(&name.value)));
        let query = self.query.iter().flatten();
        let query =
            query.map(|(name, value)| ("query", name.at, warning_about_query(&name.value, value.as_str())));
        for (key, at, warning) in methods.chain(headers).chain(query) {
            if let Some(warning) = warning {
                reader.warn(at, format!("{}: {warning}", self.places.path(key)));
            }
        }
    }
}

/// Warns about rules that match fewer requests than their authors probably mean.
pub(super) fn warn_of_narrow_rules(
    reader: &mut ConfigReader,
    (read, rules): (&[ParsedRule<HttpRuleKeys, HttpFence>], &[HttpRule]),
    safe_methods: &[PlacedValue<Box<str>>],
    unmatched_writes: UnmatchedPolicy,
) {
    let is_safe = |method: &str| safe_methods.iter().any(|safe| *safe.value == *method);
    warn_of_shadows(reader, read, rules, |rule, earlier| {
        rule.shadow(earlier.iter().copied(), is_safe)
    });
    warn_of_hidden_rules(reader, read, rules, |first, later| {
        first.hidden_method(later, is_safe)
    });
    let folders = FolderDenyLint::of(rules, unmatched_writes);
    for (rule, read) in rules.iter().zip(read) {
        reader.warn_at_value(&read.keys.r#match.places, "path", folders.warning(rule));
        if let Some((first, second)) = rule.clashing_fields() {
            let message = format!(
                "rule {:?} never matches: some stores take {first} and {second} for one field, so a request \
                 with both is refused; keep one of them",
                rule.name
            );
            reader.warn(read.terms.places.at, message);
        }
    }
}

impl HttpRuleKeys {
    fn check(mut self, reader: &mut ConfigReader) -> Option<ParsedRule<HttpRuleKeys, HttpFence>> {
        check_duplicates(
            reader,
            self.r#match.headers.iter().flatten().map(|(name, _)| name),
        );
        self.r#match.warn(reader, self.action);
        if let Some(methods) = &self.r#match.methods {
            reader.show_list(
                &self.r#match.places,
                "methods",
                methods.iter().map(|method| &*method.value),
            );
        }
        if let Some(methods) = &self.safe_methods {
            reader.show_list(
                &self.places,
                "safe_methods",
                methods.iter().map(|method| &**method),
            );
        }
        if self.r#match.json.is_some() && self.r#match.xml.is_some() {
            let message = "no body is both JSON and XML; write a rule for each, and tell them apart by Content-Type under headers";
            reader.problem_at_key(&self.r#match.places, "xml", message);
        }
        let single = (self.resource.take(), self.token.take());
        let one = |places, resource, token| HttpFenceKeys {
            places,
            resource,
            token,
            path_from: None,
        };
        let about = (&self.places, self.action);
        let fences = fences_of(reader, about, single, self.fences.take(), one)?;
        if self.action == RuleAction::Pass {
            reader.check_passed_list(&self.places, &self.r#match.places, "methods");
        }
        let path = self.r#match.path.clone().unwrap_or_else(PathPattern::any);
        self.check_captures(reader, &path, &fences);
        let captures = self.named_captures();
        let fences = fences
            .into_iter()
            .filter_map(|fence| fence.build(reader, &path, &captures));
        Some(ParsedRule {
            fences: fences.collect(),
            terms: self.terms.clone(),
            keys: self,
        })
    }

    /// Each named capture must have a name of its own, and be used.
    fn check_captures(&self, reader: &mut ConfigReader, path: &PathPattern, fences: &[HttpFenceKeys]) {
        for capture in self.captures.iter().flatten() {
            let name = &*capture.value.name;
            let problem = if path.captures().any(|in_path| in_path == name) {
                "the path has a capture of this name; rename one, and give the rule a fence for each"
            } else if !fences
                .iter()
                .any(|fence| fence.resource.contains(&format!("{{{name}}}")))
            {
                "no resource of the rule has this capture; write its name in braces there, or remove it"
            } else {
                continue;
            };
            reader.problem(
                capture.at,
                format!("{}.{name}: {problem}", self.places.path("captures")),
            );
        }
    }

    fn named_captures(&self) -> Vec<NamedCapture> {
        let captures = self.captures.iter().flatten();
        captures.map(|capture| capture.value.clone()).collect()
    }

    fn body_terms(&self) -> BodyTerms {
        let matches = &self.r#match;
        let in_body = [&matches.json, &matches.xml, &matches.form];
        let conditions = in_body.into_iter().flat_map(|pairs| conditions(pairs.as_deref()));
        BodyTerms::new(conditions.collect(), &self.named_captures())
    }

    pub(super) fn build(&self, fences: Box<[HttpFence]>, terms: RuleTerms) -> HttpRule {
        let matches = &self.r#match;
        let methods = matches.methods.as_ref();
        HttpRule {
            terms: RuleTerms {
                action: self.action,
                reads: self.reads,
                fold_case: self.fold_case,
                ..terms
            },
            path: matches.path.clone().unwrap_or_else(PathPattern::any),
            safe_methods: self.safe_methods.clone().map(Into::into),
            body: self.body_terms(),
            methods: methods.map(|methods| methods.iter().map(|method| method.value.clone()).collect()),
            conditions: RequestConditions {
                hosts: matches.host.clone().unwrap_or_default().into(),
                headers: patterns(matches.headers.as_deref()),
                query: patterns(matches.query.as_deref()),
            },
            fences,
        }
    }

    /// Warns of conditions that are allowed, but risky.
    pub(super) fn warn(
        &self,
        reader: &mut ConfigReader,
        rule: &HttpRule,
        safe_methods: &[PlacedValue<Box<str>>],
    ) {
        let matches = &self.r#match;
        let is_safe =
            |method: &&PlacedValue<Box<str>>| safe_methods.iter().any(|safe| safe.value == method.value);
        let listed = matches
            .methods
            .iter()
            .flatten()
            .filter(|_| !rule.passes() && self.safe_methods.is_none());
        for method in listed.filter(is_safe) {
            let message = format!(
                "{0}: {1} is a safe method, and methods has no effect on reads; if {1} writes here, give the rule \
                 safe_methods without it",
                matches.places.path("methods"),
                method.value
            );
            reader.warn(method.at, message);
        }
        if rule.methods.is_none() {
            self.warn_if_all_need_a_field(reader, rule);
        }
    }

    /// If `path_from` names a field, every write without that field is refused.
    fn warn_if_all_need_a_field(&self, reader: &mut ConfigReader, rule: &HttpRule) {
        let RequestConditions { headers, query, .. } = &rule.conditions;
        let warning = |field: &PathFrom| match field {
            PathFrom::Header(field) => {
                let is_condition = headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(field));
                (!is_condition).then(|| {
                    (
                        field.clone(),
                        "list the methods that have it, as methods: [MOVE, COPY]",
                    )
                })
            }
            PathFrom::Query { name, .. } => query.is_empty().then(|| {
                (
                    name.clone(),
                    "match only the writes that have it, as query: { op: RENAME }",
                )
            }),
        };
        let mut fields = rule.fences.iter().filter_map(|fence| fence.path_from.as_ref());
        if let Some((field, hint)) = fields.find_map(warning) {
            let message = format!(
                "a fence has path_from: {field}, so every write without that field is refused, also a PUT; {hint}"
            );
            reader.warn_at_key(&self.places, "match", &message);
        }
    }
}

/// The name of a field with its place in the file, and the values that the rule takes.
type FieldPattern = (PlacedValue<Box<str>>, ValuePattern);

/// The same pairs without their positions in the file.
fn patterns(pairs: Option<&[FieldPattern]>) -> Box<[(Box<str>, ValuePattern)]> {
    let pairs = pairs.unwrap_or_default().iter();
    pairs
        .map(|(name, value)| (name.value.clone(), value.clone()))
        .collect()
}
