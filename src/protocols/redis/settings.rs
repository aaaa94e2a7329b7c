//! The configuration of a Redis listener. This file declares its keys, checks that they fit together, and builds the
//! [`RedisSettings`] that the gate runs with. Users read the doc comments inside `section!` as help texts.

use std::net::IpAddr;
use std::sync::Arc;

use super::credentials::{RedisCredentialKeys, RedisUser};
use super::warnings::{may_have_keys, warning_about_name, warning_about_passing, warning_in_rule};
use crate::base::url::UrlHost;
use crate::config::{
    CheckedListener, Choice, CommonRuleKeys, ConfigReader, Count, DrainDelays, File, Flag, FormatKeys, Lint,
    Linted, List, ListOfRules, ListenerKeys, Optional, ParsedRule, PlacedValue, Positive, ProofCoverage,
    RedisUrl, ScalarForm, SentinelKeys, Text, TokenExpression, True, UnmatchedKeys, UpstreamCredentials,
    UpstreamKeys, build_rules, fences_of, settle_after, warn_of_hidden_rules, warn_of_shadows,
    warning_about_resource,
};
use crate::decide::rules::redis::{KeyPattern, KeyTemplate, RedisFence, RedisRule, RedisRules};
use crate::decide::rules::{ReadPolicy, RuleAction, RuleTerms, TokenScope};
use crate::{scalars, section};

/// The checked keys of a listener for Redis.
#[derive(Debug)]
pub struct RedisSettings {
    /// The keys, as they are read.
    pub(crate) keys: RedisKeys,
    /// The user of the gate's own connection, on which it asks the server about commands.
    pub(crate) control_user: Option<RedisUser>,
    /// The rules, and what happens to commands that no rule matches.
    pub rules: Arc<RedisRules>,
}

impl RedisSettings {
    /// The credentials with which the gate logs in for its clients.
    pub(super) fn credentials(&self) -> Option<&UpstreamCredentials<RedisUser>> {
        self.keys.upstream.credentials.as_ref()
    }

    /// The modules that `upstream.proof_covers` declares harmless.
    pub(super) fn cover(&self) -> ProofCoverage {
        ProofCoverage::new(self.keys.upstream.proof_covers.as_deref().unwrap_or_default())
    }

    /// Whether a connection that was opened under `earlier` has the user and the server that it would get now.
    pub(super) fn keeps_login_of(&self, earlier: &RedisSettings) -> bool {
        let login = |settings: &RedisSettings| {
            let user = settings.credentials()?.current();
            Some((user.username.clone(), settings.keys.upstream.url.clone()))
        };
        login(self) == login(earlier)
    }
}

section! {
    /// A listener that speaks the protocol of Redis.
    pub struct RedisKeys = "a listener" {
        ..listener: ListenerKeys,
        /// The address at which clients reach this listener, as HOST or HOST:PORT. Clients of a cluster get it in
        /// place of the server's address. If left out, the address in bind; if that stands for all addresses, the
        /// one that the client has connected to.
        advertise: Optional<AdvertisedAddress> => "gate.example.com:7001",
        /// The server.
        upstream: RedisUpstreamKeys,
        /// Limits for clients.
        limits: RedisLimits = "{}",
        /// What happens to keys that no rule matches, and to commands that write without naming a key.
        unmatched: UnmatchedKeys = "{}",
        /// The rules, in order. The first rule that takes a key counts for it.
        rules: Optional<ListOfRules<RedisRuleKeys>> => "[{ name: orders, match: { keys: \"orders:{id}*\" }, resource: \"orders/{id}\", token: { connection: true } }]",
    }
}

