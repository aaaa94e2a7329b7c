//! `fencegate explain` for PostgreSQL and MySQL: says what the gate would do with a login. It builds the login from the
//! command's arguments, and applies the listener's rules to it. It doesn't connect to the server.

use crate::config::ListenerConfig;
use crate::decide::rules::database::{DatabaseLogin, DatabaseRules, LoginField, LoginLabel, ResourceNaming};
use crate::decide::rules::{ClientIdentity, RuleScratch, TokenScope};
use crate::gate::{ExplainOutput, ExplainQuery, VerdictUnit};

/// Explains what the listener would do with the login in `asked`.
pub(crate) fn explain(
    listener: &ListenerConfig,
    rules: &DatabaseRules,
    asked: &ExplainQuery,
) -> Result<String, String> {
    let login = login(rules, asked)?;
    let mut scratch = RuleScratch::default();
    let rule = rules.extract(&login, &ClientIdentity::at(asked.from), &mut scratch.claims);
    let mut lines = ExplainOutput::about(listener);
    lines.add(
        "login",
        &format!("user {:?}, database {:?}", login.user, login.database),
    );
    lines.add("rule", rule.map_or("none matches", |rule| &rule.name));
    lines.add_claims(&scratch, scratch.claims.objection().and(asked.token.as_deref()));
    let unit = match rules.scope(rule) {
        TokenScope::Session => VerdictUnit::Session,
        TokenScope::Transaction => VerdictUnit::Transaction,
    };
    let passes = match rule {
        Some(_) if unit == VerdictUnit::Transaction => {
            "passes without a fence: it names no resource and has no token"
        }
        Some(_) => "passes: it has no token, so it starts as read-only",
        None => "passes without a fence",
    };
    lines.add_verdict(unit, &scratch.claims, rule.map(|rule| &rule.terms), passes);
    Ok(lines.0)
}

fn login(rules: &DatabaseRules, asked: &ExplainQuery) -> Result<DatabaseLogin, String> {
    let mut login = DatabaseLogin {
        renewed: asked.token.clone().map(String::into_bytes),
        ..DatabaseLogin::default()
    };
    let labels = asked.labels().filter(|_| !asked.words.is_empty()).ok_or(USAGE)?;
    for (label, value) in [
        (LoginLabel::Lock, labels.lock),
        (LoginLabel::Tokens, labels.tokens),
    ] {
        let name = format!("fencegate.{}", label.word());
        login
            .settings
            .extend(value.map(|value| (name.into(), value.into())));
    }
    for word in &asked.words {
        match word.split_once('=').ok_or(USAGE)? {
            ("user", user) => user.clone_into(&mut login.user),
            ("database", database) => database.clone_into(&mut login.database),
            (name, value) => login.settings.push((name.into(), value.into())),
        }
    }
    let fence = rules.rule_of(&login).and_then(|rule| rule.fences.first());
    if let (Some(ResourceNaming::Client(source)), Some(resource)) =
        (fence.map(|fence| &fence.resource), &asked.resource)
    {
        match &source.field {
            LoginField::Setting(name) => login
                .settings
                .push((name.clone().into(), resource.clone().into())),
            LoginField::Tlv(kind) => login.tlvs.push((*kind, resource.clone().into())),
            LoginField::User => {
                return Err("the rule takes the resource from the user's name; give user=NAME".into());
            }
        }
    }
    Ok(login)
}

const USAGE: &str = "describe the login as NAME=VALUE, for example: database=ledger user=app --token 34; other names are \
                     startup options or connection attributes";
