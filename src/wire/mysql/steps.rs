//! Reduces MySQL statements to *steps* such as begin, commit or set a variable (see `wire/steps.rs`). Rules with
//! `scope: transaction` need them, because there a token counts for one transaction. This file recognises transaction
//! control, settings, and the statements with which drivers and pools open and check a connection. These need no token.
//! Every other statement counts as *work*, which may write.

use std::sync::LazyLock;

use memchr::memmem;

use super::lexer::{MysqlLexeme, MysqlLexer};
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
    lexer: MysqlLexer,
    more: &HarmlessStatements,
) -> (Vec<SqlStep>, Option<&'a [u8]>) {
    let mut steps = Vec::new();
    let work = each_statement(sql, items(lexer), |items, bytes| {
        // Two cases count as work. Only the server knows whether it runs a conditional comment. And an earlier setting
        // in this text can change where a string ends.
        let is_unsure = has_conditional_comment(bytes)
            || steps.contains(&SqlStep::Setting) && (bytes.contains(&b'\\') || !bytes.is_ascii());
        let found = statement(items, more).filter(|_| !is_unsure);
        found.map(|found| steps.extend(found)).is_some()
    });
    steps.extend(work.map(|_| SqlStep::Work));
    (steps, work)
}

/// Whether a text is one statement that reads or writes rows. Such a statement can neither commit nor ask for a file,
/// and neither can its triggers and functions.
pub(super) fn is_plain_work(sql: &[u8], lexer: MysqlLexer) -> bool {
    let mut next = items(lexer);
    let mut rest = sql;
    let mut end = &b"\n;"[..];
    let mut all = std::iter::from_fn(|| next(&mut rest).or_else(|| next(&mut end)));
    let verb = match all.find(|item| !item.is("(")) {
        Some(set) if set.is("set") => {
            let limits = all
                .by_ref()
                .take_while(|item| !item.is("for"))
                .take(LIMIT_ITEMS_MAX);
            let start: Vec<SqlLexeme> = [set]
                .into_iter()
                .chain(limits)
                .chain([SqlLexeme::new(LexemeKind::Word, b"for")])
                .collect();
            without_limits(&start).and_then(|_| all.next())
        }
        first => first,
    };
    verb.is_some_and(|verb| verb.is_any(&["insert", "update", "delete", "replace", "select", "with"]))
        && !has_conditional_comment(sql)
        && (memchr::memchr(b';', sql).is_none()
            || all.skip_while(|item| !item.is(";")).all(|item| item.is(";")))
}

fn has_conditional_comment(sql: &[u8]) -> bool {
    memchr::memchr(b'*', sql).is_some()
        && [b"/*!", b"/*M"]
            .iter()
            .any(|start| memmem::find(sql, *start).is_some())
}

/// Removes the *marker* `fencegate = ON,` from a `SET` (see [`blank_markers`]). A client puts it before a variable that
/// carries a token or a resource, so that the statement fails if it bypasses the gate.
pub(super) fn without_markers(
    sql: &[u8],
    lexer: MysqlLexer,
    (names, more): (&ReservedNames, &HarmlessStatements),
) -> Option<Vec<u8>> {
    contains(sql, b"fencegate").then_some(())?;
    let marker_len = |mut items: &[SqlLexeme]| {
        let fits =
            items.split_off_first()?.is_any(&["set", ","]) && eat(&mut items, &["fencegate", "=", "on", ","]);
        let name = items
            .first()
            .filter(|item| fits && item.kind == LexemeKind::Variable)?;
        names.has(&name.text).then_some(4)
    };
    blank_markers(sql, items(lexer.clone()), marker_len, |plain| {
        recognise(plain, lexer, more).1.map_or(0, <[u8]>::len)
    })
}

/// The [`outline`] of a text, from its first [`SqlStep::Work`] on.
pub(super) fn outline_of_work(sql: &[u8], lexer: MysqlLexer, more: &HarmlessStatements) -> String {
    outline(recognise(sql, lexer.clone(), more).1.unwrap_or(sql), items(lexer))
}

/// See [`HarmlessStatements::of`].
pub(crate) fn parse_harmless<'a>(texts: impl IntoIterator<Item = &'a str>) -> Option<HarmlessStatements> {
    HarmlessStatements::of(texts, || items(MysqlLexer::default()))
}

/// A lexer with fixed settings, for a caller that doesn't follow those of the session.
pub(in crate::wire) fn lexer(
    syntax: StringSyntax,
    has_ansi_quotes: bool,
) -> impl FnMut(&mut &[u8]) -> Option<SqlLexeme> {
    let mut lexer = MysqlLexer::default();
    lexer.syntax = syntax;
    lexer.has_ansi_quotes = has_ansi_quotes;
    items(lexer)
}

