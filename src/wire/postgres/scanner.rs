//! Finds the statements in a text of PostgreSQL's SQL that set one of the gate's names.
//!
//! The body of a routine or of a `DO` block is a string, so nothing is found in it. A view or a `BEGIN ATOMIC` body is
//! no string. If it sets one of the names, its definition is refused, and has to go to the server directly.

use super::lexer::{Escapes, Lexeme, Lexer, resolve_unicode};
use crate::wire::Malformed;
use crate::wire::sql::{Names, Syntax};

/// A statement that gives one of the gate's names a value.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Assignment {
    /// The name, in lower case.
    pub name: Vec<u8>,
    /// The new value.
    pub value: Value,
    /// How the statement assigns it.
    pub way: Way,
}

/// The value of an [`Assignment`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Value {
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
pub enum Way {
    /// `SET` or `RESET`. In its message, at most other statements of these two kinds come before it.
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

/// What a statement does that the session has to know.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    Assigns(Assignment),
    /// It sets a name that can depend on these parameters. Bit 0 stands for `$1`.
    TakesName(u64),
    /// It is `PREPARE` with this name. The statement sets a name that can depend on the parameters.
    Prepares(Vec<u8>, u64),
    /// It is `EXECUTE` with this name. One of the gate's names may be among its strings.
    Executes(Vec<u8>, Option<Vec<u8>>),
    /// It removes the prepared statement with this name, or all of them.
    Releases(Option<Vec<u8>>),
    /// It may change how the server reads the next messages.
    ChangesSyntax,
}

/// The state between two pieces of one text.
#[derive(Clone, Debug, Default)]
pub struct Scanner {
    /// The text has a statement that is not an assignment to one of the gate's names.
    pub has_others: bool,
    /// It has a statement that is neither `SET` nor `RESET`.
    has_work: bool,
    lexer: Lexer,
    statement: Statement,
}

