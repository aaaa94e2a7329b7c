//! The names of PostgreSQL settings and of MySQL attributes and variables that belong to the gate, such as `fencegate.token`.
//!
//! A client that gives one of them a value expects to be fenced by it. So the gate never ignores such a value: it takes
//! effect, or the client gets an error.

use std::sync::{Arc, Weak};

use super::DatabaseDialect;
use super::connections::SqlSessionEnd;
use super::harmless::listed;
use super::holder::SqlHolder;
use crate::base::Reason;
use crate::decide::rules::database::{DatabaseLogin, DatabaseRule, DatabaseRules, LoginLabel, LoginSource};
use crate::gate::admission::Refusal;
use crate::wire::sql::ReservedNames;
use crate::wire::steps::HarmlessStatements;

/// The gate's names for one session. A reload or another login can change them.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionNames(Arc<RuleNames>);

/// What the sessions of one rule share.
#[derive(Debug, Default)]
struct RuleNames {
    names: ReservedNames,
    /// The statements that the session's rule has listed as harmless.
    harmless: HarmlessStatements,
    /// The usual name of the token in the session's protocol.
    reserved: &'static str,
    rules: Weak<DatabaseRules>,
    rule: Option<usize>,
}

/// The harmless statements are not compared, because they follow from the rule.
impl PartialEq for SessionNames {
    fn eq(&self, SessionNames(other): &SessionNames) -> bool {
        let own = &self.0;
        own.rules.ptr_eq(&other.rules)
            && (own.rule, own.reserved, &own.names) == (other.rule, other.reserved, &other.names)
    }
}

impl SessionNames {
    pub(crate) fn new<D: DatabaseDialect>(holder: &SqlHolder<'_, D>, reserved: &'static str) -> SessionNames {
        let rules = &holder.gate().settings.rules;
        let own = holder.rule().into_iter().flat_map(DatabaseRule::settings);
        let of_others = rules.representative_rules().flat_map(DatabaseRule::settings);
        let names = own.chain(of_others.filter(|(name, source)| is_only_for_gate(rules, name, source)));
        let usual = other_reserved_names::<D>(holder.is_per_transaction())
            .iter()
            .copied();
        let names = ReservedNames::new(names.map(|(name, _)| name).chain([reserved]).chain(usual));
        let harmless = holder.rule().map(|rule| &rule.harmless_statements);
        let mut own = SessionNames(Arc::new(RuleNames {
            harmless: listed(D::WORD, harmless.into_iter().flatten()).unwrap_or_default(),
            names,
            reserved,
            rules: Arc::downgrade(rules),
            rule: holder.rule().map(|rule| rule.index),
        }));
        holder.parts().0.names.share(&mut own);
        own
    }

    /// The names under the session's present rules.
    pub(crate) fn of<D: DatabaseDialect>(&mut self, holder: &SqlHolder<'_, D>) -> &ReservedNames {
        let is_same = self.0.rules.as_ptr() == Arc::as_ptr(&holder.gate().settings.rules)
            && self.0.rule == holder.rule().map(|rule| rule.index);
        if !is_same {
            *self = SessionNames::new(holder, self.0.reserved);
        }
        &self.0.names
    }

    /// Like [`SessionNames::of`], together with the rule's harmless statements.
    pub(crate) fn with_harmless<D: DatabaseDialect>(
        &mut self,
        holder: &SqlHolder<'_, D>,
    ) -> (&ReservedNames, &HarmlessStatements) {
        self.of(holder);
        (&self.0.names, &self.0.harmless)
    }
}

/// Refuses a login that uses one of the gate's names although its rule doesn't read that name. The login may repeat
/// its token under such a name, because a client that can match several rules does that.
pub(crate) fn check_login<D: DatabaseDialect>(
    holder: &SqlHolder<'_, D>,
    reserved: &'static str,
) -> Result<(), SqlSessionEnd> {
    holder.check_scope()?;
    let Some(rule) = holder.rule().filter(|rule| !rule.fences.is_empty()) else {
        return Ok(());
    };
    let mut names = SessionNames::new(holder, reserved);
    let names = names.of(holder);
    let login = holder.login();
    let is_read = |name: &[u8]| {
        rule.settings()
            .any(|(read, _)| name.eq_ignore_ascii_case(read.as_bytes()))
    };
    let is_other_token = |value: &[u8]| {
        holder.would_change(&DatabaseLogin {
            renewed: Some(value.to_vec()),
            ..login.clone()
        })
    };
    let mut unread = login
        .settings
        .iter()
        .filter(|(name, _)| names.has(name) && !is_read(name) && LoginLabel::named(name).is_none());
    match unread.find(|(_, value)| is_other_token(value)) {
        Some((name, _)) if holder.has_token() => {
            holder.refuse_if_enforced(unread_name_refusal(Some(rule), name))
        }
        Some((name, _)) => holder.refuse_if_enforced(Refusal {
            reason: Reason::MissingToken,
            ..unread_name_refusal(Some(rule), name)
        }),
        None => Ok(()),
    }
}

/// The refusal of a name that the session's rule doesn't read.
pub(crate) fn unread_name_refusal(rule: Option<&DatabaseRule>, name: &[u8]) -> Refusal {
    let mut read: Vec<_> = rule
        .into_iter()
        .flat_map(DatabaseRule::settings)
        .map(|(name, _)| name)
        .collect();
    read.dedup();
    let others = match &read[..] {
        [] => String::new(),
        read => format!(", only {}", read.join(" and ")),
    };
    let name = shown(name);
    let detail =
        format!("the rule of this session does not read {name}{others}; leave it out, or change the rule");
    Refusal::new(Reason::NotAllowed, detail)
}

/// A name from a client, for a message.
pub(crate) fn shown(name: &[u8]) -> String {
    name[..name.len().min(63)].escape_ascii().to_string()
}

/// The gate's other names besides that of the token. Those that begin with `fencegate.` need no entry here.
fn other_reserved_names<D: DatabaseDialect>(is_per_transaction: bool) -> &'static [&'static str] {
    match (D::WORD, is_per_transaction) {
        ("mysql", true) => &[
            "fencing_resource",
            "fencing_lock",
            "fencing_tokens",
            "fencing_holder",
            "fencing_fences",
            MYSQL_GUARD_SWITCH,
        ],
        ("mysql", false) => &["fencing_fences"],
        (_, true) => &[POSTGRES_GUARD_SWITCH],
        (_, false) => &[],
    }
}

/// Whether this name turns off the guard (the check inside the database), as a migration does. The gate only makes sure
/// that the value ends with its transaction, and doesn't stay in a pooled connection.
pub(crate) fn is_guard_switch(name: &[u8]) -> bool {
    let mut switches = [POSTGRES_GUARD_SWITCH, MYSQL_GUARD_SWITCH].into_iter();
    switches.any(|switch| name.eq_ignore_ascii_case(switch.as_bytes()))
}

const POSTGRES_GUARD_SWITCH: &str = "fencing.guard";
const MYSQL_GUARD_SWITCH: &str = "fencing_guard";

/// Whether the name can only be meant for the gate. Clients also set `application_name` and the like for other
/// reasons, so these belong to the gate only in the sessions of a rule that reads them.
fn is_only_for_gate(rules: &DatabaseRules, name: &str, source: &LoginSource) -> bool {
    let mut fences = rules.representative_rules().flat_map(|rule| &rule.fences);
    let is_bare_token = source.pattern.is_none() && fences.any(|fence| fence.token == *source);
    name.contains('.') || is_bare_token && !matches!(name, "application_name" | "program_name")
}
