//! Reduces PostgreSQL statements to *steps* such as begin, commit or set a setting (see `wire/steps.rs`). Rules with
//! `scope: transaction` need them, because there a token counts for one transaction. This file recognises transaction
//! control, settings, and the statements with which drivers and pools open, check and reset a connection. These need no
//! token. Every other statement counts as *work*, which may write.

use std::sync::LazyLock;

use super::lexer::{PostgresLexeme, PostgresLexer};
use crate::wire::outline::outline;
use crate::wire::sql::{ReservedNames, StringSyntax, contains};
use crate::wire::steps::{
    HarmlessStatements, LexemeKind, SetOperation, SqlLexeme, SqlOperand, SqlStep, blank_markers,
    each_statement, eat, eat_alias,
};

/// Returns the steps of a text, and the rest of the text from its first [`SqlStep::Work`] on. `more` holds the
/// statements that the configuration lists as harmless.
pub(super) fn recognise<'a>(
    sql: &'a [u8],
    syntax: StringSyntax,
    more: &HarmlessStatements,
) -> (Vec<SqlStep>, Option<&'a [u8]>) {
    let mut steps = Vec::new();
    let work = each_statement(sql, lexer(syntax), |items, _| {
        let found = statement(items, more);
        found.map(|found| steps.extend(found)).is_some()
    });
    steps.extend(work.map(|_| SqlStep::Work));
    (steps, work)
}

/// Removes the *marker* `fencegate.` from `fencegate.set_config('NAME', …)`, where `NAME` carries a token or a
/// resource. A client adds this schema so that the statement fails if it bypasses the gate. See [`blank_markers`].
pub(super) fn without_markers(
    sql: &[u8],
    syntax: StringSyntax,
    (names, more): (&ReservedNames, &HarmlessStatements),
) -> Option<Vec<u8>> {
    contains(sql, b"fencegate.set_config").then_some(())?;
    let marker_len = |mut items: &[SqlLexeme]| {
        let fits = items.split_off_first()?.is_any(&["select", ","])
            && eat(&mut items, &["fencegate", ".", "set_config", "("]);
        (fits && names.has(operand(&mut items)?.text()?)).then_some(2)
    };
    blank_markers(sql, lexer(syntax), marker_len, |plain| {
        recognise(plain, syntax, more).1.map_or(0, <[u8]>::len)
    })
}

/// The [`outline`] of a text, from its first [`SqlStep::Work`] on.
pub(super) fn outline_of_work(sql: &[u8], syntax: StringSyntax, more: &HarmlessStatements) -> String {
    outline(recognise(sql, syntax, more).1.unwrap_or(sql), lexer(syntax))
}

/// See [`HarmlessStatements::of`].
pub(crate) fn parse_harmless<'a>(texts: impl IntoIterator<Item = &'a str>) -> Option<HarmlessStatements> {
    HarmlessStatements::of(texts, || lexer(StringSyntax::default()))
}

pub(in crate::wire) fn lexer(syntax: StringSyntax) -> impl FnMut(&mut &[u8]) -> Option<SqlLexeme> {
    let mut lexer = PostgresLexer::default();
    let mut has_lexer_failed = false;
    lexer.restart(syntax);
    move |bytes| {
        let lexeme = lexer.next(bytes);
        has_lexer_failed |= lexeme.is_err();
        let kind = match lexeme.ok().filter(|_| !has_lexer_failed)?? {
            PostgresLexeme::Sign(sign) => return Some(SqlLexeme::new(LexemeKind::Sign, &[sign])),
            PostgresLexeme::String if !lexer.text.is_whole() => LexemeKind::LongText,
            _ if !lexer.text.is_whole() => LexemeKind::Odd,
            PostgresLexeme::Word => LexemeKind::Word,
            PostgresLexeme::Name => LexemeKind::Name,
            PostgresLexeme::String => LexemeKind::Text,
            PostgresLexeme::Number => LexemeKind::Number,
            PostgresLexeme::Parameter => LexemeKind::Parameter,
        };
        Some(SqlLexeme::new(kind, &lexer.value()))
    }
}

/// The steps of one statement. `None` if it is not recognised, and so counts as work.
fn statement(items: &[SqlLexeme], more: &HarmlessStatements) -> Option<Vec<SqlStep>> {
    let (verb, rest) = items.split_first()?;
    let known = match &verb.text[..] {
        _ if verb.kind != LexemeKind::Word => None,
        b"begin" | b"start" => Some(vec![SqlStep::Begin]),
        b"commit" | b"end" => commit_or_rollback_steps(SqlStep::Commit, rest),
        b"rollback" | b"abort" => commit_or_rollback_steps(SqlStep::Rollback, rest),
        b"savepoint" | b"release" | b"listen" | b"unlisten" => Some(vec![SqlStep::Setting]),
        b"show" => Some(Vec::new()),
        b"discard" | b"deallocate" | b"close" => Some(vec![SqlStep::Read]),
        b"set" | b"reset" => set(rest),
        b"select" => set_configs(rest),
        _ => None,
    };
    known
        .or_else(|| HARMLESS.has(items).then(|| vec![SqlStep::Read]))
        .or_else(|| Some(vec![more.step(items)?]))
}

