//! Scans MySQL's SQL for statements that set a user variable with a *reserved name*, which is a name from which the
//! gate reads tokens or resources. A client that sets such a variable believes that it has presented a token, so
//! the gate must not forward the statement unnoticed.

use super::lexer::{MysqlLexeme, MysqlLexer};
use crate::wire::sql::{ClientEncoding, ReservedNames, StringSyntax, contains};

/// The state between two pieces of one text.
#[derive(Clone, Debug, Default)]
pub(crate) struct MysqlScanner {
    lexer: MysqlLexer,
    statement: MysqlScanState,
    /// The text is a string in another statement.
    is_nested: bool,
}

/// What is known of the present statement.
#[derive(Clone, Debug, Default)]
struct MysqlScanState {
    verb: Option<MysqlVerb>,
    /// The number of open parentheses.
    depth: usize,
    /// The role of a variable after the next comma.
    list: VariableRole,
    /// The role of a variable that comes as the next lexeme.
    role: VariableRole,
    /// Set if the previous lexeme was a variable with a reserved name, or a colon after such a variable. It holds the
    /// name, and whether a `=` would assign to the variable.
    variable: Option<(Vec<u8>, bool)>,
    /// The next word may name the client's character set.
    is_before_charset: bool,
    /// The syntax after this statement, if it changes.
    syntax: Option<StringSyntax>,
    /// `Some` if the statement sets `sql_mode`. The value says whether the new mode has `ANSI_QUOTES`.
    ansi_quotes: Option<bool>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum MysqlVerb {
    Set,
    /// `PREPARE` or `EXECUTE IMMEDIATE`: its strings are SQL.
    Dynamic,
    /// `EXECUTE`, before the next word.
    Execute,
    Other,
}

/// The role that a variable has at a position in a statement.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum VariableRole {
    #[default]
    Operand,
    /// The left side in a list after `SET` or `GET DIAGNOSTICS`.
    Set,
    /// A target of `INTO`.
    Into,
}

impl MysqlScanner {
    /// The syntax of the session. Statements change it.
    pub(crate) fn syntax(&mut self) -> &mut StringSyntax {
        &mut self.lexer.syntax
    }

    /// Whether double quotes hold a name.
    pub(crate) fn has_ansi_quotes(&mut self) -> &mut bool {
        &mut self.lexer.has_ansi_quotes
    }

    /// Begins another text.
    pub(crate) fn restart(&mut self) {
        self.lexer.restart();
        self.statement = MysqlScanState::default();
    }

    /// Reads the next piece of the text, up to the first reserved name that it sets. Returns that name.
    pub(crate) fn read(&mut self, mut piece: &[u8], names: &ReservedNames) -> Option<Vec<u8>> {
        while let Some(lexeme) = self.lexer.next(&mut piece) {
            if let Some(name) = self.take(lexeme, names) {
                return Some(name);
            }
        }
        None
    }

    /// Ends the text. Returns the reserved name that its last lexemes set, if any.
    pub(crate) fn finish(&mut self, names: &ReservedNames) -> Option<Vec<u8>> {
        self.read(b"\n;", names)
    }

    #[inline]
    fn take(&mut self, lexeme: MysqlLexeme, names: &ReservedNames) -> Option<Vec<u8>> {
        let statement = &mut self.statement;
        let text = self.lexer.text.bytes();
        let role = std::mem::take(&mut statement.role);
        match (lexeme, statement.variable.take()) {
            (MysqlLexeme::Sign(b'='), Some((name, true))) => return Some(name),
            (MysqlLexeme::Sign(b':'), Some((name, _))) => statement.variable = Some((name, true)),
            (MysqlLexeme::Variable, _) if names.has(text) && role == VariableRole::Into => {
                return Some(text.to_vec());
            }
            (MysqlLexeme::Variable, _) if names.has(text) => {
                statement.variable = Some((text.to_vec(), role == VariableRole::Set));
            }
            (MysqlLexeme::Quoted, _) if statement.verb == Some(MysqlVerb::Dynamic) && !self.is_nested => {
                return self.scan_string_as_sql(names);
            }
            (MysqlLexeme::Sign(b'('), _) => statement.depth += 1,
            (MysqlLexeme::Sign(b')'), _) => statement.depth = statement.depth.saturating_sub(1),
            (MysqlLexeme::Sign(b','), _) if statement.depth == 0 => statement.role = statement.list,
            (MysqlLexeme::Sign(b';'), _) => {
                self.lexer.has_ansi_quotes = statement.ansi_quotes.unwrap_or(self.lexer.has_ansi_quotes);
                self.lexer.syntax = std::mem::take(statement).syntax.unwrap_or(self.lexer.syntax);
            }
            (MysqlLexeme::Word, _) => statement.take_word(&self.lexer),
            _ => {}
        }
        if statement.verb == Some(MysqlVerb::Set) && matches!(lexeme, MysqlLexeme::Word | MysqlLexeme::Quoted)
        {
            statement.follow_syntax(&self.lexer);
        }
        None
    }

