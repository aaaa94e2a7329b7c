//! The configuration that PostgreSQL and MySQL listeners share. This file declares those keys, checks that they fit
//! together, and builds the [`SqlSettings`] that the gate runs with. Users read the doc comments inside `section!` as help texts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use super::harmless::listed;
use super::patterns::NamePatternText;
use crate::config::{
    Alpn, CheckedListener, Choice, CommonRuleKeys, ConfigReader, Count, DatabaseUrl, DrainDelays, Either,
    FenceOrDeny, Flag, FormatKeys, Linted, List, ListenerKeys, OneOrMore, Optional, OwnPassword, ParsedRule,
    PlacedValue, Positive, ScalarForm, Text, Tlv, TokenExpression, True, UpstreamKeys, accept_proxy,
    build_rules, fences_of, warning_about_resource,
};
use crate::decide::rules::database::{
    DatabaseFence, DatabaseRule, DatabaseRules, LoginField, LoginSource, ResourceNaming,
};
use crate::decide::rules::{RuleAction, RuleTerms, TokenScope, UnmatchedPolicy};
use crate::{scalars, section};

/// The checked keys of a listener for a database.
#[derive(Debug)]
pub struct SqlSettings<O> {
    /// The rules.
    pub(crate) rules: Arc<DatabaseRules>,
    /// Limits for clients.
    pub(crate) limits: SqlLimits,
    /// Whether each connection begins with a PROXY header.
    pub(crate) accept_proxy: bool,
    /// How long the gate waits for the response to a statement that it has cancelled.
    pub(crate) response_timeout: Duration,
    /// The settings that only the listener's dialect has.
    pub(crate) options: O,
}

section! {
    /// The keys of a listener for any database.
    pub struct SqlSessionKeys = "a listener" {
        /// Whether each connection begins with a PROXY header, version 1 or 2. If left out, it does if a rule
        /// reads a proxy_tlv.
        accept_proxy: Optional<Flag> => "true",
        /// Limits for clients.
        limits: SqlLimits = "{}",
        /// What happens to sessions that no rule matches.
        unmatched: UnmatchedSessions = "{}",
    }
}

section! {
    /// The database server.
    pub struct SqlServerKeys = "an upstream" {
        /// The server's address: postgres://HOST, mysql://HOST, tcp://HOST:PORT or unix:/PATH. For several servers
        /// of which one takes writes: HOST:PORT,HOST:PORT, with a username.
        url: DatabaseUrl => "tcp://127.0.0.1:5432",
        /// How long statements may still take effect after their connection is lost, where the server gives no
        /// proof. It must cover your longest statement.
        settle_after: Positive = "60s",
        /// How long fencegate waits for the answer to a statement that it has cancelled. Then it resets the
        /// connection, and settle_after begins. Other statements have no time limit.
        response_timeout: Positive = "60s",
        /// Whether the gate records its connections to the server, and ends them there after a lost answer or a
        /// crash. A new holder then waits for the server's confirmation. With false it waits for settle_after.
        proof: Flag = "true",
        ..shared: UpstreamKeys,
    }
}

section! {
    /// Limits for clients.
    pub struct SqlLimits = "limits" {
        /// How long a login may take, including TLS. The wait for older writes doesn't count.
        login_timeout: Positive = "10s",
        /// How long a client may be silent. If left out, for ever.
        idle_timeout: Optional<Positive> => "1h",
        /// How many sessions may wait at once for older writes.
        max_waiting: Count = "1024",
    }
}

section! {
    /// What happens to sessions that no rule matches.
    pub struct UnmatchedSessions = "unmatched" {
        /// Whether these sessions are refused, or pass without a fence. Every session counts as a write.
        writes: Choice<UnmatchedPolicy> = "deny",
    }
}

section! {
    /// One rule.
    pub struct SqlRuleKeys = "a rule" => ParsedRule<SqlRuleKeys, DatabaseFence> {
        ..terms: CommonRuleKeys,
        /// The logins that the rule matches.
        r#match: SqlMatchKeys = "{}",
        /// The name of the resource, in which {database} and {user} are filled in. Or the place where the
        /// client names it.
        resource: Optional<Either<SqlResourceName, LoginSourceKeys>> => "db/{database}",
        /// Where the token comes from.
        token: Optional<SqlTokenKeys>,
        /// Several resources, each with its token, in place of resource and token.
        fences: Optional<List<SqlFenceKeys>>,
        /// How long a token counts. session: for its connection. transaction: each transaction presents its own
        /// token, so the connections can come from a pool.
        scope: Choice<TokenScope> = "session",
        /// With scope: transaction, further whole statements that need no token, such as a pool's health check. They
        /// must change no data. A parameter in them stands for any string, number or parameter.
        harmless_statements: Optional<List<Text>> => "[\"SELECT 1 FROM health\"]",
        /// PostgreSQL only: a session without a token starts as read-only, and is not fenced. This stops
        /// mistakes, but not a client that sends BEGIN READ WRITE.
        read_only_without_token: Flag = "false",
        /// Whether the server ignores letter case in the names of databases.
        fold_case: Flag = "false",
        /// deny refuses the sessions that the rule matches.
        action: FenceOrDeny = "fence",
    }
}

