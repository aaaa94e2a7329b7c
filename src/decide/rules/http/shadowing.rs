//! Finds HTTP rules that never get some of their requests, because earlier rules match these first. Checks of the
//! configuration use this for their warnings. No request runs this code.

use std::slice;

use super::HttpRule;
use super::body_condition::BodyCondition;
use super::condition::HostPattern;
use super::query::same_key;
use crate::base::field::same_variable;
use crate::decide::rules::ShadowingRules;

impl HttpRule {
    /// Whether this rule matches or refuses every request of `later` for these hosts, if methods are ignored.
    pub(super) fn covers_target(&self, later: &HttpRule, hosts: &[HostPattern]) -> bool {
        let in_body = &self.body.conditions;
        let depends_on_case =
            || self.path.has_text() || self.conditions.depend_on_case() || !in_body.is_empty();
        let is_demanded = |own: &BodyCondition| later.body.conditions.iter().any(|theirs| own.covers(theirs));
        let path = match self.fold_case {
            true => self.path.covers_with(&later.path, true),
            false => self.path.covers(&later.path) && !(later.fold_case && depends_on_case()),
        };
        path && self.conditions.cover_hosts(hosts)
            && self.conditions.cover_fields(&later.conditions)
            && in_body.iter().all(is_demanded)
    }

    /// A method that `later` makes a write by its own `safe_methods`, but that this earlier rule matches as a read.
    pub(crate) fn hidden_write<'m>(&self, later: &HttpRule, safe_methods: &[&'m str]) -> Option<&'m str> {
        let is_hidden = |method: &&str| {
            self.is_safe(method, |_| true)
                && !later.is_safe(method, |_| true)
                && later.matches_write(Some(method))
        };
        let method = safe_methods.iter().copied().find(is_hidden)?;
        (self.matches_reads() && self.covers_target(later, &later.conditions.hosts)).then_some(method)
    }

    /// The earlier rules that together match all writes of this rule, each for some of its methods or hosts.
    pub(crate) fn shadow<'r>(
        &self,
        earlier: impl Iterator<Item = &'r HttpRule> + Clone,
        is_safe: impl Fn(&str) -> bool,
    ) -> Option<ShadowingRules> {
        let writes: Vec<Option<&str>> = match &self.methods {
            Some(methods) => methods
                .iter()
                .filter(|m| !self.is_safe(m, &is_safe))
                .map(|m| Some(&**m))
                .collect(),
            None => vec![None],
        };
        let hosts = self.conditions.hosts.iter().map(slice::from_ref);
        let mut shadow = ShadowingRules::default();
        for hosts in hosts.chain(self.conditions.hosts.is_empty().then_some(&[][..])) {
            let mut wider = earlier.clone().filter(|first| first.covers_target(self, hosts));
            for method in &writes {
                let matching = wider.clone().find(|first| first.matches_write(*method))?;
                shadow.add(matching);
            }
            shadow.leaves_reads |= self.matches_reads() && !wider.any(HttpRule::matches_reads);
        }
        (!writes.is_empty()).then_some(shadow)
    }

    /// Whether the rule matches writes with this method. `None` asks about all methods.
    pub(super) fn matches_write(&self, method: Option<&str>) -> bool {
        let methods = self.methods.as_deref();
        methods.is_none_or(|methods| methods.iter().any(|known| Some(&**known) == method))
    }

    /// Two required fields whose names some backends treat as the same. A request with both fields is refused, so the
    /// rule can never match.
    pub(crate) fn clashing_fields(&self) -> Option<(&str, &str)> {
        let headers = self.conditions.headers.iter().map(|(name, _)| &**name);
        let query = self.conditions.query.iter().map(|(name, _)| &**name);
        first_equal_pair(headers, same_variable).or_else(|| first_equal_pair(query, same_key))
    }
}

fn first_equal_pair<'n>(
    mut names: impl Iterator<Item = &'n str> + Clone,
    same: fn(&str, &str) -> bool,
) -> Option<(&'n str, &'n str)> {
    while let Some(first) = names.next() {
        if let Some(second) = names.clone().find(|second| same(first, second)) {
            return Some((first, second));
        }
    }
    None
}
