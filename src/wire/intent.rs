//! Guesses from the keywords of an SQL text whether it writes. `fencegate hold`, which runs a user's command under a
//! lock, needs this for the exit code of `--strict`. The guess never decides whether a write is admitted. A statement
//! that is not known to be harmless counts as a write. A text that can't be read reliably counts as a possible write.

use memchr::memmem;

use super::sql::{ClientEncoding, StringSyntax};
use super::steps::{LexemeKind, SqlLexeme};
use super::{mysql, postgres};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SqlDialect {
    Postgres,
    Mysql,
}

/// One or more statements.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SqlText<'t> {
    pub(crate) dialect: SqlDialect,
    pub(crate) text: &'t [u8],
    /// False if `text` is only the start of the statements.
    pub(crate) is_whole: bool,
}

/// What an SQL text does. For several statements, the variant that comes last in this list wins.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum SqlIntent {
    /// It is empty, or only ends something, as `COMMIT` does.
    Nothing,
    /// It only prepares later statements, as `BEGIN` and `SET` do.
    Setup,
    Read,
    Unknown,
    Write,
}

/// The settings of a session that decide where a string ends.
#[derive(Clone, Copy)]
struct LexerSettings {
    syntax: StringSyntax,
    has_ansi_quotes: bool,
}

/// The result of reading a text with one choice of settings.
struct IntentScan {
    /// The intent of the complete statements.
    intent: SqlIntent,
    /// The lexemes of a last statement that has no end, because the text stops in it.
    unfinished: Option<Vec<SqlLexeme>>,
}

impl<'t> SqlText<'t> {
    /// The text at the start of these bytes of a PostgreSQL message.
    pub(crate) fn of_postgres(bytes: &'t [u8]) -> SqlText<'t> {
        let end = memchr::memchr(0, bytes);
        SqlText {
            dialect: SqlDialect::Postgres,
            text: &bytes[..end.unwrap_or(bytes.len())],
            is_whole: end.is_some(),
        }
    }

    pub(crate) fn intent(self) -> SqlIntent {
        let usual = self.read(self.dialect.default_settings());
        let intent = match usual.unfinished {
            Some(items) => usual.intent.max(statement_intent(&items)).max(SqlIntent::Unknown),
            None => usual.intent,
        };
        match intent < SqlIntent::Unknown
            && (self.has_conditional_comment() || self.writes_with_other_settings())
        {
            true => SqlIntent::Unknown,
            false => intent,
        }
    }

    /// The first keyword in capitals, such as `INSERT`. Only this word is returned, because the rest may be secret.
    pub(crate) fn verb(self) -> Option<String> {
        let first = self
            .lexemes(self.dialect.default_settings())
            .find(|item| !item.is("("))?;
        let is_keyword =
            (2..=12).contains(&first.text.len()) && first.text.iter().all(u8::is_ascii_alphabetic);
        (first.kind == LexemeKind::Word && is_keyword)
            .then(|| String::from_utf8_lossy(&first.text).to_ascii_uppercase())
    }

    /// The number of `?` placeholders in a MySQL statement.
    pub(crate) fn parameters(self) -> usize {
        let all = self.lexemes(self.dialect.default_settings());
        all.filter(|item| item.kind == LexemeKind::Parameter).count()
    }

    /// Whether the text may write under any other settings. A session can change them at any time, and the server
    /// doesn't announce all changes. An unfinished statement doesn't count here, because the server would refuse
    /// it.
    fn writes_with_other_settings(self) -> bool {
        let has = |sign| memchr::memchr(sign, self.text).is_some();
        // In some encodings, the second byte of a character can look like a backslash or a backtick.
        let depends_on_settings = has(b'\\') || has(b'`') && !self.text.is_ascii();
        depends_on_settings
            && LexerSettings::all().any(|settings| self.read(settings).intent >= SqlIntent::Unknown)
    }

    /// Whether it has a comment that only some servers run, as `/*!80000 … */` or MariaDB's `/*M! … */`.
    fn has_conditional_comment(self) -> bool {
        let is_for_some = |at: usize| {
            let version = &self.text[at + "/*!".len()..];
            let digits = &version[..version.iter().take_while(|byte| byte.is_ascii_digit()).count()];
            !digits.is_empty() && (digits.len() != MYSQL_5_7.len() || digits >= MYSQL_5_7)
        };
        self.dialect == SqlDialect::Mysql
            && (memmem::find(self.text, b"/*M!").is_some()
                || memmem::find_iter(self.text, b"/*!").any(is_for_some))
    }

    fn read(self, settings: LexerSettings) -> IntentScan {
        let mut lexer = self.dialect.lexer(settings);
        let mut text = self.text.strip_suffix(b"\0").unwrap_or(self.text);
        let mut end: &[u8] = if self.is_whole { TERMINATOR } else { b"" };
        let mut intent = SqlIntent::Nothing;
        let mut items = Vec::new();
        while let Some(item) = lexer(&mut text).or_else(|| lexer(&mut end)) {
            if item.is(";") {
                intent = intent.max(statement_intent(&items));
                if self.is_whole && end.is_empty() {
                    return IntentScan {
                        intent,
                        unfinished: None,
                    };
                }
                items.clear();
            } else if self.dialect == SqlDialect::Mysql && item.is("[") {
                // With MariaDB's `sql_mode=MSSQL`, `[` begins a quoted name, which the lexer can't read.
                break;
            } else if items.is_empty() && item.is_any(&COMMON_WRITES) {
                // These statements can be long, and the remaining text can't change the result.
                return IntentScan {
                    intent: SqlIntent::Write,
                    unfinished: None,
                };
            } else {
                items.push(item);
            }
        }
        IntentScan {
            intent,
            unfinished: Some(items),
        }
    }

    fn lexemes(self, settings: LexerSettings) -> impl Iterator<Item = SqlLexeme> {
        let mut lexer = self.dialect.lexer(settings);
        let mut text = self.text;
        let mut end = TERMINATOR;
        std::iter::from_fn(move || lexer(&mut text).or_else(|| lexer(&mut end)))
    }
}

/// A lexer. Each call consumes the bytes up to the end of the next lexeme.
type BoxLexer = Box<dyn FnMut(&mut &[u8]) -> Option<SqlLexeme>>;

impl SqlDialect {
    fn default_settings(self) -> LexerSettings {
        LexerSettings {
            syntax: StringSyntax {
                has_escapes: self == SqlDialect::Mysql,
                encoding: ClientEncoding::Ascii,
            },
            has_ansi_quotes: false,
        }
    }

