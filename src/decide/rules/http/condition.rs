//! The conditions in an HTTP rule's `match` on the host, header fields and query fields of a request.
//!
//! Backends differ in how they read these. A request fails a condition only if it fails for every backend. If the
//! result depends on the backend, the request is refused. Otherwise a client could bypass a rule with an odd spelling.

use super::host::{self, HostPort};
use super::query::{self, PlusMeaning, QueryField, TextMatch};
use super::request::{HeadMatch, RequestView};
use crate::base::field::same_variable;
use crate::decide::rules::fold::folded;
use crate::decide::rules::glob::fits;

/// The conditions of a rule. All must hold. An empty list holds for every request.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RequestConditions {
    /// The request must be for one of these hosts.
    pub hosts: Box<[HostPattern]>,
    /// The request must have all of these header fields.
    pub headers: Box<[(Box<str>, ValuePattern)]>,
    /// The request must have all of these query fields.
    pub query: Box<[(Box<str>, ValuePattern)]>,
}

/// `store.test`, `*.store.test` for all of its subdomains, or either with a port.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HostPattern {
    text: Box<str>,
    /// The host and its port, without the leading `*.`.
    name: Box<str>,
    /// The pattern starts with `*.`, so it matches the subdomains of `name`.
    below: bool,
}

/// A value in which `*` stands for any text. An empty pattern matches every value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValuePattern(Box<str>);

impl RequestConditions {
    /// Compares a request with all conditions.
    pub(super) fn evaluate(&self, view: &RequestView<'_>, fold_case: bool) -> HeadMatch {
        let headers = self.headers.iter().enumerate();
        let query = self.query.iter().enumerate();
        let results = std::iter::once_with(|| self.host(view))
            .chain(headers.map(|(index, (name, value))| header(view, name, value, fold_case, index)))
            .chain(query.map(|(index, (name, value))| query_field(view, name, value, fold_case, index)));
        let mut fit = HeadMatch::Matches;
        for result in results {
            if result.is_ruled_out() {
                return result;
            }
            if fit == HeadMatch::Matches {
                fit = result;
            }
        }
        fit
    }

    /// The name of the first field whose comparison has this result.
    pub(super) fn field_with_result(
        &self,
        head_match: HeadMatch,
        view: &RequestView<'_>,
        fold_case: bool,
    ) -> Option<&str> {
        let mut headers = self.headers.iter();
        let mut query = self.query.iter();
        let found = headers
            .find(|(name, value)| header(view, name, value, fold_case, 0) == head_match)
            .or_else(|| {
                query.find(|(name, value)| query_field(view, name, value, fold_case, 0) == head_match)
            });
        found.map(|(name, _)| &**name)
    }

    /// Whether there is a condition on this header field.
    pub(super) fn reads_header(&self, name: &str) -> bool {
        self.headers
            .iter()
            .any(|(known, _)| known.eq_ignore_ascii_case(name))
    }

    /// Whether some condition depends on the letter case of a value.
    pub(super) fn depend_on_case(&self) -> bool {
        let mut fields = self.headers.iter().chain(&self.query);
        fields.any(|(_, value)| !value.matches_all())
    }

    /// Whether these hosts include all of the `later` hosts. An empty list stands for all hosts.
    pub(super) fn cover_hosts(&self, later: &[HostPattern]) -> bool {
        self.hosts.is_empty()
            || (!later.is_empty() && later.iter().all(|l| self.hosts.iter().any(|m| m.covers(l))))
    }

    /// Whether every request with the fields of `later` also has these fields, or is refused.
    pub(super) fn cover_fields(&self, later: &RequestConditions) -> bool {
        let all = |mine: &[(Box<str>, ValuePattern)],
                   theirs: &[(Box<str>, ValuePattern)],
                   same: fn(&str, &str) -> bool| {
            mine.iter()
                .all(|(name, value)| theirs.iter().any(|(n, v)| same(n, name) && value.covers(v)))
        };
        all(&self.headers, &later.headers, str::eq_ignore_ascii_case)
            && all(&self.query, &later.query, |a, b| a == b)
    }

    fn host(&self, view: &RequestView<'_>) -> HeadMatch {
        if self.hosts.is_empty() {
            return HeadMatch::Matches;
        }
        let takes = |host: &HostPort<'_>| self.hosts.iter().any(|pattern| pattern.matches(host));
        let Some(host) = HostPort::read(view.request.host) else {
            return HeadMatch::Unclear(
                "the rule asks for a host, and the Host field is missing or can't be read",
            );
        };
        let verdict = takes(&host);
        if host::others(view.request.fields).any(|other| other.is_none_or(|other| takes(&other) != verdict)) {
            return HeadMatch::Unclear(
                "a field names another host than Host does, and the rule asks for a host",
            );
        }
        if verdict {
            HeadMatch::Matches
        } else {
            HeadMatch::OtherHost
        }
    }
}

