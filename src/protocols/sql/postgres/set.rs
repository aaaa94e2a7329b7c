//! Handles PostgreSQL statements such as `SET fencegate.token = '34'` under `scope: session`. They change the token, its
//! lock or the resource of an open session. Each such statement either takes effect, or ends the session with an error.
//! A statement that takes effect also goes to the server, which answers it.
//!
//! The gate reads a `SET` before the server does. It doesn't take the value back if the query then fails.

use std::sync::{Arc, LazyLock};

use regex::bytes::Regex;

use super::Postgres;
use crate::base::Reason;
use crate::decide::rules::database::{DatabaseLogin, DatabaseRule, LoginField, LoginLabel, LoginSource};
use crate::decide::rules::{BY_LOCK, MissingTokenPolicy, RawFieldValue, RawToken};
use crate::gate::admission::Refusal;
use crate::protocols::sql::{
    ScreenResult, SessionNames, SqlHolder, SqlSessionEnd, shown, unread_name_refusal,
};
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::postgres::{
    AssignedValue, AssignmentKind, MessageEffect, PostgresConversation, PostgresMessages, PostgresStatements,
    SettingAssignment,
};
use crate::wire::steps::HarmlessStatements;

/// What one session can set.
#[derive(Debug)]
pub(crate) struct SessionSettings {
    names: SessionNames,
    statements: PostgresStatements,
    /// The session's first login. `RESET` returns to its settings.
    defaults: Arc<DatabaseLogin>,
}

impl SessionSettings {
    pub(crate) fn new(holder: &mut SqlHolder<'_, Postgres>) -> SessionSettings {
        SessionSettings {
            names: SessionNames::new(holder, DEFAULT_TOKEN_NAME),
            statements: PostgresStatements::default(),
            defaults: Arc::clone(holder.share_login()),
        }
    }

    /// See [`crate::protocols::sql::DatabaseDialect::screen`].
    pub(crate) fn screen(
        &mut self,
        holder: &mut SqlHolder<'_, Postgres>,
        conversation: &PostgresConversation,
        piece: &[u8],
        is_fenced: bool,
    ) -> Result<ScreenResult, SqlSessionEnd> {
        if holder.holds_only_other_locks() && !conversation.is_sending() && asks_to_write(piece) {
            holder.refuse_if_enforced(Refusal::new(Reason::WrongLock, ASKS_TO_WRITE))?;
        }
        let mut reading = match self.statements.read(piece, conversation, self.names.of(holder)) {
            Ok(Some(reading)) => reading,
            Ok(None) => return Ok(ScreenResult::Incomplete),
            Err(malformed) => {
                holder.refuse_if_enforced(Refusal::new(Reason::BadRequest, malformed.0))?;
                return Ok(ScreenResult::Fenced);
            }
        };
        if !reading.assignments.is_empty() {
            let is_busy = match conversation.activity() {
                ServerActivity::Idle => is_fenced,
                ServerActivity::Working | ServerActivity::Closing => true,
                ServerActivity::Unfinished => false,
            };
            // Only the first piece of a message can be read again.
            if is_busy && !conversation.is_sending() {
                return Ok(ScreenResult::Early);
            }
            if self.assign(holder, &reading.assignments, conversation, is_fenced)? {
                reading.effect = MessageEffect::Any;
            }
        }
        if reading.effect == MessageEffect::Any && !is_fenced && !conversation.is_sending() {
            check_has_token(holder, conversation, piece)?;
        }
        Ok(match reading.effect {
            MessageEffect::Any => ScreenResult::Fenced,
            MessageEffect::None => ScreenResult::Harmless,
            MessageEffect::AsBefore => ScreenResult::AsBefore,
        })
    }

    /// Carries out the assignments of one message. True if the session has to be admitted for them.
    ///
    /// A new resource without a new token is compared only with the next statement. Its token may still come, and the
    /// previous resource's token must not become the new resource's highest.
    fn assign(
        &self,
        holder: &mut SqlHolder<'_, Postgres>,
        assignments: &[SettingAssignment],
        conversation: &PostgresConversation,
        is_fenced: bool,
    ) -> Result<bool, SqlSessionEnd> {
        for set in assignments
            .iter()
            .filter(|set| set.value != AssignedValue::Default)
        {
            holder.record_assignment(&set.name);
        }
        let mut login = holder.login().clone();
        let mut sets_token = false;
        let (leading, others): (Vec<_>, Vec<_>) = assignments
            .iter()
            .partition(|set| set.kind == AssignmentKind::Leading);
        for assignment in leading {
            match self.change(&mut login, holder.rule(), assignment) {
                Ok(is_token) => sets_token |= is_token,
                Err(refusal) => holder.refuse_if_enforced(refusal)?,
            }
        }
        if let Some(detail) =
            why_cannot_change(holder, conversation, is_fenced).filter(|_| holder.would_change(&login))
        {
            holder.refuse_if_enforced(Refusal::new(Reason::NotAllowed, detail))?;
        }
        if !is_fenced {
            holder.change_login(login);
        }
        for assignment in &others {
            self.refuse_unless_no_op(holder, assignment)?;
        }
        let lacks_more = || {
            holder
                .check_tokens()
                .is_some_and(|refusal| refusal.reason == Reason::MissingToken)
        };
        Ok(!others.is_empty() || sets_token && !lacks_more())
    }