section! {
    /// The server.
    pub struct RedisUpstreamKeys = "an upstream" {
        /// The server's address: redis://HOST, rediss://HOST, tcp://HOST:PORT or unix:/PATH. For Sentinels:
        /// redis+sentinel://HOST:PORT,HOST:PORT,HOST:PORT/MASTER_NAME.
        url: RedisUrl => "tcp://127.0.0.1:6379",
        /// How long the server may take from a command's last byte to its reply. Commands that block are
        /// exempt.
        response_timeout: Positive = "60s",
        /// How long a write whose reply was lost may still take effect. If left out, response_timeout.
        settle_after: Optional<Positive> => "5s",
        /// The user of the gate's own connection, on which it asks the server about commands. If left out, the
        /// user in credentials.
        username: Optional<Text> => "gate",
        /// The file with that user's password. fencegate reads it again when it changes.
        password_file: Optional<File> => "/run/secrets/redis",
        /// With this key, fencegate logs in to the store itself, and drops the credentials that clients
        /// send. fencegate reads the files again when they change.
        credentials: Optional<RedisCredentialKeys> => "{ username: gate, password_file: /run/secrets/redis }",
        /// Whether the gate records its connections to the server, and ends them there after a lost answer or a
        /// crash. A new holder then waits for the server's confirmation. With false it waits for settle_after.
        proof: Flag = "true",
        /// Modules that write nothing once their client is gone or unblocked, as the log names them. With any other
        /// module that fencegate doesn't know, a new holder waits for settle_after in place of proof.
        proof_covers: Optional<List<Text>> => "[my_module]",
        ..shared: UpstreamKeys,
        ..sentinels: SentinelKeys,
    }
}

section! {
    /// Limits for clients.
    pub struct RedisLimits = "limits" {
        /// How long a client may be silent. If left out, for ever.
        idle_timeout: Optional<Positive> => "1h",
        /// How many commands may wait at once for older writes.
        max_waiting: Count = "1024",
        /// With true, a stop waits for the connections of present holders, as it does for their database
        /// sessions. A worker that stays connected then makes each stop take nearly all of shutdown_timeout.
        stop_waits_for_sessions: Flag = "false",
    }
}

section! {
    /// One rule.
    pub struct RedisRuleKeys = "a rule" => ParsedRule<RedisRuleKeys, RedisFence> {
        ..terms: CommonRuleKeys,
        /// The keys and commands that the rule takes. {} takes all, also writes without a key, such as FLUSHDB.
        r#match: RedisMatchKeys,
        /// The name of the resource. {name} stands for a part of the key.
        resource: Optional<Text> => "orders/{id}",
        /// Where the token comes from.
        token: Optional<RedisTokenKeys>,
        /// Several resources, each with its token, in place of resource and token.
        fences: Optional<List<RedisFenceKeys>>,
        /// How long a token counts. session: for its connection. transaction: each transaction presents its own
        /// token, so the connections can come from a pool.
        scope: Choice<TokenScope> = "session",
        /// ignore lets reads pass as if their connection had no token.
        reads: Choice<ReadPolicy> = "raise",
        /// Whether the resource's name is put into lower case, so that captures which differ only in letter case
        /// give the same resource. The fixed text of a pattern must still match exactly.
        fold_case: Flag = "false",
        /// deny refuses the writes that the rule matches. pass is for commands that need no fence: they go through
        /// with or without a token, and no holder waits for them. Such a rule must list its commands.
        action: Choice<RuleAction> = "fence",
    }
}

section! {
    /// Which keys and commands a rule takes.
    pub struct RedisMatchKeys = "match" => RedisMatchKeys {
        /// The keys. {name} stands for everything up to the fixed text after it, or else up to the next colon.
        /// A * at the end stands for the rest. {{ and }} are the braces of a hash tag.
        keys: Optional<Linted<KeyName>> => "orders:{id}*",
        /// The commands, such as FLUSHALL or CONFIG SET. If keys is left out, the rule also takes commands
        /// that name no key.
        commands: Optional<List<Linted<CommandName>>> => "[FLUSHALL]",
        /// Whether the rule takes writes whose keys are unknown: scripts that declare none, and unknown
        /// commands.
        undeclared_keys: Flag = "false",
    }
}

section! {
    /// A resource and its token.
    pub struct RedisFenceKeys = "a fence" {
        /// The name of the resource. {name} stands for a part of the key.
        resource: Text => "orders/{id}",
        /// Where the token comes from.
        token: RedisTokenKeys,
    }
}

section! {
    /// Where a token comes from.
    pub struct RedisTokenKeys = "token" => RedisTokenKeys {
        /// Must be true: the connection presents the token, by fencing-token=N in the client's name or by the
        /// command FENCE N.
        connection: True => "true",
        /// For a token that is not written as fencing-token=N: a regular expression that finds it in the
        /// client's or the user's name.
        pattern: Optional<TokenExpression> => "token=(\\d+)",
        ..form: FormatKeys,
    }
}

