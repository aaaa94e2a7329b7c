//! The real server judges the scanners: in random texts that come in random pieces, they find an assignment
//! exactly if the server has carried one out.

use fencegate::internals::wire::conversation::{ClientInput, SqlConversation};
use fencegate::internals::wire::mysql::{MysqlConversation, MysqlScanResult, MysqlStatements, packet};
use fencegate::internals::wire::postgres::{AssignedValue, PostgresConversation, PostgresStatements};
use fencegate::internals::wire::sql::ReservedNames;

use crate::databases::client::message;
use crate::databases::database::Database;
use crate::harness::gate::dice::{Dice, rounds, seed};

#[test]
fn postgres_scanner_finds_the_value_that_the_server_takes() {
    let db = Database::postgres();
    let (mut dice, mut server, mut tally) = (Dice::new(seed()), db.direct(), Tally::default());
    let language = Language {
        quotes: &[
            ("'", "'"),
            ("E'", "'"),
            ("U&'", "'"),
            ("$$", "$$"),
            ("$a$", "$a$"),
            ("1 \"", "\""),
            ("1 a$$/*", "*/"),
            ("1--", "\n"),
        ],
        noise: &[
            "''", "\\", "\\\\", "\\'", "'", "\"\"", "$", "$a", "$$", "/*", "*/", "/**/", "--", "\n", "'\n'",
            ";", "é",
        ],
        gaps: &[" ", "\n", "/* ; /* ' */ */", "--'\r", " /***/ "],
        statements: &[
            &["SET", "fencegate.token", "=", "33"],
            &["set", "session", "\"Fencegate\"", ".", "token", "TO", "'3'\n'3'"],
            &["SET", "U&\"fence\\0067ate.token\"", "=", "E'\\063\\x33\\u0033'"],
            &["SET", "fencegate.token", "=", "$a$$$3$a$"],
        ],
    };
    for _ in 0..texts() {
        let (sql, conforming) = (language.text(&mut dice), dice.pick(&["on", "off"]));
        server.run(&format!(
            "SET fencegate.token = 'before'; SET standard_conforming_strings = {conforming}"
        ));
        if server.ask(&sql).is_err() {
            continue;
        }
        let (mut conversation, mut statements) =
            (PostgresConversation::default(), PostgresStatements::default());
        let status = message(b'S', format!("standard_conforming_strings\0{conforming}\0"));
        conversation.receive(&status).unwrap();
        // The first 8 KiB are read at once.
        let (query, mut found) = (
            message(b'Q', format!("{}{sql}\0", " ".repeat(8187))),
            AssignedValue::Text("before".into()),
        );
        in_pieces(&query, 8192, conversation, &mut dice, |piece, conversation| {
            let mut reading = statements
                .read(piece, conversation, &ReservedNames::default())
                .unwrap()
                .unwrap();
            found = reading.assignments.pop().map_or(found.clone(), |set| set.value);
        });
        let taken = server.run("SHOW fencegate.token").remove(0);
        assert_eq!(
            found,
            AssignedValue::Text(taken.clone().into()),
            "{conforming}: {sql:?}"
        );
        tally.count(&sql, taken != "before");
    }
    tally.check();
}