/// What is known of the present statement.
#[derive(Clone, Debug, Default)]
struct Statement {
    verb: Option<Verb>,
    /// The first lexemes behind the verb. In `ALTER`, those behind `SET`.
    head: Option<Vec<Item>>,
    /// What the lexemes before this one were.
    after: After,
    /// The start of the first argument of a `set_config` that is being read.
    argument: Option<Vec<Item>>,
    /// The parameters that are names for `set_config`.
    parameters: u64,
    /// It sets a name that only the server can compute.
    computes_name: bool,
    /// A string that may become one of the gate's names.
    mention: Option<Vec<u8>>,
    executes: Option<Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verb {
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
enum After {
    #[default]
    Other,
    SetConfig,
    Update,
    Execute,
}

/// A lexeme that is kept. A word is in lower case.
#[derive(Clone, Debug)]
struct Item {
    lexeme: Lexeme,
    text: Vec<u8>,
    is_whole: bool,
    /// The text as it was written, if it has Unicode escapes.
    unicode: Option<Vec<u8>>,
}

impl Scanner {
    /// Begins another text.
    pub fn restart(&mut self, syntax: Syntax) {
        self.lexer.restart(syntax);
        (self.has_others, self.has_work, self.statement) = (false, false, Statement::default());
    }

    /// Reads the next piece of the text. A statement's findings come at its end.
    pub fn read(
        &mut self,
        mut piece: &[u8],
        names: &Names,
        found: &mut Vec<Finding>,
    ) -> Result<(), Malformed> {
        while let Some(lexeme) = self.lexer.next(&mut piece)? {
            match lexeme {
                Lexeme::Sign(b';') => self.end_statement(names, found),
                _ => self.statement.take(lexeme, &self.lexer, names, found),
            }
        }
        Ok(())
    }

    /// The text has ended. If it ends inside a string or a comment, the server runs nothing of it.
    pub fn finish(&mut self, names: &Names, found: &mut Vec<Finding>) -> Result<(), Malformed> {
        self.read(b"\n;", names, found)
    }

    /// Whether a statement has begun and not ended.
    pub fn is_in_statement(&self) -> bool {
        self.statement.verb.is_some()
    }

    fn end_statement(&mut self, names: &Names, found: &mut Vec<Finding>) {
        let statement = std::mem::take(&mut self.statement);
        let Some(verb) = statement.verb else { return };
        let head = statement.head.as_deref().unwrap_or_default();
        let way = if self.has_work { Way::Later } else { Way::Leading };
        let assignment = match verb {
            Verb::Set => set(head, way),
            Verb::Reset => name_in(head).map(|(name, _)| Assignment::new(name, Value::Default, way)),
            Verb::AlterSettings => set(head, Way::Stored).filter(|set| set.value != Value::Default),
            Verb::Alter | Verb::Prepare | Verb::Release | Verb::Other => None,
        };
        found.extend(assignment.iter().filter_map(|set| syntax_change(&set.name)));
        let assignment = assignment.filter(|assignment| names.has(&assignment.name));
        self.has_work |= !matches!(verb, Verb::Set | Verb::Reset);
        self.has_others |= self.has_work || assignment.is_none();
        found.extend(assignment.map(Finding::Assigns));
        statement.end(found);
    }
}

impl Statement {
    #[inline]
    fn take(&mut self, lexeme: Lexeme, lexer: &Lexer, names: &Names, found: &mut Vec<Finding>) {
        self.follow_verb(lexeme, lexer);
        if self.argument.is_some() {
            self.follow_argument(lexeme, lexer, names, found);
        }
        if lexeme == Lexeme::String && self.mention.is_none() {
            // A search in every string would make long statements slow.
            let (value, is_searched) = (lexer.value(), self.computes_name || self.executes.is_some());
            if names.has(&value) || is_searched && names.is_in(&value) {
                self.mention = Some(value.into_owned());
            }
        }
        self.follow_words(lexeme, lexer);
    }

    fn follow_verb(&mut self, lexeme: Lexeme, lexer: &Lexer) {
        let is = |keyword| lexeme == Lexeme::Word && lexer.text.is(keyword);
        match (self.verb, &mut self.head) {
            (Some(Verb::Other), _) => {}
            (_, Some(head)) => keep(head, lexeme, lexer),
            (None, _) => {
                let known = VERBS.into_iter().find(|(keyword, _)| is(keyword));
                let verb = known.map_or(Verb::Other, |(_, verb)| verb);
                self.verb = Some(verb);
                self.head = (!matches!(verb, Verb::Alter | Verb::Other)).then(Vec::new);
            }
            (Some(Verb::Alter), _) if HAVE_SETTINGS.into_iter().any(is) => {
                self.verb = Some(Verb::AlterSettings)
            }
            (Some(Verb::AlterSettings), _) => self.head = is("set").then(Vec::new),
            (Some(_), None) => self.verb = Some(Verb::Other),
        }
    }

    /// Looks for `set_config(`, `UPDATE pg_settings` and `EXECUTE name`.
    fn follow_words(&mut self, lexeme: Lexeme, lexer: &Lexer) {
        let before = std::mem::take(&mut self.after);
        let text = match (lexeme, before) {
            (Lexeme::Word | Lexeme::Name, _) => lexer.value(),
            (Lexeme::Sign(b'('), After::SetConfig) => return self.argument = Some(Vec::new()),
            (Lexeme::Sign(b'.'), After::Update) => return self.after = before,
            _ => return,
        };
        let is = |word: &str| text.eq_ignore_ascii_case(word.as_bytes());
        match before {
            _ if is("set_config") => self.after = After::SetConfig,
            // A name with its own escape character could be `set_config`.
            _ if is("uescape") => self.computes_name = true,
            After::Execute => self.executes = Some(Item::of(lexeme, lexer).text),
            After::Update if is("pg_settings") => self.computes_name = true,
            After::Update if is("only") || is("pg_catalog") => self.after = before,
            _ if is("update") => self.after = After::Update,
            _ if is("execute") && self.executes.is_none() => self.after = After::Execute,
            _ => {}
        }
    }

    /// Reads the first argument of `set_config` for as long as it can be a plain string or a parameter.
    fn follow_argument(&mut self, lexeme: Lexeme, lexer: &Lexer, names: &Names, found: &mut Vec<Finding>) {
        let Some(mut items) = self.argument.take() else {
            return;
        };
        let first = items.first().map(|first| (first.lexeme, &first.text[..]));
        match (first, lexeme) {
            (None, Lexeme::String | Lexeme::Parameter) | (Some(_), Lexeme::Sign(b':')) => {}
            (Some(_), Lexeme::Word) if items.last().is_some_and(|last| last.is_sign(b':')) => {}
            (Some(_), Lexeme::Word) if lexer.text.is("uescape") => {}
            (Some(_), Lexeme::String) if items.last().is_some_and(|last| last.is("uescape")) => {}
            (Some((Lexeme::String, name)), Lexeme::Sign(b',')) => {
                found.extend(syntax_change(name));
                return found.extend(names.has(name).then(|| by_function(name)));
            }
            (Some((Lexeme::Parameter, digits)), Lexeme::Sign(b',')) => {
                return self.parameters |= bit_of(digits);
            }
            (Some((Lexeme::String, start)), _) if names.may_begin_with(start) => {
                return (self.computes_name, self.mention) = (true, Some(start.to_vec()));
            }
            _ => return self.computes_name = true,
        }
        keep(&mut items, lexeme, lexer);
        self.argument = Some(items);
    }

    fn end(self, found: &mut Vec<Finding>) {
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
            (Some(Verb::Prepare), Some([name, ..])) => {
                found.push(Finding::Prepares(name.text.clone(), parameters))
            }
            (Some(Verb::Release), Some([.., name])) => {
                found.push(Finding::Releases((!name.is("all")).then(|| name.text.clone())));
            }
            _ if parameters != 0 => found.push(Finding::TakesName(parameters)),
            _ => {}
        }
        found.extend(self.executes.map(|name| Finding::Executes(name, self.mention)));
    }
}

impl Assignment {
    pub(super) fn new(mut name: Vec<u8>, value: Value, way: Way) -> Assignment {
        name.make_ascii_lowercase();
        Assignment { name, value, way }
    }

