//! Recognises PostgreSQL's transaction control, its settings, and the statements with which drivers and pools open,
//! check and reset a connection.

use std::sync::LazyLock;

use super::lexer::{Lexeme, Lexer};
use crate::wire::outline::outline;
use crate::wire::sql::{Names, Syntax, contains};
use crate::wire::steps::{
    Item, Kind, Listed, Operand, Set, Step, blank_markers, each_statement, eat, eat_alias,
};

/// The steps of a text, and the text from its first [`Step::Work`] on. `more` are further harmless statements.
pub(super) fn recognise<'a>(sql: &'a [u8], syntax: Syntax, more: &Listed) -> (Vec<Step>, Option<&'a [u8]>) {
    let mut steps = Vec::new();
    let work = each_statement(sql, lexer(syntax), |items, _| {
        let found = statement(items, more);
        found.map(|found| steps.extend(found)).is_some()
    });
    steps.extend(work.map(|_| Step::Work));
    (steps, work)
}

/// See [`blank_markers`]. The marker is the schema in `fencegate.set_config('NAME', …)`, with one of the gate's names.
pub(super) fn without_markers(
    sql: &[u8],
    syntax: Syntax,
    (names, more): (&Names, &Listed),
) -> Option<Vec<u8>> {
    contains(sql, b"fencegate.set_config").then_some(())?;
    let marker_len = |mut items: &[Item]| {
        let fits = items.split_off_first()?.is_any(&["select", ","])
            && eat(&mut items, &["fencegate", ".", "set_config", "("]);
        (fits && names.has(operand(&mut items)?.text()?)).then_some(2)
    };
    blank_markers(sql, lexer(syntax), marker_len, |plain| {
        recognise(plain, syntax, more).1.map_or(0, <[u8]>::len)
    })
}

/// The [`outline`] of a text, from its first [`Step::Work`] on.
pub(super) fn outline_of_work(sql: &[u8], syntax: Syntax, more: &Listed) -> String {
    outline(recognise(sql, syntax, more).1.unwrap_or(sql), lexer(syntax))
}

/// See [`Listed::of`].
pub(crate) fn listed<'a>(texts: impl IntoIterator<Item = &'a str>) -> Option<Listed> {
    Listed::of(texts, || lexer(Syntax::default()))
}

pub(in crate::wire) fn lexer(syntax: Syntax) -> impl FnMut(&mut &[u8]) -> Option<Item> {
    let (mut lexer, mut is_lost) = (Lexer::default(), false);
    lexer.restart(syntax);
    move |bytes| {
        let lexeme = lexer.next(bytes);
        is_lost |= lexeme.is_err();
        let kind = match lexeme.ok().filter(|_| !is_lost)?? {
            Lexeme::Sign(sign) => return Some(Item::new(Kind::Sign, &[sign])),
            Lexeme::String if !lexer.text.is_whole() => Kind::LongText,
            _ if !lexer.text.is_whole() => Kind::Odd,
            Lexeme::Word => Kind::Word,
            Lexeme::Name => Kind::Name,
            Lexeme::String => Kind::Text,
            Lexeme::Number => Kind::Number,
            Lexeme::Parameter => Kind::Parameter,
        };
        Some(Item::new(kind, &lexer.value()))
    }
}

fn statement(items: &[Item], more: &Listed) -> Option<Vec<Step>> {
    let (verb, rest) = items.split_first()?;
    let known = match &verb.text[..] {
        _ if verb.kind != Kind::Word => None,
        b"begin" | b"start" => Some(vec![Step::Begin]),
        b"commit" | b"end" => ending(Step::Commit, rest),
        b"rollback" | b"abort" => ending(Step::Rollback, rest),
        b"savepoint" | b"release" | b"listen" | b"unlisten" => Some(vec![Step::Setting]),
        b"show" => Some(Vec::new()),
        b"discard" | b"deallocate" | b"close" => Some(vec![Step::Read]),
        b"set" | b"reset" => set(rest),
        b"select" => set_configs(rest),
        _ => None,
    };
    known
        .or_else(|| HARMLESS.has(items).then(|| vec![Step::Read]))
        .or_else(|| Some(vec![more.step(items)?]))
}

