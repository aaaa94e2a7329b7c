//! `fencegate explain` for Redis: says what the gate would do with a command. It asks the server which keys the command
//! has, and applies the rules to them. The command is not executed.

use std::sync::Arc;

use super::classify::CommandEffect;
use super::command::ConnectionCommand;
use super::control::ControlError;
use super::credentials::{TOUCHES_SECRETS, touches_secrets};
use super::keys::{CommandKeys, query_keys};
use super::sentinel::{NO_SENTINEL, asks_for_addresses};
use super::{RedisSettings, interactive_control};
use crate::config::{ListenerConfig, UpstreamCredentials};
use crate::decide::rules::redis::{
    CommandTable, ConnectionTokens, FencePosition, KeyLookup, RedisRuleInput, RedisRules, RedisScratch,
    RedisTokenCarrier, TokenTextError,
};
use crate::decide::rules::verdict::{RequestClaims, Verdict};
use crate::decide::rules::{BY_LOCK, ClientIdentity, MissingTokenPolicy, TokenScope};
use crate::gate::upstream::PrimaryTracker;
use crate::gate::{ExplainOutput, ExplainQuery, VerdictUnit};

/// Explains what the listener would do with the command in `asked`.
pub(crate) fn explain(
    listener: &ListenerConfig,
    settings: &RedisSettings,
    asked: &ExplainQuery,
) -> Result<String, String> {
    let labels = asked
        .labels()
        .ok_or("a command has no header fields; its token is given by --token")?;
    if asked.words.is_empty() {
        return Err("write the command and its arguments, as SET orders:1 x".into());
    }
    let words: Vec<&[u8]> = asked.words.iter().map(|word| word.as_bytes()).collect();
    let rules = &settings.rules;
    let mut identity = ConnectionTokens::default();
    if let Some(token) = asked.token.as_deref().or(labels.tokens.as_ref().map(|_| BY_LOCK)) {
        let change = rules.read_labelled(RedisTokenCarrier::Fence, token.as_bytes(), labels);
        let change = change.map_err(|unread| match unread {
            TokenTextError::Token => format!("{token:?} is not a token that a rule of this listener reads"),
            TokenTextError::Locks(why) => why.to_owned(),
        })?;
        // A token at the start of a transaction is valid under both scopes.
        let presented = rules.present(&mut identity, &change, FencePosition::First);
        presented.map_err(|misplaced| misplaced.reason_and_hint().1)?;
    } else if labels.names_a_lock() {
        return Err("a lock's name comes with a token; give --token too".into());
    }
    let mut lines = ExplainOutput::about(listener);
    if !lines.add_client(
        settings.credentials().and_then(UpstreamCredentials::clients),
        asked.from,
    ) {
        return Ok(lines.0);
    }
    let is_refused = settings.credentials().is_some() && touches_secrets(&words, true);
    let refusal = is_refused.then(|| format!("refused: {TOUCHES_SECRETS}"));
    let refusal = refusal.or_else(|| asks_for_addresses(&words).then(|| format!("refused: {NO_SENTINEL}")));
    let of_scope = of_scope(rules, &words);
    if let Some(decision) = refusal
        .as_deref()
        .or(of_scope)
        .or(super::command::explain(&words))
    {
        lines.add("decision", decision);
        return Ok(lines.0);
    }
    let (table, keys) = query_server(listener, settings, &words)?;
    let command = table.find(words[0], words.get(1).copied());
    let written = String::from_utf8_lossy(words[0]).to_ascii_lowercase();
    let name = command.map_or(&*written, |command| &command.name);
    let CommandEffect { write, undeclared } = CommandEffect::of(command, &keys, rules);
    let kind = match (write, command) {
        (true, Some(_)) => "a write",
        (false, _) => "no write",
        (true, None) => "unknown to the server, so it counts as a write",
    };
    lines.add("command", &format!("{name}, {kind}"));
    match &keys {
        keys if keys.is_unknown() => lines.add("keys", "unknown"),
        keys if keys.is_empty() => lines.add("keys", "none"),
        keys => {
            for key in keys.of(&words, write) {
                let how = if key.write { "written" } else { "read" };
                lines.add("key", &format!("{}, {how}", key.name.escape_ascii()));
            }
        }
    }
    let rule_input = RedisRuleInput {
        name,
        write,
        undeclared,
        identity: &identity,
        from: ClientIdentity::at(asked.from),
    };
    for key in keys.of(&words, write) {
        if let Some(captures) = rules.show_captures(&rule_input, key) {
            lines.add("captures", &captures);
        }
    }
    let mut scratch = RedisScratch::default();
    rules.extract(&rule_input, keys.of(&words, write), &mut scratch);
    if keys == CommandKeys::NotReported {
        rules.refuse_unknown_keys(&rule_input, &mut scratch);
    }
    for claim in scratch.claims.all() {
        let rule = &rules.rules[claim.rule];
        let token = match claim.token {
            Some(token) => format!("token {}", claim.format.show(token)),
            None => "no token".into(),
        };
        lines.add(
            "resource",
            &format!("{} by rule {}, {token}", claim.resource, rule.name),
        );
    }
    let mut matched_rules = scratch
        .claims
        .all()
        .map(|claim| claim.rule)
        .chain(scratch.claims.rule());
    if matched_rules.any(|rule| rules.rules[rule].scope == TokenScope::Transaction) {
        let scope = "transaction: a token counts only as FENCE at the start of this command's MULTI, and is compared again at EXEC";
        lines.add("scope", scope);
    }
    lines.add("decision", &decision(settings, &scratch.claims));
    Ok(lines.0)
}