/// Turns the lexer into a function that consumes and returns one `SqlLexeme` at each call.
fn items(mut lexer: MysqlLexer) -> impl FnMut(&mut &[u8]) -> Option<SqlLexeme> {
    lexer.restart();
    move |bytes| {
        let kind = match lexer.next(bytes)? {
            MysqlLexeme::Sign(b'?') => return Some(SqlLexeme::new(LexemeKind::Parameter, b"")),
            MysqlLexeme::Sign(sign) => return Some(SqlLexeme::new(LexemeKind::Sign, &[sign])),
            _ if !lexer.text.is_whole() || lexer.is_inexact => LexemeKind::Odd,
            MysqlLexeme::Word if lexer.text.bytes().iter().all(u8::is_ascii_digit) => LexemeKind::Number,
            MysqlLexeme::Word => LexemeKind::Word,
            MysqlLexeme::Quoted => LexemeKind::Text,
            MysqlLexeme::Variable => LexemeKind::Variable,
        };
        Some(SqlLexeme::new(kind, lexer.text.bytes()))
    }
}

/// The steps of one statement. `None` if it is not recognised, and so counts as work.
fn statement(items: &[SqlLexeme], more: &HarmlessStatements) -> Option<Vec<SqlStep>> {
    let items = without_limits(items).unwrap_or(items);
    let (verb, mut rest) = items.split_first()?;
    let known = match &verb.text[..] {
        _ if verb.kind != LexemeKind::Word => None,
        // With other words after it, `BEGIN` starts a compound statement of MariaDB.
        b"begin" => rest.iter().all(|item| item.is("work")).then(|| begin(false)),
        b"start" if eat(&mut rest, &["transaction"]) => {
            Some(begin(rest.iter().any(|item| item.is("snapshot"))))
        }
        b"commit" => commit_or_rollback_steps(SqlStep::Commit, rest),
        b"rollback" => commit_or_rollback_steps(SqlStep::Rollback, rest),
        b"savepoint" | b"release" => Some(vec![SqlStep::Setting]),
        b"show" => runs_no_stored_code(rest).then(Vec::new),
        b"set" => user_variable_steps(rest).or_else(|| sets_session(rest).then(|| vec![SqlStep::Setting])),
        // Drivers send `KILL QUERY` on a timeout. `KILL CONNECTION` counts as work, because the gate would not
        // learn when the killed statement has ended.
        b"kill" => {
            matches!(rest, [what, id] if what.is("query") && id.kind == LexemeKind::Number).then(Vec::new)
        }
        b"select" if describes_sequences(items) => Some(vec![SqlStep::Read]),
        b"select" => reads_settings(rest).then(Vec::new),
        _ => None,
    };
    known
        .or_else(|| HARMLESS.has(items).then(Vec::new))
        .or_else(|| Some(vec![more.step(items)?]))
}

/// The statement behind `SET STATEMENT max_statement_time = 2 FOR`, which MariaDB's drivers send for a timeout.
fn without_limits(mut rest: &[SqlLexeme]) -> Option<&[SqlLexeme]> {
    let take_number = |rest: &mut &[SqlLexeme]| {
        rest.split_off_first()
            .is_some_and(|item| item.kind == LexemeKind::Number)
    };
    eat(&mut rest, &["set", "statement"]).then_some(())?;
    loop {
        let is_limit = rest
            .split_off_first()?
            .is_any(&["max_statement_time", "sql_select_limit"])
            && eat(&mut rest, &["="])
            && take_number(&mut rest)
            && (!eat(&mut rest, &["."]) || take_number(&mut rest));
        is_limit.then_some(())?;
        if !eat(&mut rest, &[","]) {
            return eat(&mut rest, &["for"]).then_some(rest);
        }
    }
}

/// Whether this is Hibernate's query for MariaDB's sequences: a `UNION` with one `SELECT` for each sequence.
fn describes_sequences(items: &[SqlLexeme]) -> bool {
    items.split(|item| item.is("union")).all(|mut part| {
        eat(&mut part, &["all"]);
        matches!(part, [start @ .., name] if SEQUENCE.has(start) && matches!(name.kind, LexemeKind::Word | LexemeKind::Text))
    })
}

fn begin(takes_snapshot: bool) -> Vec<SqlStep> {
    let steps = [SqlStep::ImplicitCommit, SqlStep::Begin].into_iter();
    steps.chain(takes_snapshot.then_some(SqlStep::Read)).collect()
}

/// The steps of a `COMMIT` or `ROLLBACK`. `rest` is what follows the keyword.
fn commit_or_rollback_steps(step: SqlStep, mut rest: &[SqlLexeme]) -> Option<Vec<SqlStep>> {
    eat(&mut rest, &["work"]);
    if step == SqlStep::Rollback && eat(&mut rest, &["to"]) {
        return Some(vec![SqlStep::Setting]);
    }
    let chains = !eat(&mut rest, &["and", "no", "chain"]) && eat(&mut rest, &["and", "chain"]);
    let _has_option = eat(&mut rest, &["no", "release"]) || eat(&mut rest, &["release"]);
    rest.is_empty().then(|| {
        [step]
            .into_iter()
            .chain(chains.then_some(SqlStep::Begin))
            .collect()
    })
}

