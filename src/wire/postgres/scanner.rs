//! Scans PostgreSQL's SQL for statements that set a *reserved name*: a setting from which the gate reads tokens or
//! resources, such as `fencegate.token`. A client that sets one believes that it has presented a token, so the gate
//! must find every spelling.
//!
//! The body of a routine or of a `DO` block is a string, so nothing is found in it. A view or a `BEGIN ATOMIC` body
//! is not a string. If it sets a reserved name, its definition is refused, and has to be sent to the server
//! directly.

use super::lexer::{PostgresLexeme, PostgresLexer, StringEscapes, resolve_unicode};
use crate::wire::MalformedError;
use crate::wire::sql::{ReservedNames, StringSyntax};

/// A statement that assigns a value to a reserved name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SettingAssignment {
    /// The name, in lower case.
    pub name: Vec<u8>,
    /// The new value.
    pub value: AssignedValue,
    /// How the statement assigns it.
    pub(crate) kind: AssignmentKind,
}

/// The value of a [`SettingAssignment`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum AssignedValue {
    /// A string, a number or a word.
    Text(Vec<u8>),
    /// The value of the login: `RESET` or `DEFAULT`.
    Default,
    /// Anything else.
    Unknown,
}

/// How a statement assigns a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub(crate) enum AssignmentKind {
    /// `SET` or `RESET`, with nothing but other `SET` and `RESET` statements before it in its message.
    Leading,
    /// `SET` or `RESET` further on in its message.
    Later,
    /// `SET LOCAL`.
    Local,
    /// `ALTER ROLE … SET` and the like.
    Stored,
    /// `set_config`, or `UPDATE pg_settings`.
    Function,
}

/// Something that a statement does, and that the gate has to know to follow the session's settings.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ScanFinding {
    Assigns(SettingAssignment),
    /// It sets a setting whose name can come from a parameter. Each such parameter has a bit: bit 0 stands for `$1`.
    TakesName(u64),
    /// It is a `PREPARE` with this name. The second field has the bits of `TakesName` for the prepared statement.
    Prepares(Vec<u8>, u64),
    /// It is `EXECUTE` with this name. The second field is a string among its arguments that may be a reserved name.
    Executes(Vec<u8>, Option<Vec<u8>>),
    /// It removes the prepared statement with this name, or all of them.
    Releases(Option<Vec<u8>>),
    /// It may change how the server reads the next messages.
    ChangesSyntax,
}

/// The state between two pieces of one text.
#[derive(Clone, Debug, Default)]
pub(crate) struct PostgresScanner {
    /// The text has a statement that is not an assignment to a reserved name.
    pub(crate) has_other_statements: bool,
    /// It has a statement that is neither `SET` nor `RESET`.
    has_work: bool,
    lexer: PostgresLexer,
    statement: PostgresScanState,
}