/// What the gate does with a command that presents a token, if `scope: transaction` changes that.
fn of_scope(rules: &RedisRules, words: &[&[u8]]) -> Option<&'static str> {
    if !rules.has_scope(TokenScope::Transaction) {
        return None;
    }
    let command = ConnectionCommand::read(words)?;
    Some(match (command, rules.accepts_connection_tokens()) {
        (ConnectionCommand::Fence, false) => {
            "handled by the gate: as the first command after MULTI, it presents the token of this transaction; elsewhere it is refused (scope: transaction)"
        }
        (ConnectionCommand::Fence, true) => {
            "handled by the gate: as the first command after MULTI, it presents the token of this transaction; outside a transaction it presents the connection's token, which doesn't count for rules with scope: transaction"
        }
        (
            ConnectionCommand::SetName(_) | ConnectionCommand::Hello { .. } | ConnectionCommand::Auth(_),
            false,
        ) => {
            "passes, unless a name has a token: that is refused, because no transaction would carry it (scope: transaction)"
        }
        _ => return None,
    })
}

/// Asks the server for its command table, and for the keys of the command if the table can't tell them.
fn query_server(
    listener: &ListenerConfig,
    settings: &RedisSettings,
    words: &[&[u8]],
) -> Result<(Arc<CommandTable>, CommandKeys), String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| format!("the async runtime can't be started: {error}"))?;
    let answered = runtime.block_on(async {
        let search = |guide| Some(super::follow::search(guide, settings));
        let following = PrimaryTracker::start(&Arc::new(listener.clone()), None, None, search);
        following.primary().await.map_err(std::io::Error::other)?;
        let control = interactive_control(listener, Some(following.route()), settings);
        let table = control.table().await?;
        let command = table.find(words[0], words.get(1).copied());
        let keys = match command.map(|command| command.find_keys(words, words.len())) {
            Some(KeyLookup::Keys(places)) => CommandKeys::At(places),
            Some(KeyLookup::Unclear | KeyLookup::Later) | None => query_keys(&control, words).await?,
        };
        Ok((table, keys))
    });
    answered.map_err(|error: ControlError| {
        format!(
            "only the server knows which keys a command touches, and {} can't be asked: {error}",
            listener.upstream
        )
    })
}

fn decision(settings: &RedisSettings, claims: &RequestClaims) -> String {
    let rules = &settings.rules.rules;
    let observed = claims.observers().filter_map(|observer| {
        let reason = observer.objection?.reason().as_str();
        let who = observer.rule.map(|rule| format!("rule {}", rules[rule].name));
        let who = who.as_deref().unwrap_or("the listener");
        Some(format!("; {who} observes, and would refuse it ({reason})"))
    });
    let without_token = claims.enforced().filter(|claim| claim.token.is_none());
    let mut decision = match claims.verdict() {
        Verdict::Pass if claims.has_foreign_read() => VerdictUnit::Read.foreign_read_text().into(),
        Verdict::Pass if let Some(rule) = claims.rule().filter(|_| claims.is_exempt()) => {
            format!(
                "passes without a fence: rule {} has action: pass",
                rules[rule].name
            )
        }
        Verdict::Pass => "passes without a comparison".into(),
        Verdict::Observe if claims.objection().is_some() => "passes without a comparison".into(),
        Verdict::Observe => "passes; its rules only observe".into(),
        Verdict::Refuse(objection) => {
            let rule = objection
                .rule
                .map(|rule| format!(" by rule {}", rules[rule].name));
            let reason = objection.reason().as_str();
            let detail = claims.detail(objection);
            format!("refused{} ({reason}): {detail}", rule.unwrap_or_default())
        }
        Verdict::Compare => match without_token
            .map(|claim| claim.missing)
            .reduce(MissingTokenPolicy::stricter)
        {
            None => "compared with the highest token seen: a lower one is refused, a higher one raises it",
            Some(MissingTokenPolicy::Pass) => "passes without a token, and counts as older than every token",
            Some(MissingTokenPolicy::PassUntilFenced | MissingTokenPolicy::Deny) => {
                "passes without a token until its resource has seen one"
            }
        }
        .to_owned(),
    };
    decision.extend(observed);
    decision
}