/// The steps of a `SET` that gives user variables nothing but literals and parameters. `rest` follows the keyword.
fn user_variable_steps(mut rest: &[SqlLexeme]) -> Option<Vec<SqlStep>> {
    let mut steps = Vec::new();
    let mut parameters = 0..;
    loop {
        let name = rest
            .split_off_first()
            .filter(|item| item.kind == LexemeKind::Variable)?;
        (eat(&mut rest, &["="]) || eat(&mut rest, &[":", "="])).then_some(())?;
        let (value, len) = match rest {
            [whole, dot, part, ..]
                if whole.kind == LexemeKind::Number && dot.is(".") && part.kind == LexemeKind::Number =>
            {
                (SqlOperand::Text([&whole.text[..], b".", &part.text].concat()), 3)
            }
            // A string with a character set before it, as in `_utf8'…'` or `N'…'`.
            [word, text, ..]
                if word.kind == LexemeKind::Word
                    && (word.is("n") || word.text.starts_with(b"_"))
                    && text.kind == LexemeKind::Text =>
            {
                (SqlOperand::Text(text.text.to_vec()), 2)
            }
            [item, ..] if matches!(item.kind, LexemeKind::Text | LexemeKind::Number) => {
                (SqlOperand::Text(item.text.to_vec()), 1)
            }
            [item, ..] if item.kind == LexemeKind::Parameter => {
                (SqlOperand::Parameter(parameters.next()?), 1)
            }
            [item, ..] if item.kind == LexemeKind::Odd || item.is("null") => (SqlOperand::Unknown, 1),
            _ => return None,
        };
        rest = &rest[len..];
        let name = SqlOperand::Text(name.text.to_vec());
        let is_local = SqlOperand::from_bool(true);
        steps.push(SqlStep::Sets(SetOperation {
            name,
            value,
            is_local,
        }));
        if !eat(&mut rest, &[","]) {
            return rest.is_empty().then_some(steps);
        }
    }
}

/// Whether what follows `SET` changes only the settings of the session.
fn sets_session(rest: &[SqlLexeme]) -> bool {
    let mut targets = rest.split(|item| item.is(","));
    runs_no_stored_code(rest)
        && targets.all(|mut target| {
            eat(&mut target, &["@"]);
            !target
                .first()
                .is_some_and(|word| word.is_any(&NON_SESSION_TARGETS))
        })
}

/// Whether these lexemes can run no code of the database: they have no subquery and no stored function. They have no
/// user variable either, because it could be a variable that carries a token or a resource.
fn runs_no_stored_code(items: &[SqlLexeme]) -> bool {
    items
        .iter()
        .enumerate()
        .all(|(at, item)| match (item.kind, &items[..at]) {
            (LexemeKind::Variable | LexemeKind::Odd, _) => false,
            (_, [.., dot, _]) if item.is("(") && dot.is(".") => false,
            (_, [.., function]) if item.is("(") => {
                function.kind == LexemeKind::Sign || function.is_any(&HARMLESS_FUNCTIONS)
            }
            _ => !item.is_any(&["select", "table", "values", "with", "for", "nextval"]),
        })
}

/// Whether a `SELECT` reads only system variables, such as `@@version`. `rest` follows the keyword.
fn reads_settings(mut rest: &[SqlLexeme]) -> bool {
    let take_word = |rest: &mut &[SqlLexeme]| {
        rest.split_off_first()
            .is_some_and(|item| item.kind == LexemeKind::Word)
    };
    while eat(&mut rest, &["@"]) && take_word(&mut rest) && (!eat(&mut rest, &["."]) || take_word(&mut rest))
    {
        eat_alias(&mut rest);
        if !eat(&mut rest, &[","]) {
            return matches!(rest, [] | [_, _]) && rest.first().is_none_or(|word| word.is("limit"));
        }
    }
    false
}

/// A `SET` with one of these words changes the server, an account or data.
pub(in crate::wire) const NON_SESSION_TARGETS: [&str; 7] = [
    "global",
    "persist",
    "persist_only",
    "password",
    "default",
    "resource",
    "statement",
];
/// The most lexemes that are read between `SET` and `FOR`. That is more than both limits of `SET STATEMENT` need.
const LIMIT_ITEMS_MAX: usize = 16;
/// Harmless built-in functions, which no stored function can override.
const HARMLESS_FUNCTIONS: [&str; 10] = [
    "concat",
    "concat_ws",
    "replace",
    "if",
    "nullif",
    "coalesce",
    "in",
    "locate",
    "find_in_set",
    "lower",
];

static SEQUENCE: LazyLock<HarmlessStatements> = LazyLock::new(|| {
    let start =
        "SELECT ? AS sequence_name, minimum_value, maximum_value, start_value, increment, cache_size FROM";
    parse_harmless([start]).expect("it is one statement")
});

static HARMLESS: LazyLock<HarmlessStatements> = LazyLock::new(|| {
    let lines = include_str!("harmless.sql").lines();
    parse_harmless(lines.filter(|line| !line.starts_with("--"))).expect("each line is one statement")
});