scalars! {
    /// Which keys a rule takes.
    pub KeyName(KeyPattern): "a pattern as \"orders:{id}*\"", "patterns", ScalarForm::Text, KeyPattern::parse;
    /// The name of a command.
    pub CommandName(Box<str>): "the name of a command", "names of commands", ScalarForm::Text, command;
    /// A host, and perhaps a port.
    pub AdvertisedAddress((String, Option<u16>)): "HOST or HOST:PORT", "addresses", ScalarForm::Text, advertised;
}

impl Lint for KeyName {
    fn warning(text: &str) -> Option<String> {
        KeyPattern::warning(text)
    }
}

impl Lint for CommandName {
    fn warning(text: &str) -> Option<String> {
        warning_about_name(text)
    }
}

impl RedisMatchKeys {
    /// Warns of keys and commands that don't fit the rest of their rule.
    fn warn(&self, reader: &mut ConfigReader, action: RuleAction, fences: &[RedisFenceKeys]) {
        for name in self.commands.iter().flatten() {
            reader.warn_at_value(
                &self.places,
                "commands",
                warning_in_rule(name, self.keys.is_some(), action),
            );
        }
        let Some(keys) = &self.keys else {
            return;
        };
        let is_used = |name: &str| {
            fences
                .iter()
                .any(|fence| fence.resource.contains(&format!("{{{name}}}")))
        };
        reader.warn_at_value(&self.places, "keys", keys.warning_about_hash_tag(is_used));
        for fence in fences {
            reader.warn_at_value(
                &fence.places,
                "resource",
                warning_about_resource(&fence.resource, keys.captures()),
            );
        }
    }

    fn check(self, reader: &mut ConfigReader) -> Option<RedisMatchKeys> {
        let places = &self.places;
        if self.keys.is_none()
            && self.commands.is_none()
            && places.has("undeclared_keys")
            && !self.undeclared_keys
        {
            let name = places.name();
            let message = format!("{name} matches nothing; give it keys, commands, or undeclared_keys: true");
            reader.problem(places.at, message);
            return None;
        }
        if self.keys.is_some() && self.undeclared_keys {
            let message = "matches commands without keys, so it can't be used together with keys; make it a rule of its own";
            reader.problem_at_key(places, "undeclared_keys", message);
            return None;
        }
        Some(self)
    }
}

impl RedisTokenKeys {
    fn check(self, reader: &mut ConfigReader) -> Option<RedisTokenKeys> {
        self.form.check_step(reader);
        Some(self)
    }
}

impl RedisFenceKeys {
    fn build(self, reader: &mut ConfigReader, keys: Option<&KeyPattern>) -> Option<PlacedValue<RedisFence>> {
        let resource = KeyTemplate::parse(&self.resource, keys);
        let value = RedisFence {
            resource: reader.made(&self.places, "resource", resource)?,
            pattern: self.token.pattern,
            format: self.token.form.format,
            max_step: self.token.form.max_step,
            slot: 0,
        };
        let at = self.places.value("resource");
        Some(PlacedValue { at, value })
    }
}