section! {
    /// The logins that a rule matches.
    pub struct SqlMatchKeys = "match" {
        /// The name of the database. A * stands for any characters. If left out, all databases. A rule with
        /// action: deny can have a list.
        database: Optional<OneOrMore<Linted<NamePatternText>>> => "ledger",
        /// The name of the user. A * stands for any characters. If left out, all users.
        user: Optional<Linted<NamePatternText>> => "app",
    }
}

section! {
    /// A resource and its token.
    pub struct SqlFenceKeys = "a fence" {
        /// The name of the resource, or the place where the client names it.
        resource: Either<SqlResourceName, LoginSourceKeys> => "db/{database}",
        /// Where the token comes from.
        token: SqlTokenKeys,
    }
}

section! {
    /// One place in the login.
    pub struct LoginSourceKeys = "resource" => LoginSource {
        /// PostgreSQL only: the client sends it as this setting, for example in PGOPTIONS.
        startup_option: Optional<Text> => "fencegate.token",
        /// PostgreSQL only: the client sends it in its application_name.
        application_name: Optional<True> => "true",
        /// MySQL only: the client sends it as this connection attribute.
        connection_attribute: Optional<Text> => "fencing_token",
        /// The client sends it in the user's name. This needs a pattern.
        user: Optional<True> => "true",
        /// A proxy sends it in this TLV of the PROXY header.
        proxy_tlv: Optional<Tlv> => "0xE1",
        /// A regular expression that finds it in a longer value. It must have exactly one group.
        pattern: Optional<TokenExpression> => "token=(\\d+)",
    }
}

section! {
    /// Where a token comes from, and how it is written.
    pub struct SqlTokenKeys = "token" {
        ..source: LoginSourceKeys,
        /// MySQL only: fencegate removes all that the pattern matches from the user's name. So the server needs
        /// no user for each token.
        strip: Flag = "false",
        ..form: FormatKeys,
    }
}

scalars! {
    /// The name of a resource.
    pub SqlResourceName(ResourceNaming): "a name such as \"db/{database}\"", "names", ScalarForm::Text, ResourceNaming::template;
}

impl SqlServerKeys {
    /// Checks the keys `username` and `password_file` beside these, and reads the password.
    pub(crate) fn own_password(&self, reader: &mut ConfigReader, file: Option<&Path>) -> Option<OwnPassword> {
        let places = &self.places;
        if !places.has("username") && places.has("password_file") {
            reader.problem_at_key(places, "password_file", "needs a username too");
        } else if !places.has("username") && self.url.has_several_servers() {
            let message = format!(
                "{} names several servers, and fencegate has to ask them which one takes writes; add username and \
                 password_file of a user who may log in at each",
                places.path("url")
            );
            reader.problem(places.value("url"), message);
        }
        reader.own_password(places, file?)
    }
}

impl LoginSourceKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<LoginSource> {
        let places = &self.places;
        reader.check_dialect(
            places,
            &["startup_option", "application_name", "connection_attribute"],
        );
        let name = self.application_name.map(|True| "application_name".to_owned());
        let settings =
            [self.startup_option, name, self.connection_attribute].map(|name| name.map(LoginField::Setting));
        let others = [
            self.user.map(|True| LoginField::User),
            self.proxy_tlv.map(LoginField::Tlv),
        ];
        let mut fields = settings.into_iter().chain(others).flatten();
        let needed = match (fields.next(), fields.next()) {
            (Some(LoginField::User), None) if self.pattern.is_none() => {
                "a pattern that finds it in the user's name"
            }
            (Some(field), None) => {
                return Some(LoginSource {
                    field,
                    pattern: self.pattern,
                });
            }
            _ if reader.protocol() == "mysql" => "exactly one of connection_attribute, user and proxy_tlv",
            _ => "exactly one of startup_option, application_name, user and proxy_tlv",
        };
        reader.problem(places.at, format!("{} needs {needed}", places.name()));
        None
    }
}

impl SqlFenceKeys {
    fn build(self, reader: &mut ConfigReader) -> Option<PlacedValue<DatabaseFence>> {
        let SqlTokenKeys {
            places,
            source,
            strip,
            form,
        } = self.token;
        form.check_step(reader);
        let token = source.check(reader)?;
        if strip && (token.field != LoginField::User || reader.protocol() != "mysql") {
            reader.problem_at_key(&places, "strip", "needs user: true and protocol: mysql");
        }
        let resource = match self.resource {
            Either::Value(template) => template,
            Either::Map(source) => ResourceNaming::Client(source),
        };
        if let ResourceNaming::Template(text) = &resource {
            reader.warn_at_value(
                &self.places,
                "resource",
                warning_about_resource(text, ["database", "user"].into_iter()),
            );
        }
        let at = self.places.value("resource");
        if matches!(&resource, ResourceNaming::Client(by) if by.field == token.field && (by.pattern.is_none() || *by == token))
        {
            let path = self.places.path("resource");
            reader.problem(at, format!("{path} would contain the token, so each holder would have its own fence; take it from another place, or give it its own pattern"));
        }
        let value = DatabaseFence {
            resource,
            token,
            strip,
            format: form.format,
            max_step: form.max_step,
        };
        Some(PlacedValue { at, value })
    }
}