/// What follows `COMMIT` or `ROLLBACK`.
fn ending(step: Step, mut rest: &[Item]) -> Option<Vec<Step>> {
    let _is_wordy = eat(&mut rest, &["work"]) || eat(&mut rest, &["transaction"]);
    if step == Step::Rollback && eat(&mut rest, &["to"]) {
        return Some(vec![Step::Setting]);
    }
    let chains = !eat(&mut rest, &["and", "no", "chain"]) && eat(&mut rest, &["and", "chain"]);
    rest.is_empty()
        .then(|| [step].into_iter().chain(chains.then_some(Step::Begin)).collect())
}

/// What follows `SET` or `RESET`. Neither can have an expression.
fn set(mut rest: &[Item]) -> Option<Vec<Step>> {
    if rest.iter().any(|item| item.is("uescape")) {
        return None;
    }
    let has_scope = matches!(rest, [scope, name, ..] if scope.is_any(&["local", "session"]) && is_name(name));
    let is_local = has_scope && rest[0].is("local");
    rest = &rest[usize::from(has_scope)..];
    if eat(&mut rest, &["transaction", "snapshot"]) {
        return Some(vec![Step::Read]);
    }
    if matches!(rest, [word, mode, ..] if word.is("transaction") && mode.kind == Kind::Word) {
        return Some(Vec::new());
    }
    let mut name = rest.split_off_first().filter(|item| is_name(item))?.text.to_vec();
    while eat(&mut rest, &["."]) {
        name.push(b'.');
        name.extend(&rest.split_off_first().filter(|item| is_name(item))?.text);
    }
    let value = match rest {
        [sign, value] if sign.is_any(&["=", "to"]) && !value.is("default") => match value.kind {
            Kind::Word | Kind::Name | Kind::Text | Kind::Number => Operand::Text(value.text.to_vec()),
            _ => Operand::Unknown,
        },
        _ => Operand::Unknown,
    };
    let (name, is_local) = (Operand::Text(name), Operand::truth(is_local));
    Some(vec![Step::Sets(Set {
        name,
        value,
        is_local,
    })])
}

/// What follows `SELECT`, if it is nothing but calls of `set_config`.
fn set_configs(mut rest: &[Item]) -> Option<Vec<Step>> {
    let mut steps = vec![Step::Read];
    loop {
        eat(&mut rest, &["pg_catalog", "."]);
        eat(&mut rest, &["set_config", "("]).then_some(())?;
        let mut argument = |end: &str| operand(&mut rest).filter(|_| eat(&mut rest, &[end]));
        let (name, value, is_local) = (argument(",")?, argument(",")?, argument(")")?);
        steps.push(Step::Sets(Set {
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
fn operand(rest: &mut &[Item]) -> Option<Operand> {
    let mut depth = 0;
    while eat(rest, &["cast", "("]) || eat(rest, &["("]) {
        depth += 1;
    }
    let item = rest.split_off_first()?;
    let value = match item.kind {
        Kind::Text | Kind::Number => Operand::Text(item.text.to_vec()),
        Kind::Word if item.is_any(&["true", "false"]) => Operand::truth(item.is("true")),
        Kind::Parameter => {
            let number: usize = str::from_utf8(&item.text).ok()?.parse().ok()?;
            Operand::Parameter(number.checked_sub(1)?)
        }
        _ => return None,
    };
    let is_number =
        matches!(value.text(), Some([b'1'..=b'9', digits @ ..]) if digits.iter().all(u8::is_ascii_digit));
    loop {
        if eat(rest, &[":", ":"]) || depth > 0 && eat(rest, &["as"]) {
            let name = rest.split_off_first()?;
            (name.is_any(&TYPES) || is_number && name.is_any(&NUMBERS)).then_some(())?;
        } else if depth > 0 && eat(rest, &[")"]) {
            depth -= 1;
        } else {
            return (depth == 0).then_some(value);
        }
    }
}

fn is_name(item: &Item) -> bool {
    matches!(item.kind, Kind::Word | Kind::Name)
}

const TYPES: [&str; 4] = ["text", "varchar", "bool", "boolean"];
const NUMBERS: [&str; 6] = ["int", "integer", "int4", "int8", "bigint", "numeric"];

static HARMLESS: LazyLock<Listed> = LazyLock::new(|| {
    let lines = include_str!("harmless.sql").lines();
    listed(lines.filter(|line| !line.starts_with("--"))).expect("each line is one statement")
});