/// Compares a request with one condition on a header field. `index` is the condition's position, for the result.
fn header(
    view: &RequestView<'_>,
    name: &str,
    value: &ValuePattern,
    fold_case: bool,
    index: usize,
) -> HeadMatch {
    let mut found = view.request.fields.iter().filter(|f| same_variable(f.name, name));
    let Some(first) = found.next() else {
        return HeadMatch::OtherHeader(index);
    };
    if found.next().is_some() {
        return HeadMatch::Unclear("a header field that the rule asks for was sent twice");
    }
    if !first.name.eq_ignore_ascii_case(name) {
        return HeadMatch::Unclear(
            "a header field has a name that some stores confuse with a field that the rule asks for",
        );
    }
    let text = String::from_utf8_lossy(first.value);
    match value.compare_in_header(text.trim_matches([' ', '\t']), fold_case) {
        TextMatch::Same => HeadMatch::Matches,
        TextMatch::Near => HeadMatch::Unclear(
            "a header field's value differs from the one that the rule asks for only in letter case, or in the text around it",
        ),
        TextMatch::Other => HeadMatch::OtherHeader(index),
    }
}

/// Like [`header`], for a condition on a query field.
fn query_field(
    view: &RequestView<'_>,
    name: &str,
    value: &ValuePattern,
    fold_case: bool,
    index: usize,
) -> HeadMatch {
    let text = match query::find(view.query.unwrap_or(""), name) {
        QueryField::Absent => return HeadMatch::OtherQuery(index),
        QueryField::Unclear => {
            return HeadMatch::Unclear(
                "a query field that the rule asks for was sent twice, or the query can be read in two ways",
            );
        }
        QueryField::Once(text) => text,
    };
    if value.matches_all() {
        return HeadMatch::Matches;
    }
    // Some backends read a + as a space, others as a +.
    let (Some(space), Some(plus)) = (
        query::decode(text, PlusMeaning::Space),
        query::decode(text, PlusMeaning::Itself),
    ) else {
        return HeadMatch::Unclear("a query field that the rule asks for has a bad encoding");
    };
    match (value.compare(&space, fold_case), value.compare(&plus, fold_case)) {
        (TextMatch::Same, TextMatch::Same) => HeadMatch::Matches,
        (TextMatch::Other, TextMatch::Other) => HeadMatch::OtherQuery(index),
        _ => HeadMatch::Unclear(
            "a query field's value differs from the one that the rule asks for only in letter case or spaces",
        ),
    }
}

impl HostPattern {
    /// Reads a pattern.
    ///
    /// # Errors
    /// The text says what is wrong, and how to write the pattern.
    pub(crate) fn parse(text: &str) -> Result<HostPattern, String> {
        let (name, below) = match text.strip_prefix("*.") {
            Some(name) => (name, true),
            None => (text, false),
        };
        let host = HostPort::read(name);
        if host.is_none() || (below && name.starts_with('[')) {
            return Err(invalid_host_message(text));
        }
        Ok(HostPattern {
            text: text.into(),
            name: name.into(),
            below,
        })
    }

    /// The pattern as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    fn host(&self) -> HostPort<'_> {
        HostPort::read(&self.name).expect("parse has read it already")
    }

    fn matches(&self, host: &HostPort<'_>) -> bool {
        let mine = self.host();
        let name = match self.below {
            true => host.is_subdomain_of(&mine),
            false => host.same_name(&mine),
        };
        // A request without a port means 80 or 443, depending on TLS, so both fit.
        let port = match (mine.port, host.port) {
            (None, _) => true,
            (Some(wanted), None) => host::is_default_port(wanted),
            (Some(wanted), Some(port)) => wanted == port,
        };
        name && port
    }

    fn covers(&self, later: &HostPattern) -> bool {
        let mine = self.host();
        let theirs = later.host();
        let name = match (self.below, later.below) {
            (true, true) => theirs.same_name(&mine) || theirs.is_subdomain_of(&mine),
            (true, false) => theirs.is_subdomain_of(&mine),
            (false, true) => false,
            (false, false) => theirs.same_name(&mine),
        };
        name && (mine.port.is_none() || mine.port == theirs.port)
    }
}

impl ValuePattern {
    /// Reads a pattern. Every text without control characters, and without spaces at its ends, is a pattern.
    ///
    /// # Errors
    /// The text says what is wrong with the pattern.
    pub(crate) fn parse(text: &str) -> Result<ValuePattern, String> {
        if text.chars().any(char::is_control) || text != text.trim() {
            return Err(format!(
                "{text:?} is not a value: it has a control character, or spaces at its ends"
            ));
        }
        Ok(ValuePattern(text.into()))
    }

    /// The pattern as written.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn matches_all(&self) -> bool {
        self.0.bytes().all(|b| b == b'*')
    }

    /// Whether every value that fits `later` also fits this pattern.
    pub(super) fn covers(&self, later: &ValuePattern) -> bool {
        // A star in the later pattern can only be matched by a star in this one.
        self.matches_all() || (!later.matches_all() && fits(&self.0, &later.0))
    }

    /// The pattern for a header field's value without its quotes.
    pub(super) fn unquoted(&self) -> &str {
        unquoted(&self.0)
    }

    /// Compares a header field's value, and ignores double quotes around it. SOAP clients differ in sending them.
    fn compare_in_header(&self, value: &str, fold_case: bool) -> TextMatch {
        match (self.compare(value, fold_case), self.unquoted()) {
            (TextMatch::Same, _) => TextMatch::Same,
            (as_sent, pattern) if pattern == &*self.0 && unquoted(value) == value => as_sent,
            (as_sent, pattern) => match compare(pattern, unquoted(value), fold_case) {
                TextMatch::Other => as_sent,
                closer => closer,
            },
        }
    }

    pub(super) fn compare(&self, value: &str, fold_case: bool) -> TextMatch {
        match self.matches_all() {
            true => TextMatch::Same,
            false => compare(&self.0, value, fold_case),
        }
    }
}

