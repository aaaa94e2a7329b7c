//! Tests what a real server can't show: the effects of messages, and the limits. `tests/databases` compares the scanner
//! with a real server.

use super::prepared::PREPARED_MAX;
use super::*;
use crate::wire::conversation::ClientInput;
use crate::wire::postgres::message;

#[derive(Default)]
struct Session(PostgresConversation, PostgresStatements);

impl Session {
    fn try_send(&mut self, kind: u8, body: &str) -> Result<PostgresScanResult, MalformedError> {
        let bytes = message(kind, body.as_bytes());
        assert_eq!(self.0.peek(&bytes), Ok(ClientInput::Piece(bytes.len())));
        let reading = self.1.read(&bytes, &self.0, &ReservedNames::default())?;
        self.0.send(&bytes);
        Ok(reading.unwrap())
    }

    /// The number of assignments, and the effect.
    fn send(&mut self, kind: u8, body: &str) -> (usize, MessageEffect) {
        let reading = self.try_send(kind, body).unwrap();
        (reading.assignments.len(), reading.effect)
    }

    /// The server answers a batch with this message.
    fn answer(&mut self, kind: u8) {
        self.0.receive(&message(kind, b"")).unwrap();
        self.0.receive(&message(b'Z', b"I")).unwrap();
    }

    fn prepare_set(&mut self, response: u8) {
        assert_eq!(
            self.send(b'P', "a\0SET fencegate.token = 1\0\0\0"),
            (0, MessageEffect::None)
        );
        self.send(b'S', "");
        self.answer(response);
    }
}

const BIND: &str = "p\0a\0\0\0\0\0\0\0";

#[test]
fn only_a_text_of_nothing_but_assignments_has_no_effect() {
    for (sql, expected) in [
        (
            ";SET fencegate.a = 1;; RESET fencegate.b -- c",
            (2, MessageEffect::None),
        ),
        ("SET fencegate.a = 1; SET b = 1", (1, MessageEffect::Any)),
        ("SET fencegate.a = 1; COMMIT", (1, MessageEffect::Any)),
        ("SET fencegate.a = 1; SELECT 'open", (1, MessageEffect::Any)),
        (
            "SELECT set_config('fencegate.a', f(), true)",
            (1, MessageEffect::Any),
        ),
        ("ALTER ROLE a SET fencegate.a = 1", (1, MessageEffect::Any)),
        ("-- set", (0, MessageEffect::Any)),
    ] {
        assert_eq!(
            Session::default().send(b'Q', &format!("{sql}\0")),
            expected,
            "{sql}"
        );
    }
}

#[test]
fn only_the_portal_of_an_assignment_is_harmless() {
    let mut session = Session::default();
    session.prepare_set(b'1');
    assert_eq!(session.send(b'B', BIND), (1, MessageEffect::None));
    assert_eq!(session.send(b'E', "q\0\0\0\0\0"), (0, MessageEffect::Any));
    assert_eq!(session.send(b'E', "p\0\0\0\0\0"), (0, MessageEffect::AsBefore));
    assert_eq!(session.send(b'B', "p\0b\0\0\0\0\0\0\0"), (0, MessageEffect::Any));
    assert_eq!(session.send(b'E', "p\0\0\0\0\0"), (0, MessageEffect::Any));
}

#[test]
fn name_that_may_stand_for_another_statement_is_not_harmless() {
    let mut failed = Session::default();
    failed.prepare_set(b'E');
    assert_eq!(failed.send(b'B', BIND).1, MessageEffect::Any);
    for sql in [
        "PREPARE a AS DELETE FROM t\0",
        "DEALLOCATE a; PREPARE A AS DELETE FROM t\0",
    ] {
        let mut replaced = Session::default();
        replaced.prepare_set(b'1');
        replaced.send(b'Q', sql);
        assert_eq!(replaced.send(b'B', BIND).1, MessageEffect::Any);
    }
}

#[test]
fn remembered_statements_are_limited_but_released_ones_make_room() {
    let parse = |number| format!("s{number}\0SELECT set_config($1, $2, true)\0\0\0");
    let mut session = Session::default();
    for number in 0..PREPARED_MAX {
        session.send(b'P', &parse(number));
    }
    for (number, kind, release) in [
        (1000, b'C', "Ss0\0"),
        (1001, b'Q', "DEALLOCATE s1\0"),
        (1002, b'Q', "DISCARD ALL\0"),
    ] {
        session.try_send(b'P', &parse(number)).unwrap_err();
        session.send(kind, release);
        session.send(b'P', &parse(number));
    }
}

#[test]
fn long_texts_need_no_more_memory() {
    for (start, part) in [
        ("SET ", "a."),
        ("SELECT '", "a"),
        ("SELECT set_config($1", "::a"),
        ("$", "a"),
        ("", "/*"),
    ] {
        let mut scanner = PostgresScanner::default();
        let mut found = Vec::new();
        let text = start.to_owned() + &part.repeat(50_000);
        scanner
            .read(text.as_bytes(), &ReservedNames::default(), &mut found)
            .unwrap();
        assert!(format!("{scanner:?}").len() < 10_000, "{start}");
    }
}