    /// Refuses an assignment that can't take effect, unless it would leave everything as it is.
    fn refuse_unless_no_op(
        &self,
        holder: &SqlHolder<'_, Postgres>,
        assignment: &SettingAssignment,
    ) -> Result<(), SqlSessionEnd> {
        let mut login = holder.login().clone();
        match self.change(&mut login, holder.rule(), assignment) {
            // Other sessions would get this token, and the gate would never see it.
            Ok(true) if assignment.kind == AssignmentKind::Stored => {}
            Ok(_) if !holder.would_change(&login) => return Ok(()),
            Err(refusal)
                if assignment.kind != AssignmentKind::Function && refusal.reason == Reason::NotAllowed =>
            {
                return holder.refuse_if_enforced(refusal);
            }
            Ok(_) | Err(_) => {}
        }
        let subject = match assignment.kind {
            AssignmentKind::Stored => "ALTER ... SET",
            AssignmentKind::Function => "set_config or pg_settings",
            AssignmentKind::Local => "SET LOCAL",
            AssignmentKind::Leading | AssignmentKind::Later => {
                "a SET behind another statement, behind 8 KiB of text, or in EXECUTE"
            }
        };
        let detail = format!(
            "{} can't be set by {subject}; send a plain SET as a query of its own, outside a transaction",
            shown(&assignment.name),
        );
        holder.refuse_if_enforced(Refusal::new(Reason::NotAllowed, detail))
    }

    /// Puts a value into a login. True if it is a new token.
    fn change(
        &self,
        login: &mut DatabaseLogin,
        rule: Option<&DatabaseRule>,
        set: &SettingAssignment,
    ) -> Result<bool, Refusal> {
        if let Some(label) = LoginLabel::named_under_rule(rule, &set.name) {
            return self.change_label(login, rule, label, set);
        }
        let is_same = |other: &[u8]| other.eq_ignore_ascii_case(&set.name);
        let reads = |source: &LoginSource| matches!(&source.field, LoginField::Setting(name) if is_same(name.as_bytes()));
        let readers = rule
            .into_iter()
            .flat_map(DatabaseRule::settings)
            .map(|(_, source)| source);
        let readers: Vec<_> = readers.filter(|source| reads(source)).collect();
        let fences = rule.map_or(&[][..], |rule| &rule.fences);
        let is_first = fences.first().is_some_and(|fence| reads(&fence.token));
        // `fencegate.token` sets the token of the rule's first fence, even if the rule reads that token elsewhere.
        let is_usual = is_same(DEFAULT_TOKEN_NAME.as_bytes()) && (is_first || readers.is_empty());
        if readers.is_empty() && !is_usual {
            return Err(unread_name_refusal(rule, &set.name));
        }
        let (values, renewed) = match &set.value {
            AssignedValue::Default => (
                self.defaults
                    .settings
                    .iter()
                    .filter(|(name, _)| is_same(name))
                    .cloned()
                    .collect(),
                None,
            ),
            AssignedValue::Text(text)
                if is_usual && !readers.iter().any(|source| has_match(source, text)) =>
            {
                (vec![(set.name.clone(), text.clone())], Some(text.clone()))
            }
            // A value in which the rule's pattern finds no token, such as a new `application_name`, presents nothing.
            AssignedValue::Text(text)
                if readers
                    .iter()
                    .all(|source| source.pattern.is_some() && !has_match(source, text)) =>
            {
                return Ok(false);
            }
            AssignedValue::Text(text) if str::from_utf8(text).is_ok() => {
                (vec![(set.name.clone(), text.clone())], None)
            }
            AssignedValue::Text(_) | AssignedValue::Unknown => return Err(unreadable(set, "34")),
        };
        let is_token = set.value != AssignedValue::Default
            && (is_usual || fences.iter().any(|fence| reads(&fence.token)));
        let has_only_list = login.label_value(LoginLabel::Tokens, rule) != RawFieldValue::Nothing
            && login.label_value(LoginLabel::Lock, rule) == RawFieldValue::Nothing;
        // The list of tokens would still count, and the new token would be ignored.
        if is_token && has_only_list && values.iter().any(|(_, text)| text != BY_LOCK.as_bytes()) {
            let detail =
                "the session has the tokens of several locks; set fencegate.tokens = 'NAME=TOKEN,NAME=TOKEN'";
            return Err(Refusal::new(Reason::NotAllowed, detail));
        }
        login.settings.retain(|(name, _)| !is_same(name));
        login.settings.extend(values);
        if is_first || is_usual {
            login.renewed = renewed;
        }
        Ok(is_token)
    }