impl SqlRuleKeys {
    fn check(mut self, reader: &mut ConfigReader) -> Option<ParsedRule<SqlRuleKeys, DatabaseFence>> {
        if self.read_only_without_token {
            reader.check_dialect(&self.places, &["read_only_without_token"]);
        }
        let has_list = self
            .r#match
            .database
            .as_ref()
            .is_some_and(|patterns| patterns.len() > 1);
        if has_list && self.action != RuleAction::Deny {
            let message =
                "can be a list only with action: deny; write one rule for each database, or a name with *";
            reader.problem_at_key(&self.r#match.places, "database", message);
        }
        let single = (self.resource.take(), self.token.take());
        let one = |places, resource, token| SqlFenceKeys {
            places,
            resource,
            token,
        };
        let fences = fences_of(
            reader,
            (&self.places, self.action),
            single,
            self.fences.take(),
            one,
        )?;
        let fences: Vec<_> = fences
            .into_iter()
            .filter_map(|fence| fence.build(reader))
            .collect();
        self.check_scope(reader, &fences);
        Some(ParsedRule {
            fences,
            terms: self.terms.clone(),
            keys: self,
        })
    }

    /// Reports keys that don't fit the rule's scope.
    fn check_scope(&self, reader: &mut ConfigReader, fences: &[PlacedValue<DatabaseFence>]) {
        let harmless = self.harmless_statements.iter().flatten();
        let is_settable = |fence: &PlacedValue<DatabaseFence>| matches!(&fence.value.token.field, LoginField::Setting(name) if name != "application_name");
        let (key, problem) = match self.scope {
            TokenScope::Session if self.harmless_statements.is_some() => {
                ("harmless_statements", "needs scope: transaction")
            }
            TokenScope::Session => return,
            TokenScope::Transaction if self.read_only_without_token => (
                "read_only_without_token",
                "can't be used with scope: transaction; give readers a rule of their own",
            ),
            TokenScope::Transaction if !fences.iter().all(is_settable) => match reader.protocol() {
                "mysql" => (
                    "scope",
                    "needs a token that a statement can set; write token: { connection_attribute: fencing_token }",
                ),
                _ => (
                    "scope",
                    "needs a token that a statement can set; write token: { startup_option: fencegate.token }",
                ),
            },
            TokenScope::Transaction if listed(reader.protocol(), harmless).is_none() => (
                "harmless_statements",
                "needs one short statement in each entry, and none that writes",
            ),
            TokenScope::Transaction => return,
        };
        reader.problem_at_key(&self.places, key, problem);
    }

    fn build(&self, fences: Box<[DatabaseFence]>, terms: RuleTerms) -> DatabaseRule {
        let any = || "*".to_owned();
        DatabaseRule {
            terms: RuleTerms {
                action: self.action,
                fold_case: self.fold_case,
                scope: self.scope,
                ..terms
            },
            databases: self
                .r#match
                .database
                .clone()
                .unwrap_or_else(|| vec![any()])
                .into(),
            user: self.r#match.user.clone().unwrap_or_else(any),
            harmless_statements: self.harmless_statements.clone().unwrap_or_default(),
            read_only_without_token: self.read_only_without_token,
            fences,
        }
    }
}

/// Checks the keys of a listener. `None` means that a problem was reported.
pub(crate) fn check<O>(
    reader: &mut ConfigReader,
    (listener, server, session): (&ListenerKeys, &SqlServerKeys, &SqlSessionKeys),
    read: &[ParsedRule<SqlRuleKeys, DatabaseFence>],
    alpn: Alpn,
    options: O,
) -> Option<CheckedListener<SqlSettings<O>>> {
    if !listener.places.has("rules") && !reader.only_observes() {
        let message = format!(
            "{} has no rules; add one, or begin with mode: observe",
            listener.places.name()
        );
        reader.problem(listener.places.at, message);
    }
    let drain = DrainDelays::without_stall(server.settle_after);
    let (rules, fences) = build_rules(reader, listener, drain, read, SqlRuleKeys::build);
    let unmatched = [("sessions", session.unmatched.writes)];
    reader.warn_of_observing_rules(&listener.places, &rules, &unmatched, None);
    let rules = DatabaseRules {
        rules: rules.into(),
        unmatched: session.unmatched.writes,
        listener: reader.listener_terms(),
        ..DatabaseRules::default()
    }
    .with_shortcuts();
    Some(CheckedListener {
        listener: listener.listener(reader, alpn, &server.shared, &server.url, server.settle_after)?,
        rules: rules.rules.len(),
        fences,
        settings: SqlSettings {
            accept_proxy: accept_proxy(reader, &session.places, session.accept_proxy, rules.reads_tlvs()),
            rules: Arc::new(rules),
            limits: session.limits.clone(),
            response_timeout: server.response_timeout,
            options,
        },
    })
}