impl RedisRuleKeys {
    fn check(mut self, reader: &mut ConfigReader) -> Option<ParsedRule<RedisRuleKeys, RedisFence>> {
        let single = (self.resource.take(), self.token.take());
        let one = |places, resource, token| RedisFenceKeys {
            places,
            resource,
            token,
        };
        let about = (&self.places, self.action);
        let fences = fences_of(reader, about, single, self.fences.take(), one)?;
        if self.action == RuleAction::Pass {
            reader.check_passed_list(&self.places, &self.r#match.places, "commands");
            let commands = self.r#match.commands.iter().flatten().map(|name| &**name);
            let warning = warning_about_passing(commands, self.r#match.undeclared_keys);
            reader.warn_at_value(&self.places, "action", warning);
        }
        self.r#match.warn(reader, self.action, &fences);
        for token in fences.iter().map(|fence| &fence.token) {
            let is_unused = self.scope == TokenScope::Transaction && token.pattern.is_some();
            let warning =
                "it finds tokens in names, and under scope: transaction only FENCE counts; leave it out";
            reader.warn_at_value(&token.places, "pattern", is_unused.then(|| warning.into()));
        }
        let keys = self.r#match.keys.as_ref();
        let fences = fences.into_iter().filter_map(|fence| fence.build(reader, keys));
        Some(ParsedRule {
            fences: fences.collect(),
            terms: self.terms.clone(),
            keys: self,
        })
    }

    fn build(&self, fences: Box<[RedisFence]>, terms: RuleTerms) -> RedisRule {
        RedisRule {
            terms: RuleTerms {
                action: self.action,
                reads: self.reads,
                fold_case: self.fold_case,
                scope: self.scope,
                ..terms
            },
            keys: self.r#match.keys.clone(),
            commands: self.r#match.commands.clone().map(Into::into),
            undeclared_keys: self.r#match.undeclared_keys,
            fences,
        }
    }
}

/// Checks the keys of a listener. `None` means that a problem was reported.
pub(crate) fn check(reader: &mut ConfigReader, keys: RedisKeys) -> Option<CheckedListener<RedisSettings>> {
    let backend = &keys.upstream;
    let settle_after = settle_after(
        reader,
        &backend.places,
        backend.settle_after,
        backend.response_timeout,
    );
    let control_user = control_user(reader, backend)?;
    let listener = keys.listener.listener_with(
        reader,
        &[],
        (&backend.shared, Some(&backend.sentinels)),
        &backend.url,
        settle_after,
    )?;
    let read = keys.rules.as_deref().unwrap_or_default();
    let drain = DrainDelays::without_stall(settle_after);
    let (mut rules, fences) = build_rules(reader, &keys.listener, drain, read, RedisRuleKeys::build);
    warn_of_shadows(reader, read, &rules, |rule, earlier| {
        rule.shadow(earlier.iter().copied())
    });
    warn_of_hidden_rules(reader, read, &rules, |first, later| {
        first.hidden_command(later, may_have_keys)
    });
    let unmatched = [("writes", keys.unmatched.writes), ("reads", keys.unmatched.reads)];
    reader.warn_of_observing_rules(&keys.places, &rules, &unmatched, Some("malformed tokens"));
    if let Some(credentials) = &backend.credentials {
        credentials.check_clients(reader, &keys.listener, &backend.places);
        rules
            .iter_mut()
            .for_each(|rule| rule.terms.lends_credentials = true);
    }
    Some(CheckedListener {
        listener,
        rules: rules.len(),
        fences,
        settings: RedisSettings {
            control_user,
            rules: Arc::new(
                RedisRules {
                    rules: rules.into(),
                    unmatched: keys.unmatched,
                    listener: reader.listener_terms(),
                    ..RedisRules::default()
                }
                .with_shortcuts(),
            ),
            keys,
        },
    })
}

/// The user of the gate's own connection. `None` means that a problem was reported, and `Some(None)` that no user is set.
#[allow(clippy::option_option)]
fn control_user(reader: &mut ConfigReader, keys: &RedisUpstreamKeys) -> Option<Option<RedisUser>> {
    match (&keys.username, &keys.password_file) {
        (username, Some(path)) => Some(Some(RedisUser {
            username: username.clone(),
            password: reader.own_password(&keys.places, path)?.current(),
        })),
        (None, None) => Some(None),
        (Some(_), None) => {
            reader.problem_at_key(&keys.places, "username", "needs a password_file too");
            None
        }
    }
}

fn advertised(text: &str) -> Result<(String, Option<u16>), String> {
    let is_host = |name: &str| match name.parse::<IpAddr>() {
        Ok(ip) => !ip.is_unspecified(),
        Err(_) => {
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
                && name.bytes().any(|byte| byte.is_ascii_alphabetic())
        }
    };
    let host = UrlHost::read(text).filter(|host| is_host(&host.name) && host.port != Some(0));
    host.map(|host| (host.name, host.port)).ok_or_else(|| {
        "clients can't connect to this; write it as gate.example.com, 10.0.0.5:7001 or \"[fd00::5]:7001\""
            .into()
    })
}

/// The name of a command in lower case. It has one word, or two as `CONFIG SET`.
fn command(text: &str) -> Result<Box<str>, String> {
    let words: Vec<&str> = text.split(' ').collect();
    let plain = |word: &&str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
    match words.len() <= 2 && words.iter().all(plain) {
        true => Ok(text.to_ascii_lowercase().into()),
        false => Err(format!(
            "{text:?} is not the name of a command; write it as FLUSHALL, or with a subcommand as CONFIG SET"
        )),
    }
}