    /// An assignment by `set_config`.
    pub(super) fn by_function(name: &[u8]) -> Assignment {
        Assignment::new(name.to_vec(), Value::Unknown, Way::Function)
    }
}

impl Item {
    fn of(lexeme: Lexeme, lexer: &Lexer) -> Item {
        let mut text = lexer.value().into_owned();
        if lexeme == Lexeme::Word {
            text.make_ascii_lowercase();
        }
        Item {
            lexeme,
            text,
            is_whole: lexer.text.is_whole(),
            unicode: (lexer.escapes == Escapes::Unicode).then(|| lexer.text.bytes().to_vec()),
        }
    }

    fn is(&self, keyword: &str) -> bool {
        self.lexeme == Lexeme::Word && self.text == keyword.as_bytes()
    }

    fn is_sign(&self, sign: u8) -> bool {
        self.lexeme == Lexeme::Sign(sign)
    }

    fn is_name(&self) -> bool {
        matches!(self.lexeme, Lexeme::Word | Lexeme::Name)
    }
}

/// Adds a lexeme to a short list. `UESCAPE '!'` changes the lexeme before it.
fn keep(items: &mut Vec<Item>, lexeme: Lexeme, lexer: &Lexer) {
    if items.len() == ITEMS_MAX {
        return;
    }
    items.push(Item::of(lexeme, lexer));
    if let [.., item, keyword, escape] = &mut items[..]
        && let (true, Some(written), &[escape]) = (keyword.is("uescape"), &item.unicode, &escape.text[..])
    {
        item.text = resolve_unicode(written, escape);
        items.truncate(items.len() - 2);
    }
}

/// Reads what follows `SET`.
fn set(items: &[Item], way: Way) -> Option<Assignment> {
    let (way, items) = match items {
        [scope, name, ..] if scope.is("local") && name.is_name() => (Way::Local, &items[1..]),
        [scope, name, ..] if scope.is("session") && name.is_name() => (way, &items[1..]),
        _ => (way, items),
    };
    let (name, value) = match (name_in(items)?, &items[0]) {
        ((name, [sign, value @ ..]), _) if sign.is_sign(b'=') || sign.is("to") => (name, value_in(value)),
        ((_, value), word) if word.is("schema") => (b"search_path".to_vec(), value_in(value)),
        ((_, value), word) if word.is("names") => (b"client_encoding".to_vec(), value_in(value)),
        ((name, _), _) => (name, Value::Unknown),
    };
    Some(Assignment::new(name, value, way))
}

/// A name with its dots, and the lexemes behind it.
fn name_in(items: &[Item]) -> Option<(Vec<u8>, &[Item])> {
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

fn value_in(items: &[Item]) -> Value {
    match items {
        [word] if word.is("default") => Value::Default,
        [item] if item.is_whole && !matches!(item.lexeme, Lexeme::Sign(_) | Lexeme::Parameter) => {
            Value::Text(item.text.clone())
        }
        _ => Value::Unknown,
    }
}

fn by_function(name: &[u8]) -> Finding {
    Finding::Assigns(Assignment::by_function(name))
}

/// The bit of a parameter. A parameter without a bit of its own has all bits.
fn bit_of(digits: &[u8]) -> u64 {
    let number = str::from_utf8(digits)
        .ok()
        .and_then(|text| text.parse::<u32>().ok());
    match number {
        Some(number @ 1..64) => 1 << (number - 1),
        _ => u64::MAX,
    }
}

/// A finding if this setting changes how the server reads strings.
pub fn syntax_change(name: &[u8]) -> Option<Finding> {
    let mut settings = [&b"standard_conforming_strings"[..], b"client_encoding"].into_iter();
    settings
        .any(|setting| setting.eq_ignore_ascii_case(name))
        .then_some(Finding::ChangesSyntax)
}

const VERBS: [(&str, Verb); 6] = [
    ("set", Verb::Set),
    ("reset", Verb::Reset),
    ("alter", Verb::Alter),
    ("prepare", Verb::Prepare),
    ("deallocate", Verb::Release),
    ("discard", Verb::Release),
];
const HAVE_SETTINGS: [&str; 7] = [
    "role",
    "user",
    "database",
    "system",
    "function",
    "procedure",
    "routine",
];
/// So many lexemes of a statement are kept.
const ITEMS_MAX: usize = 32;