    /// [`SessionSettings::change`] for a lock's name, a list of tokens or a holder.
    fn change_label(
        &self,
        login: &mut DatabaseLogin,
        rule: Option<&DatabaseRule>,
        label: LoginLabel,
        set: &SettingAssignment,
    ) -> Result<bool, Refusal> {
        let is_same = |(name, _): &(Vec<u8>, _)| LoginLabel::named_under_rule(rule, name) == Some(label);
        let values = match (&set.value, label) {
            (AssignedValue::Default, _) => self
                .defaults
                .settings
                .iter()
                .filter(|old| is_same(old))
                .cloned()
                .collect(),
            (AssignedValue::Text(text), _) => vec![(set.name.clone(), text.clone())],
            (AssignedValue::Unknown, LoginLabel::Holder) => Vec::new(),
            (AssignedValue::Unknown, LoginLabel::Lock) => return Err(unreadable(set, "jobs/nightly")),
            (AssignedValue::Unknown, LoginLabel::Tokens) => {
                return Err(unreadable(set, "jobs/a=34,jobs/b=7"));
            }
        };
        login.settings.retain(|old| !is_same(old));
        login.settings.extend(values);
        Ok(label == LoginLabel::Tokens && set.value != AssignedValue::Default)
    }
}

/// Refuses a statement that comes before the session's token. The error names the statement, because a driver may
/// have sent it without the user's knowledge.
fn check_has_token(
    holder: &SqlHolder<'_, Postgres>,
    conversation: &PostgresConversation,
    piece: &[u8],
) -> Result<(), SqlSessionEnd> {
    if !holder.has_token()
        && holder
            .rule()
            .is_some_and(|rule| rule.missing == MissingTokenPolicy::Deny)
        && let Some(mut refusal) = holder
            .check_tokens()
            .filter(|refusal| refusal.reason == Reason::MissingToken)
        && let Some(outline) =
            PostgresMessages::default().outline(piece, conversation, &HarmlessStatements::default())
    {
        refusal.detail += &format!("; refused: {outline}");
        return Err(refusal.into());
    }
    Ok(())
}

/// Whether a message has the words with which drivers leave the read-only default for one transaction. The server
/// doesn't report that.
fn asks_to_write(message: &[u8]) -> bool {
    static WORDS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?i-u)read\s+write\b|transaction_read_only\W*(?:=|to\b|,)")
            .expect("the expression is valid")
    });
    matches!(message.first(), Some(b'Q' | b'P')) && WORDS.is_match(message)
}

const ASKS_TO_WRITE: &str = "the session doesn't hold the lock of its resource, so it may only read; take that lock, or leave \
    out READ WRITE";

fn unreadable(set: &SettingAssignment, example: &str) -> Refusal {
    let name = shown(&set.name);
    let detail =
        format!("the value of {name} must be one short string in UTF-8, as in SET {name} = '{example}'");
    Refusal::new(Reason::MalformedToken, detail)
}

/// Why the session's tokens and resources can't change now.
fn why_cannot_change(
    holder: &SqlHolder<'_, Postgres>,
    conversation: &PostgresConversation,
    is_fenced: bool,
) -> Option<&'static str> {
    if holder.is_read_only {
        Some("this session is read-only; connect again with the token")
    } else if conversation.in_transaction() {
        // Otherwise the new token could commit what the old one has written.
        Some("the token can't change inside a transaction, nor can the resource; set them before BEGIN")
    } else if is_fenced {
        Some(
            "the token can't change inside a pipeline, a COPY or a transaction, nor can the resource; end that first, or turn autocommit on",
        )
    } else {
        None
    }
}

/// Whether the source has a pattern, and this finds something in the text.
fn has_match(source: &LoginSource, text: &[u8]) -> bool {
    let pattern = source.pattern.as_ref();
    pattern.is_some_and(|pattern| pattern.find_in(text.into()) != RawToken::Nothing)
}

/// The usual name of the token.
pub(crate) const DEFAULT_TOKEN_NAME: &str = "fencegate.token";