/// What is known of the present statement.
#[derive(Clone, Debug, Default)]
struct PostgresScanState {
    verb: Option<PostgresVerb>,
    /// The first lexemes after the verb. In `ALTER`, the first lexemes after `SET`.
    head: Option<Vec<StoredLexeme>>,
    /// The keyword just before the present lexeme, if it is one that matters.
    preceding_keyword: PrecedingKeyword,
    /// The start of the first argument of a `set_config` that is being read.
    argument: Option<Vec<StoredLexeme>>,
    /// A bit for each parameter that gives `set_config` the name of the setting. Bit 0 stands for `$1`.
    parameters: u64,
    /// It sets a name that only the server can compute.
    computes_name: bool,
    /// A string in the statement that is a reserved name, or from which the server may compute one.
    mention: Option<Vec<u8>>,
    /// The name of the prepared statement that an `EXECUTE` runs.
    executes: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum PostgresVerb {
    Set,
    Reset,
    /// `ALTER`, before the next word.
    Alter,
    /// `ALTER` of something that has settings.
    AlterSettings,
    Prepare,
    /// `DEALLOCATE` or `DISCARD`.
    Release,
    Other,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum PrecedingKeyword {
    #[default]
    Other,
    SetConfig,
    Update,
    Execute,
}

/// A lexeme that is kept. A word is in lower case.
#[derive(Clone, Debug)]
struct StoredLexeme {
    lexeme: PostgresLexeme,
    text: Vec<u8>,
    is_whole: bool,
    /// The text as it was written, if it has Unicode escapes.
    unicode: Option<Vec<u8>>,
}

impl PostgresScanner {
    /// Begins another text.
    pub(crate) fn restart(&mut self, syntax: StringSyntax) {
        self.lexer.restart(syntax);
        self.has_other_statements = false;
        self.has_work = false;
        self.statement = PostgresScanState::default();
    }

    /// Reads the next piece of the text. A statement's findings come at its end.
    pub(crate) fn read(
        &mut self,
        mut piece: &[u8],
        names: &ReservedNames,
        found: &mut Vec<ScanFinding>,
    ) -> Result<(), MalformedError> {
        while let Some(lexeme) = self.lexer.next(&mut piece)? {
            match lexeme {
                PostgresLexeme::Sign(b';') => self.end_statement(names, found),
                _ => self.statement.take(lexeme, &self.lexer, names, found),
            }
        }
        Ok(())
    }

    /// Ends the text. If it ends inside a string or a comment, the server runs nothing of it.
    pub(crate) fn finish(
        &mut self,
        names: &ReservedNames,
        found: &mut Vec<ScanFinding>,
    ) -> Result<(), MalformedError> {
        self.read(b"\n;", names, found)
    }

    /// Whether a statement has begun and not ended.
    pub(crate) fn is_in_statement(&self) -> bool {
        self.statement.verb.is_some()
    }

    fn end_statement(&mut self, names: &ReservedNames, found: &mut Vec<ScanFinding>) {
        let statement = std::mem::take(&mut self.statement);
        let Some(verb) = statement.verb else { return };
        let head = statement.head.as_deref().unwrap_or_default();
        let kind = if self.has_work {
            AssignmentKind::Later
        } else {
            AssignmentKind::Leading
        };
        let assignment = match verb {
            PostgresVerb::Set => set(head, kind),
            PostgresVerb::Reset => {
                name_in(head).map(|(name, _)| SettingAssignment::new(name, AssignedValue::Default, kind))
            }
            PostgresVerb::AlterSettings => {
                set(head, AssignmentKind::Stored).filter(|set| set.value != AssignedValue::Default)
            }
            PostgresVerb::Alter | PostgresVerb::Prepare | PostgresVerb::Release | PostgresVerb::Other => None,
        };
        found.extend(assignment.iter().filter_map(|set| syntax_change(&set.name)));
        let assignment = assignment.filter(|assignment| names.has(&assignment.name));
        self.has_work |= !matches!(verb, PostgresVerb::Set | PostgresVerb::Reset);
        self.has_other_statements |= self.has_work || assignment.is_none();
        found.extend(assignment.map(ScanFinding::Assigns));
        statement.end(found);
    }
}

impl PostgresScanState {
    #[inline]
    fn take(
        &mut self,
        lexeme: PostgresLexeme,
        lexer: &PostgresLexer,
        names: &ReservedNames,
        found: &mut Vec<ScanFinding>,
    ) {
        self.follow_verb(lexeme, lexer);
        if self.argument.is_some() {
            self.follow_argument(lexeme, lexer, names, found);
        }
        if lexeme == PostgresLexeme::String && self.mention.is_none() {
            // A search in every string would make long statements slow.
            let value = lexer.value();
            let is_searched = self.computes_name || self.executes.is_some();
            if names.has(&value) || is_searched && names.occurs_in(&value) {
                self.mention = Some(value.into_owned());
            }
        }
        self.follow_words(lexeme, lexer);
    }

    fn follow_verb(&mut self, lexeme: PostgresLexeme, lexer: &PostgresLexer) {
        let is = |keyword| lexeme == PostgresLexeme::Word && lexer.text.is(keyword);
        match (self.verb, &mut self.head) {
            (Some(PostgresVerb::Other), _) => {}
            (_, Some(head)) => keep(head, lexeme, lexer),
            (None, _) => {
                let known = VERBS.into_iter().find(|(keyword, _)| is(keyword));
                let verb = known.map_or(PostgresVerb::Other, |(_, verb)| verb);
                self.verb = Some(verb);
                self.head = (!matches!(verb, PostgresVerb::Alter | PostgresVerb::Other)).then(Vec::new);
            }
            (Some(PostgresVerb::Alter), _) if OBJECTS_WITH_SETTINGS.into_iter().any(is) => {
                self.verb = Some(PostgresVerb::AlterSettings)
            }
            (Some(PostgresVerb::AlterSettings), _) => self.head = is("set").then(Vec::new),
            (Some(_), None) => self.verb = Some(PostgresVerb::Other),
        }
    }

    /// Looks for `set_config(`, `UPDATE pg_settings` and `EXECUTE name`.
    fn follow_words(&mut self, lexeme: PostgresLexeme, lexer: &PostgresLexer) {
        let before = std::mem::take(&mut self.preceding_keyword);
        let text = match (lexeme, before) {
            (PostgresLexeme::Word | PostgresLexeme::Name, _) => lexer.value(),
            (PostgresLexeme::Sign(b'('), PrecedingKeyword::SetConfig) => {
                return self.argument = Some(Vec::new());
            }
            (PostgresLexeme::Sign(b'.'), PrecedingKeyword::Update) => return self.preceding_keyword = before,
            _ => return,
        };
        let is = |word: &str| text.eq_ignore_ascii_case(word.as_bytes());
        match before {
            _ if is("set_config") => self.preceding_keyword = PrecedingKeyword::SetConfig,
            // `UESCAPE` gives a name a custom escape character, so that name could be `set_config` in disguise.
            _ if is("uescape") => self.computes_name = true,
            PrecedingKeyword::Execute => self.executes = Some(StoredLexeme::of(lexeme, lexer).text),
            PrecedingKeyword::Update if is("pg_settings") => self.computes_name = true,
            PrecedingKeyword::Update if is("only") || is("pg_catalog") => self.preceding_keyword = before,
            _ if is("update") => self.preceding_keyword = PrecedingKeyword::Update,
            _ if is("execute") && self.executes.is_none() => {
                self.preceding_keyword = PrecedingKeyword::Execute
            }
            _ => {}
        }
    }

    /// Reads the first argument of `set_config` for as long as it can be a plain string or a parameter.
    fn follow_argument(
        &mut self,
        lexeme: PostgresLexeme,
        lexer: &PostgresLexer,
        names: &ReservedNames,
        found: &mut Vec<ScanFinding>,
    ) {
        let Some(mut items) = self.argument.take() else {
            return;
        };
        let first = items.first().map(|first| (first.lexeme, &first.text[..]));
        match (first, lexeme) {
            (None, PostgresLexeme::String | PostgresLexeme::Parameter)
            | (Some(_), PostgresLexeme::Sign(b':')) => {}
            (Some(_), PostgresLexeme::Word) if items.last().is_some_and(|last| last.is_sign(b':')) => {}
            (Some(_), PostgresLexeme::Word) if lexer.text.is("uescape") => {}
            (Some(_), PostgresLexeme::String) if items.last().is_some_and(|last| last.is("uescape")) => {}
            (Some((PostgresLexeme::String, name)), PostgresLexeme::Sign(b',')) => {
                found.extend(syntax_change(name));
                return found.extend(names.has(name).then(|| by_function(name)));
            }
            (Some((PostgresLexeme::Parameter, digits)), PostgresLexeme::Sign(b',')) => {
                return self.parameters |= parameter_bit(digits);
            }
            (Some((PostgresLexeme::String, start)), _) if names.may_begin_with(start) => {
                return (self.computes_name, self.mention) = (true, Some(start.to_vec()));
            }
            _ => return self.computes_name = true,
        }
        keep(&mut items, lexeme, lexer);
        self.argument = Some(items);
    }

    fn end(self, found: &mut Vec<ScanFinding>) {
        let parameters = if self.computes_name {
            u64::MAX
        } else {
            self.parameters
        };
        found.extend(
            self.mention
                .iter()
                .filter(|_| self.computes_name)
                .map(|name| by_function(name)),
        );
        match (self.verb, self.head.as_deref()) {
            (Some(PostgresVerb::Prepare), Some([name, ..])) => {
                found.push(ScanFinding::Prepares(name.text.clone(), parameters))
            }
            (Some(PostgresVerb::Release), Some([.., name])) => {
                found.push(ScanFinding::Releases(
                    (!name.is("all")).then(|| name.text.clone()),
                ));
            }
            _ if parameters != 0 => found.push(ScanFinding::TakesName(parameters)),
            _ => {}
        }
        found.extend(
            self.executes
                .map(|name| ScanFinding::Executes(name, self.mention)),
        );
    }
}

impl SettingAssignment {
    pub(super) fn new(mut name: Vec<u8>, value: AssignedValue, kind: AssignmentKind) -> SettingAssignment {
        name.make_ascii_lowercase();
        SettingAssignment { name, value, kind }
    }

    /// An assignment by `set_config`.
    pub(super) fn by_function(name: &[u8]) -> SettingAssignment {
        SettingAssignment::new(name.to_vec(), AssignedValue::Unknown, AssignmentKind::Function)
    }
}

impl StoredLexeme {
    fn of(lexeme: PostgresLexeme, lexer: &PostgresLexer) -> StoredLexeme {
        let mut text = lexer.value().into_owned();
        if lexeme == PostgresLexeme::Word {
            text.make_ascii_lowercase();
        }
        StoredLexeme {
            lexeme,
            text,
            is_whole: lexer.text.is_whole(),
            unicode: (lexer.escapes == StringEscapes::Unicode).then(|| lexer.text.bytes().to_vec()),
        }
    }

    fn is(&self, keyword: &str) -> bool {
        self.lexeme == PostgresLexeme::Word && self.text == keyword.as_bytes()
    }

    fn is_sign(&self, sign: u8) -> bool {
        self.lexeme == PostgresLexeme::Sign(sign)
    }

    fn is_name(&self) -> bool {
        matches!(self.lexeme, PostgresLexeme::Word | PostgresLexeme::Name)
    }
}

/// Adds a lexeme to a short list. `UESCAPE '!'` changes the lexeme before it.
fn keep(items: &mut Vec<StoredLexeme>, lexeme: PostgresLexeme, lexer: &PostgresLexer) {
    if items.len() == ITEMS_MAX {
        return;
    }
    items.push(StoredLexeme::of(lexeme, lexer));
    if let [.., item, keyword, escape] = &mut items[..]
        && let (true, Some(written), &[escape]) = (keyword.is("uescape"), &item.unicode, &escape.text[..])
    {
        item.text = resolve_unicode(written, escape);
        items.truncate(items.len() - 2);
    }
}

/// Reads what follows `SET`.
fn set(items: &[StoredLexeme], kind: AssignmentKind) -> Option<SettingAssignment> {
    let (kind, items) = match items {
        [scope, name, ..] if scope.is("local") && name.is_name() => (AssignmentKind::Local, &items[1..]),
        [scope, name, ..] if scope.is("session") && name.is_name() => (kind, &items[1..]),
        _ => (kind, items),
    };
    let (name, value) = match (name_in(items)?, &items[0]) {
        ((name, [sign, value @ ..]), _) if sign.is_sign(b'=') || sign.is("to") => (name, value_in(value)),
        ((_, value), word) if word.is("schema") => (b"search_path".to_vec(), value_in(value)),
        ((_, value), word) if word.is("names") => (b"client_encoding".to_vec(), value_in(value)),
        ((name, _), _) => (name, AssignedValue::Unknown),
    };
    Some(SettingAssignment::new(name, value, kind))
}

/// A name with its dots, and the lexemes behind it.
fn name_in(items: &[StoredLexeme]) -> Option<(Vec<u8>, &[StoredLexeme])> {
    let (first, mut rest) = items.split_first().filter(|(first, _)| first.is_name())?;
    let mut name = first.text.clone();
    while let [dot, part, tail @ ..] = rest
        && dot.is_sign(b'.')
    {
        name.push(b'.');
        name.extend(&part.text);
        rest = tail;
    }
    Some((name, rest))
}

fn value_in(items: &[StoredLexeme]) -> AssignedValue {
    match items {
        [word] if word.is("default") => AssignedValue::Default,
        [item]
            if item.is_whole
                && !matches!(item.lexeme, PostgresLexeme::Sign(_) | PostgresLexeme::Parameter) =>
        {
            AssignedValue::Text(item.text.clone())
        }
        _ => AssignedValue::Unknown,
    }
}

fn by_function(name: &[u8]) -> ScanFinding {
    ScanFinding::Assigns(SettingAssignment::by_function(name))
}

/// The bit that stands for the parameter with these digits. From `$64` on, a parameter sets all bits.
fn parameter_bit(digits: &[u8]) -> u64 {
    let number = str::from_utf8(digits)
        .ok()
        .and_then(|text| text.parse::<u32>().ok());
    match number {
        Some(number @ 1..64) => 1 << (number - 1),
        _ => u64::MAX,
    }
}

/// A finding if this setting changes how the server reads strings.
pub(crate) fn syntax_change(name: &[u8]) -> Option<ScanFinding> {
    let mut settings = [&b"standard_conforming_strings"[..], b"client_encoding"].into_iter();
    settings
        .any(|setting| setting.eq_ignore_ascii_case(name))
        .then_some(ScanFinding::ChangesSyntax)
}

const VERBS: [(&str, PostgresVerb); 6] = [
    ("set", PostgresVerb::Set),
    ("reset", PostgresVerb::Reset),
    ("alter", PostgresVerb::Alter),
    ("prepare", PostgresVerb::Prepare),
    ("deallocate", PostgresVerb::Release),
    ("discard", PostgresVerb::Release),
];
const OBJECTS_WITH_SETTINGS: [&str; 7] = [
    "role",
    "user",
    "database",
    "system",
    "function",
    "procedure",
    "routine",
];
/// The most lexemes of a statement that are kept.
const ITEMS_MAX: usize = 32;