#[test]
fn mysql_scanner_finds_the_variable_that_the_server_sets() {
    let db = Database::mysql();
    let (mut dice, mut server, mut tally) = (Dice::new(seed()), db.direct(), Tally::default());
    let language = Language {
        quotes: &[
            ("'", "'"),
            ("\"", "\""),
            ("1 `a", "a`"),
            ("1/*", "*/"),
            ("1-- ", "\n"),
            ("1#", "\n"),
            ("1--1 '", "'"),
        ],
        noise: &[
            "''", "\\", "\\\\", "\\'", "'", "\"\"", "``", "/*", "*/", "--", "#", "\n", "\r", ";", "@", "é",
        ],
        gaps: &[" ", "\n", "/* ; /* ' */", "--\t'\n", "#\"\n", " /*!*/ "],
        statements: &[
            &["SET", "@fencegate.token", "=", "33"],
            &["set", "@a", "=", "(1)", ",", "@`Fencegate.token`", ":=", "33"],
            &["DO", "@'fencegate.token'", ":=", "33"],
            &["/*!50000 SELECT*/", "33", "INTO", "@fencegate.token"],
        ],
    };
    for _ in 0..texts() {
        let (sql, mode) = (
            language.text(&mut dice),
            dice.pick(&["", "NO_BACKSLASH_ESCAPES", "ANSI_QUOTES"]),
        );
        let (mut conversation, mut statements) = (MysqlConversation::new(true), MysqlStatements::default());
        let setup_request = format!("SET @fencegate.token = 'before', sql_mode = '{mode}'");
        conversation.send(&server.query(&setup_request));
        conversation
            .receive(&packet(1, &server.send(&setup_request).packet().unwrap()))
            .unwrap();
        if server.ask(&sql).is_err() {
            continue;
        }
        let mut is_found = false;
        in_pieces(
            &server.query(&sql),
            0,
            conversation,
            &mut dice,
            |piece, conversation| {
                is_found |= statements
                    .read(piece, conversation, &ReservedNames::default())
                    .unwrap()
                    != Some(MysqlScanResult::Nothing);
            },
        );
        let is_set = server.run("SELECT @fencegate.token") != ["before"];
        assert_eq!(is_found, is_set, "{mode}: {sql:?}");
        tally.count(&sql, is_set);
    }
    tally.check();
}

/// The parts of random texts.
struct Language<'a> {
    /// What begins and ends a string, a name or a comment behind `SELECT`.
    quotes: &'a [(&'a str, &'a str)],
    /// What may stand inside them, or end them early.
    noise: &'a [&'a str],
    gaps: &'a [&'a str],
    /// The words of assignments.
    statements: &'a [&'a [&'a str]],
}

impl Language<'_> {
    fn text(&self, dice: &mut Dice) -> String {
        let statements = (0..=dice.below(2)).map(|_| match dice.one_in(5) {
            true => self.assignment(dice),
            false => {
                let (open, close) = dice.pick(self.quotes);
                let noise = |dice: &mut Dice| {
                    (0..dice.below(3))
                        .map(|_| dice.pick(self.noise))
                        .collect::<String>()
                };
                let (before, after) = (noise(dice), noise(dice));
                let inside = if dice.one_in(2) {
                    self.assignment(dice)
                } else {
                    String::new()
                };
                format!("SELECT {open}{before};{inside};{after}{close}")
            }
        });
        statements.collect::<Vec<_>>().join(";")
    }

    fn assignment(&self, dice: &mut Dice) -> String {
        let words = dice.pick(self.statements).iter();
        words.flat_map(|word| [dice.pick(self.gaps), word]).collect()
    }
}

/// Shows `read` each piece of a message. The first piece has at least `first` bytes.
fn in_pieces<C: SqlConversation>(
    mut bytes: &[u8],
    first: usize,
    mut conversation: C,
    dice: &mut Dice,
    mut read: impl FnMut(&[u8], &C),
) {
    let mut come = first;
    while !bytes.is_empty() {
        come = bytes.len().min(come + 1 + dice.below(9) as usize);
        if let ClientInput::Piece(len) = conversation.peek(&bytes[..come]).unwrap() {
            read(&bytes[..len], &conversation);
            conversation.send(&bytes[..len]);
            (bytes, come) = (&bytes[len..], come - len);
        }
    }
}

/// How many texts a test tries. `FENCEGATE_ROUNDS` only raises that, because [`Tally::check`] needs enough of them.
fn texts() -> u64 {
    const USUAL: u64 = 3000;
    rounds(USUAL, 200_000).max(USUAL)
}

/// Texts that the server has run.
#[derive(Default)]
struct Tally {
    assignments: u64,
    mentions: u64,
}

impl Tally {
    fn count(&mut self, sql: &str, is_set: bool) {
        self.assignments += u64::from(is_set);
        self.mentions += u64::from(!is_set && sql.contains("token"));
    }

    /// Otherwise texts that the server refuses would pass.
    fn check(&self) {
        assert!(
            self.assignments > 100 && self.mentions > 100,
            "{} {}",
            self.assignments,
            self.mentions
        );
    }
}