    /// Reads the last string as SQL.
    fn scan_string_as_sql(&self, names: &ReservedNames) -> Option<Vec<u8>> {
        let mut nested = MysqlScanner {
            is_nested: true,
            ..MysqlScanner::default()
        };
        *nested.syntax() = self.lexer.syntax;
        nested
            .read(self.lexer.text.bytes(), names)
            .or_else(|| nested.finish(names))
    }
}

impl MysqlScanState {
    #[inline]
    fn take_word(&mut self, lexer: &MysqlLexer) {
        let is = |keyword| lexer.text.is(keyword);
        self.verb = Some(match self.verb {
            None if is("set") => MysqlVerb::Set,
            None if is("prepare") => MysqlVerb::Dynamic,
            None if is("execute") => MysqlVerb::Execute,
            Some(MysqlVerb::Execute) if is("immediate") => MysqlVerb::Dynamic,
            Some(MysqlVerb::Dynamic) if is("using") => MysqlVerb::Other,
            None | Some(MysqlVerb::Execute) => MysqlVerb::Other,
            Some(verb) => verb,
        });
        if is("into") {
            self.list = VariableRole::Into;
            self.role = VariableRole::Into;
        } else if self.depth == 0 && (is("set") || is("diagnostics")) {
            self.list = VariableRole::Set;
            self.role = VariableRole::Set;
        } else if self.list == VariableRole::Into || is("by") {
            self.list = VariableRole::Operand;
        }
    }

    /// Follows a `SET` that changes how strings are parsed. The server doesn't announce a new character set. The server
    /// does announce `sql_mode`, but too late for the next statements of the same text.
    fn follow_syntax(&mut self, lexer: &MysqlLexer) {
        let text = &lexer.text;
        let mut syntax = self.syntax.unwrap_or(lexer.syntax);
        if self.is_before_charset && !text.is("set") {
            syntax.encoding = ClientEncoding::named(text.bytes());
            self.is_before_charset = false;
        } else if self.depth == 0 && BEFORE_CHARSET.into_iter().any(|word| text.is(word)) {
            self.is_before_charset = true;
        } else if text.is("sql_mode") {
            // A second `sql_mode` in the statement reads the present mode, and the new mode is computed from it.
            let is_first = self.ansi_quotes.is_none();
            syntax.has_escapes = is_first || syntax.has_escapes && lexer.syntax.has_escapes;
            self.ansi_quotes = Some(self.ansi_quotes.is_some_and(|has| has || lexer.has_ansi_quotes));
        } else if let Some(ansi_quotes) = &mut self.ansi_quotes {
            syntax.has_escapes &= !contains(text.bytes(), b"no_backslash_escapes");
            *ansi_quotes |= WITH_ANSI_QUOTES
                .iter()
                .any(|mode| contains(text.bytes(), mode.as_bytes()));
        }
        self.syntax = Some(syntax);
    }
}

/// The values of `sql_mode` that include `ANSI_QUOTES`.
const WITH_ANSI_QUOTES: [&str; 6] = ["ansi", "db2", "maxdb", "mssql", "oracle", "postgresql"];
const BEFORE_CHARSET: [&str; 4] = ["names", "character", "charset", "character_set_client"];