    fn lexer(self, settings: LexerSettings) -> BoxLexer {
        match self {
            SqlDialect::Postgres => Box::new(postgres::lexer(settings.syntax)),
            SqlDialect::Mysql => Box::new(mysql::lexer(settings.syntax, settings.has_ansi_quotes)),
        }
    }
}

impl LexerSettings {
    fn all() -> impl Iterator<Item = LexerSettings> {
        let encodings = [
            ClientEncoding::Ascii,
            ClientEncoding::Pairs,
            ClientEncoding::ShiftJis,
        ]
        .into_iter();
        // Without escapes, it doesn't matter whether double quotes hold a name.
        encodings.flat_map(|encoding| {
            [(false, false), (true, false), (true, true)].map(|(has_escapes, has_ansi_quotes)| {
                LexerSettings {
                    syntax: StringSyntax {
                        has_escapes,
                        encoding,
                    },
                    has_ansi_quotes,
                }
            })
        })
    }
}

fn statement_intent(items: &[SqlLexeme]) -> SqlIntent {
    let Some(start) = items.iter().position(|item| !item.is("(")) else {
        return SqlIntent::Nothing;
    };
    let items = &items[start..];
    let has = |words: &[&str]| items.iter().any(|item| item.is_any(words));
    let harmless = |intent| {
        if may_write(items) {
            SqlIntent::Unknown
        } else {
            intent
        }
    };
    match &items[0].text[..] {
        _ if items[0].kind != LexemeKind::Word => SqlIntent::Write,
        b"commit" | b"rollback" if has(&["prepared"]) => SqlIntent::Write,
        b"begin" if has(&["atomic"]) => SqlIntent::Write,
        b"set" if sets_more_than_the_session(items) => SqlIntent::Write,
        b"reset" | b"start" if items.get(1).is_some_and(|next| next.is_any(&SERVER_WIDE_TARGETS)) => {
            SqlIntent::Unknown
        }
        b"commit" | b"end" | b"rollback" | b"abort" | b"release" | b"deallocate" | b"discard" | b"close"
        | b"reset" | b"unlock" | b"unlisten" => SqlIntent::Nothing,
        b"savepoint" | b"lock" | b"prepare" => SqlIntent::Setup,
        b"begin" | b"start" | b"set" | b"use" => harmless(SqlIntent::Setup),
        b"show" | b"describe" | b"desc" | b"fetch" | b"listen" => harmless(SqlIntent::Read),
        b"copy" if is_copy_to_client(items) => SqlIntent::Read,
        // `EXPLAIN ANALYZE` executes its statement.
        b"explain" if has(&["analyze", "analyse"]) && has(&["execute", "create", "refresh"]) => {
            SqlIntent::Write
        }
        b"select" | b"values" | b"table" | b"with" | b"explain" | b"declare" if !may_write(items) => {
            SqlIntent::Read
        }
        _ => SqlIntent::Write,
    }
}

/// Whether a `SET` changes the server or an account, or runs another statement.
fn sets_more_than_the_session(items: &[SqlLexeme]) -> bool {
    let outer: Vec<&SqlLexeme> = with_depths(items)
        .filter_map(|(depth, item)| (depth == 0).then_some(item))
        .collect();
    outer[1..].split(|item| item.is(",")).any(|assignment| {
        let target = assignment.iter().find(|item| !item.is("@"));
        target.is_some_and(|word| word.is_any(&mysql::NON_SESSION_TARGETS))
    })
}

/// Whether a `COPY` only sends a table, or the result of a harmless query, to the client.
fn is_copy_to_client(items: &[SqlLexeme]) -> bool {
    let mut outer = with_depths(items).enumerate();
    let Some((to, _)) = outer.find(|(_, (depth, item))| *depth == 0 && item.is("to")) else {
        return false;
    };
    let has_query = items[1].is("(");
    items.get(to + 1).is_some_and(|item| item.is("stdout")) && !(has_query && may_write(&items[1..to]))
}

/// Each lexeme with the number of brackets around it.
fn with_depths(items: &[SqlLexeme]) -> impl Iterator<Item = (usize, &SqlLexeme)> {
    items.iter().scan(0_usize, |depth, item| {
        *depth += usize::from(item.is("("));
        let own = *depth;
        *depth = depth.saturating_sub(item.is(")").into());
        Some((own, item))
    })
}

/// Whether a query has a part that writes, or calls a function that isn't known to be harmless.
fn may_write(items: &[SqlLexeme]) -> bool {
    (1..=items.len()).any(|len| match &items[..len] {
        [.., before, word] if word.is_any(&["into", "update", "delete"]) => !before.is_any(&["for", "key"]),
        [.., dot, name] if dot.is(".") && name.is("nextval") => true,
        [.., item] if hides_into_keyword(item) => true,
        [.., next, value, word] if word.is("for") => next.is("next") && value.is("value"),
        [.., schema, dot, name, bracket] if bracket.is("(") && dot.is(".") => {
            !schema.is("pg_catalog") || is_unknown_function(name)
        }
        [.., name, bracket] if bracket.is("(") => is_unknown_function(name),
        _ => false,
    })
}

/// Whether a lexeme hides the keyword `INTO`. A server splits `1.5INTO` and MySQL's `\NINTO`, but our lexers don't.
fn hides_into_keyword(item: &SqlLexeme) -> bool {
    let has_value = item.is("ninto") || item.text.first().is_some_and(u8::is_ascii_digit);
    matches!(item.kind, LexemeKind::Word | LexemeKind::Number)
        && has_value
        && item.text.to_ascii_lowercase().ends_with(b"into")
}

/// Whether `name`, which stands before a bracket, may be a function that writes.
fn is_unknown_function(name: &SqlLexeme) -> bool {
    let begins = |start: &&str| name.text.starts_with(start.as_bytes());
    match name.kind {
        LexemeKind::Word if begins(&"pg_") => PG_WRITE_FUNCTION_PREFIXES.iter().any(begins),
        LexemeKind::Word => !HARMLESS_BEFORE_BRACKET.split(' ').any(|known| name.is(known)),
        LexemeKind::Name | LexemeKind::Text | LexemeKind::Odd => true,
        LexemeKind::Sign
        | LexemeKind::Number
        | LexemeKind::Parameter
        | LexemeKind::Variable
        | LexemeKind::LongText => false,
    }
}

/// Appended to a text, this ends any open lexeme, line comment and statement.
const TERMINATOR: &[u8] = b"\n;";
/// Every server runs a conditional comment whose version is below this one. MariaDB skips versions 50700 to 99999.
const MYSQL_5_7: &[u8] = b"50700";
const COMMON_WRITES: [&str; 5] = ["insert", "update", "delete", "replace", "merge"];
/// With these, MySQL's `RESET` and `START` are about replication or stored settings.
const SERVER_WIDE_TARGETS: [&str; 6] = [
    "master",
    "binary",
    "persist",
    "replica",
    "slave",
    "group_replication",
];
/// Words that are harmless before a `(`: keywords, and common functions that change no data.
const HARMLESS_BEFORE_BRACKET: &str = "select from join on using where and or not in any all exists as by over filter union values \
    when then else distinct explain cast char varchar numeric decimal array count sum min max avg coalesce nullif lower upper \
    length concat round extract now version database user current_schema current_database current_setting set_config \
    string_agg array_agg group_concat generate_series last_insert_id connection_id sleep";
/// The name prefixes of PostgreSQL's built-in functions that send a message or change something durable.
const PG_WRITE_FUNCTION_PREFIXES: [&str; 9] = [
    "pg_notify",
    "pg_logical_",
    "pg_replication_",
    "pg_create_",
    "pg_copy_",
    "pg_drop_",
    "pg_import_",
    "pg_restore_",
    "pg_file_",
];

#[cfg(test)]
mod tests;