/// The steps of a `COMMIT` or `ROLLBACK`. `rest` is what follows the keyword.
fn commit_or_rollback_steps(step: SqlStep, mut rest: &[SqlLexeme]) -> Option<Vec<SqlStep>> {
    let _has_optional_word = eat(&mut rest, &["work"]) || eat(&mut rest, &["transaction"]);
    if step == SqlStep::Rollback && eat(&mut rest, &["to"]) {
        return Some(vec![SqlStep::Setting]);
    }
    let chains = !eat(&mut rest, &["and", "no", "chain"]) && eat(&mut rest, &["and", "chain"]);
    rest.is_empty().then(|| {
        [step]
            .into_iter()
            .chain(chains.then_some(SqlStep::Begin))
            .collect()
    })
}

/// The steps of a `SET` or `RESET`. `rest` is what follows the keyword, and can't contain an expression.
fn set(mut rest: &[SqlLexeme]) -> Option<Vec<SqlStep>> {
    if rest.iter().any(|item| item.is("uescape")) {
        return None;
    }
    let has_scope = matches!(rest, [scope, name, ..] if scope.is_any(&["local", "session"]) && is_name(name));
    let is_local = has_scope && rest[0].is("local");
    rest = &rest[usize::from(has_scope)..];
    if eat(&mut rest, &["transaction", "snapshot"]) {
        return Some(vec![SqlStep::Read]);
    }
    if matches!(rest, [word, mode, ..] if word.is("transaction") && mode.kind == LexemeKind::Word) {
        return Some(Vec::new());
    }
    let mut name = rest.split_off_first().filter(|item| is_name(item))?.text.to_vec();
    while eat(&mut rest, &["."]) {
        name.push(b'.');
        name.extend(&rest.split_off_first().filter(|item| is_name(item))?.text);
    }
    let value = match rest {
        [sign, value] if sign.is_any(&["=", "to"]) && !value.is("default") => match value.kind {
            LexemeKind::Word | LexemeKind::Name | LexemeKind::Text | LexemeKind::Number => {
                SqlOperand::Text(value.text.to_vec())
            }
            _ => SqlOperand::Unknown,
        },
        _ => SqlOperand::Unknown,
    };
    let name = SqlOperand::Text(name);
    let is_local = SqlOperand::from_bool(is_local);
    Some(vec![SqlStep::Sets(SetOperation {
        name,
        value,
        is_local,
    })])
}

/// The steps of a `SELECT` that consists only of calls of `set_config`. `rest` is what follows the keyword.
fn set_configs(mut rest: &[SqlLexeme]) -> Option<Vec<SqlStep>> {
    let mut steps = vec![SqlStep::Read];
    loop {
        eat(&mut rest, &["pg_catalog", "."]);
        eat(&mut rest, &["set_config", "("]).then_some(())?;
        let mut argument = |end: &str| operand(&mut rest).filter(|_| eat(&mut rest, &[end]));
        let name = argument(",")?;
        let value = argument(",")?;
        let is_local = argument(")")?;
        steps.push(SqlStep::Sets(SetOperation {
            name,
            value,
            is_local,
        }));
        eat_alias(&mut rest);
        // An alias needs no AS.
        rest = &rest[usize::from(rest.first().is_some_and(is_name))..];
        if !eat(&mut rest, &[","]) {
            return rest.is_empty().then_some(steps);
        }
    }
}

/// A literal or a parameter, with parentheses and casts that keep its text.
fn operand(rest: &mut &[SqlLexeme]) -> Option<SqlOperand> {
    let mut depth = 0;
    while eat(rest, &["cast", "("]) || eat(rest, &["("]) {
        depth += 1;
    }
    let item = rest.split_off_first()?;
    let value = match item.kind {
        LexemeKind::Text | LexemeKind::Number => SqlOperand::Text(item.text.to_vec()),
        LexemeKind::Word if item.is_any(&["true", "false"]) => SqlOperand::from_bool(item.is("true")),
        LexemeKind::Parameter => {
            let number: usize = str::from_utf8(&item.text).ok()?.parse().ok()?;
            SqlOperand::Parameter(number.checked_sub(1)?)
        }
        _ => return None,
    };
    let is_number =
        matches!(value.text(), Some([b'1'..=b'9', digits @ ..]) if digits.iter().all(u8::is_ascii_digit));
    loop {
        if eat(rest, &[":", ":"]) || depth > 0 && eat(rest, &["as"]) {
            let name = rest.split_off_first()?;
            (name.is_any(&TEXT_AND_BOOL_TYPES) || is_number && name.is_any(&NUMERIC_TYPES)).then_some(())?;
        } else if depth > 0 && eat(rest, &[")"]) {
            depth -= 1;
        } else {
            return (depth == 0).then_some(value);
        }
    }
}

fn is_name(item: &SqlLexeme) -> bool {
    matches!(item.kind, LexemeKind::Word | LexemeKind::Name)
}

const TEXT_AND_BOOL_TYPES: [&str; 4] = ["text", "varchar", "bool", "boolean"];
const NUMERIC_TYPES: [&str; 6] = ["int", "integer", "int4", "int8", "bigint", "numeric"];

static HARMLESS: LazyLock<HarmlessStatements> = LazyLock::new(|| {
    let lines = include_str!("harmless.sql").lines();
    parse_harmless(lines.filter(|line| !line.starts_with("--"))).expect("each line is one statement")
});