/// Compares a value with the pattern `written`. The result is `Near` if only some backends would see a match.
fn compare(written: &str, value: &str, fold_case: bool) -> TextMatch {
    let pattern = fold(written);
    if fits(written, value) || (fold_case && fits(&pattern, &fold(value))) {
        // Some backends cut a value at a NUL, or drop a line break.
        return match value.chars().any(char::is_control) {
            true => TextMatch::Near,
            false => TextMatch::Same,
        };
    }
    // Some backends take one value of a list, or drop parameters, quotes and spaces.
    let near = |text: &str| fits(&pattern, &fold(text.trim_matches([' ', '\t', '"', '\'', '\0'])));
    if near(value) || value.split([',', ';', '\0']).any(near) {
        return TextMatch::Near;
    }
    TextMatch::Other
}

/// The text between two double quotes, if it has no other quote and no backslash. Otherwise the same text.
fn unquoted(text: &str) -> &str {
    let inside = text.strip_prefix('"').and_then(|text| text.strip_suffix('"'));
    inside
        .filter(|inside| !inside.contains(['"', '\\']))
        .unwrap_or(text)
}

/// The error for a text that is not a pattern of hosts.
fn invalid_host_message(text: &str) -> String {
    let authority = text.split_once("://").map_or(text, |(_, authority)| authority);
    // A URL can have a password before its host.
    let (shown, authority) = match authority.rsplit_once('@') {
        Some((_, authority)) => ("a text with an @".into(), authority),
        None => (format!("{text:?}"), authority),
    };
    let host = authority.split('/').next().unwrap_or_default().trim();
    let hint = match host.split_once("}.") {
        Some((_, domain)) => format!("write \"*.{domain}\", and {{host}} in the resource for the whole name"),
        None if HostPort::read(host.trim_start_matches("*.")).is_some() && host != text => {
            format!("write {host:?}, without a scheme or a path")
        }
        None => "write store.test, or *.store.test for all of its subdomains, and add a port only if the rule is for this port".into(),
    };
    format!("{shown} is not a host; {hint}")
}

fn fold(text: &str) -> String {
    folded(text).collect()
}

#[cfg(test)]
mod tests {
    use super::{HostPattern, TextMatch, ValuePattern};
    use crate::decide::rules::http::host::HostPort;

    #[test]
    fn a_value_is_near_the_pattern_if_some_backend_could_take_it() {
        let like = |pattern: &str, text: &str| ValuePattern::parse(pattern).unwrap().compare(text, false);
        for (pattern, text, wanted) in [
            ("", "", TextMatch::Same),
            ("", "x", TextMatch::Same),
            ("*", "", TextMatch::Same),
            ("tenant-a", " tenant-a\t", TextMatch::Near),
            ("*-b", "tenant-a\0-b", TextMatch::Near),
            ("tenant-a", "Tenant-A", TextMatch::Near),
            ("tenant-a", "\"tenant-a\"", TextMatch::Near),
            ("tenant-a", "tenant-b, tenant-a", TextMatch::Near),
            ("tenant-a", "tenant-a;q=1", TextMatch::Near),
            ("tenant-a", "tenant-a\0x", TextMatch::Near),
            ("tenant-a", "tenant-ab", TextMatch::Other),
            ("tenant-*", "other", TextMatch::Other),
        ] {
            assert_eq!(like(pattern, text), wanted, "{pattern:?} {text:?}");
        }
        let folding = ValuePattern::parse("tenant-a").unwrap();
        assert_eq!(folding.compare("TENANT-A", true), TextMatch::Same);
    }

    #[test]
    fn letter_case_final_dot_and_default_port_of_a_host_do_not_matter() {
        for (pattern, host, wanted) in [
            ("store.test", "STORE.test.:8080", true),
            ("store.test", "a.store.test", false),
            ("*.store.test", "a.b.store.test", true),
            ("*.store.test", "store.test", false),
            ("store.test:8080", "store.test:8080", true),
            ("store.test:8080", "store.test", false),
            ("store.test:443", "store.test", true),
            ("[::1]", "[0::1]:80", true),
        ] {
            let pattern = HostPattern::parse(pattern).unwrap();
            assert_eq!(
                pattern.matches(&HostPort::read(host).unwrap()),
                wanted,
                "{} {host}",
                pattern.as_str()
            );
        }
        for bad in ["", "*", "*.", "a.*.b", "http://a", "a/b", "*.[::1]", "a:x"] {
            assert!(HostPattern::parse(bad).is_err(), "{bad}");
        }
    }
}
