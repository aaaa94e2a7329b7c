//! MySQL: a session reads the same at every split. A greeting or a login that is written again reads the
//! same. With a model of the server, the conversation is idle exactly when a response has come whole.
//! The same name is found in a command wherever it is split.

use fencegate::internals::wire::conversation::{ClientInput, ServerActivity, SqlConversation};
use fencegate::internals::wire::mysql::{
    LoginPacket, MysqlConversation, MysqlGreeting, MysqlScanResult, MysqlStatements, PAYLOAD_MAX, packet,
};
use fencegate::internals::wire::sql::ReservedNames;

use super::Draw;
use super::conversation::{check_splits, receive, send};

pub fn check(data: &[u8]) {
    let mut draw = Draw::of(data);
    for has_eof_packets in [true, false] {
        let conversation = MysqlConversation::new(has_eof_packets);
        check_splits(&conversation, data, &mut draw);
        let mut model = Model {
            conversation,
            has_eof_packets,
            draw: &mut draw,
        };
        for _ in 0..4 {
            model.command();
            assert_eq!(model.conversation.activity(), ServerActivity::Idle);
        }
    }
    assert_greeting_reads_the_same(data, draw.one_in(2));
    let greeting = MysqlGreeting::parse(include_bytes!("../seeds/mysql/greeting")).unwrap();
    let first = LoginPacket::parse(include_bytes!("../seeds/mysql/login"), &greeting).unwrap();
    login_reads_the_same(data, |payload| LoginPacket::parse(payload, &greeting).ok());
    login_reads_the_same(data, |payload| first.parse_change(payload).ok());
    let command = packet(0, &[&[[0x03, 0x16, 0x17][draw.below(3)]], data].concat());
    let plain = MysqlStatements::default();
    // The capability for query attributes, in the greeting and in the login.
    let (mut greeting, mut login) = (greeting.to_payload(false), first.to_payload(false));
    let version_end = greeting.iter().position(|byte| *byte == 0).unwrap();
    greeting[version_end + 20] |= 8;
    login[3] |= 8;
    let login = LoginPacket::parse(&login, &MysqlGreeting::parse(&greeting).unwrap()).unwrap();
    assert_eq!(login.terms().query(""), [3, 0, 1]);
    for statements in [plain, MysqlStatements::new(&login)] {
        let piece_max = 1 + draw.below(30);
        assert_eq!(
            finding(statements.clone(), &command, usize::MAX),
            finding(statements, &command, piece_max)
        );
    }
}

/// What a command sets, if it comes in pieces of this size. `None` if it is malformed.
fn finding(mut statements: MysqlStatements, command: &[u8], piece_max: usize) -> Option<MysqlScanResult> {
    let (mut conversation, names, mut inbox) = (
        MysqlConversation::new(true),
        ReservedNames::new(["fencing_token"]),
        vec![],
    );
    for piece in command.chunks(piece_max) {
        inbox.extend_from_slice(piece);
        while let Ok(ClientInput::Piece(len)) = conversation.peek(&inbox) {
            match statements.read(&inbox[..len], &conversation, &names).ok()? {
                Some(MysqlScanResult::Nothing) => conversation.send(inbox.drain(..len).as_slice()),
                Some(found) => return Some(found),
                None => break,
            }
        }
    }
    Some(MysqlScanResult::Nothing)
}

fn assert_greeting_reads_the_same(data: &[u8], tls: bool) {
    if let Ok(greeting) = MysqlGreeting::parse(data) {
        let again = MysqlGreeting::parse(&greeting.to_payload(tls)).unwrap();
        assert_eq!(
            (again.connection_id, again.offers_tls()),
            (greeting.connection_id, tls)
        );
    }
}

fn login_reads_the_same(data: &[u8], parse: impl Fn(&[u8]) -> Option<LoginPacket>) {
    // With the token, the login must not have too many attributes.
    let Some(mut login) = parse(data).filter(|login| login.attributes.len() < 1000) else {
        return;
    };
    for _without_and_with_token in 0..2 {
        let again = parse(&login.to_payload(false)).unwrap();
        assert_eq!((&again.user, &again.database), (&login.user, &login.database));
        assert_eq!(again.attributes, login.attributes);
        assert_eq!(again.check_names(), login.check_names());
        assert_eq!(again.to_payload(true), login.to_payload(true));
        login.set_attribute("fencing_token", "34");
    }
    login
        .attributes
        .retain(|(name, _)| name.eq_ignore_ascii_case(b"fencing_token"));
    assert_eq!(login.attributes, [("fencing_token".into(), "34".into())]);
}

/// A client with random commands, and a server with random answers.
struct Model<'d> {
    conversation: MysqlConversation,
    has_eof_packets: bool,
    draw: &'d mut Draw,
}

impl Model<'_> {
    fn command(&mut self) {
        let command = [
            QUERY,
            QUERY,
            EXECUTE,
            OPEN_CURSOR,
            FETCH,
            PREPARE,
            CLOSE,
            STATISTICS,
        ][self.draw.below(8)];
        self.client(command);
        match command {
            CLOSE => {}
            _ if self.draw.one_in(8) => self.server(ERROR),
            STATISTICS => self.server(b"Uptime: 1"),
            PREPARE => self.prepared(),
            FETCH => {
                self.rows();
                self.end(CURSOR_EXISTS);
            }
            OPEN_CURSOR if self.draw.one_in(2) => {
                self.server(&[1]);
                self.server(COLUMN);
                self.end(CURSOR_EXISTS);
            }
            _ => while self.result() {},
        }
    }

    fn prepared(&mut self) {
        let (columns, parameters) = (self.draw.below(3) as u8, self.draw.below(3) as u8);
        self.server(&[0, 1, 0, 0, 0, columns, 0, parameters, 0, 0, 0, 0]);
        self.columns(parameters, 0);
        self.columns(columns, 0);
    }

    /// Sends one result. True if another result follows.
    fn result(&mut self) -> bool {
        let status = [0, IN_TRANSACTION, MORE_RESULTS, MORE_RESULTS | CURSOR_EXISTS][self.draw.below(4)];
        let columns = self.draw.below(3) as u8;
        if columns > 0 {
            self.server(&[columns]);
            self.columns(columns, status);
            self.rows();
        } else if self.draw.one_in(2) {
            self.server(b"\xFBfile");
            // The parts of a file may look like commands.
            for part in [QUERY, b"\x01", CLOSE, b""] {
                assert_eq!(self.conversation.activity(), ServerActivity::Unfinished);
                self.client(part);
            }
        }
        let fails = self.draw.one_in(8);
        match columns {
            _ if fails => self.server(ERROR),
            0 => self.ok(status),
            _ => self.end(status),
        }
        !fails && status & MORE_RESULTS != 0
    }

    fn columns(&mut self, count: u8, status: u8) {
        (0..count).for_each(|_| self.server(COLUMN));
        if count > 0 && self.has_eof_packets {
            self.end(status);
        }
    }

    /// Sends rows that look like other packets.
    fn rows(&mut self) {
        for _ in 0..self.draw.below(4) {
            let row = [&b"\x011"[..], &[0; 7], b"\xFB"][self.draw.below(3)];
            self.server(row);
        }
        if self.draw.one_in(5000) {
            self.server(&vec![0xFE; PAYLOAD_MAX]);
            let rest = [ERROR, b"\xFE\0\0\0\0", b""][self.draw.below(3)];
            self.server(rest);
        }
    }

    fn ok(&mut self, status: u8) {
        let number = [&[0][..], &[0xFC, 0, 1], &[0xFD, 0, 0, 1], &[0xFE; 9]][self.draw.below(4)];
        self.server(&[&[0], number, number, &[status, 0, 0, 0]].concat());
        assert_eq!(self.conversation.in_transaction(), status == IN_TRANSACTION);
    }

    fn end(&mut self, status: u8) {
        match self.has_eof_packets {
            true => self.server(&[0xFE, 0xFC, 0, status, 0]),
            false => self.server(&[0xFE, 0, 0xFC, 0, 1, status, 0, 0, 0]),
        }
    }

    fn client(&mut self, payload: &[u8]) {
        let mut inbox = packet(0, payload);
        send(&mut self.conversation, &mut inbox).unwrap();
        assert!(inbox.is_empty(), "the client's packet was held back");
    }

    fn server(&mut self, payload: &[u8]) {
        let (bytes, mut inbox) = (packet(1, payload), Vec::new());
        for piece in bytes.chunks(1 + self.draw.below(bytes.len())) {
            assert_eq!(self.conversation.activity(), ServerActivity::Working);
            inbox.extend_from_slice(piece);
            receive(&mut self.conversation, &mut inbox).unwrap();
        }
        assert!(inbox.is_empty(), "the server's packet was held back");
    }
}

const QUERY: &[u8] = b"\x03CALL p()";
const STATISTICS: &[u8] = b"\x09";
const PREPARE: &[u8] = b"\x16SELECT ?";
const EXECUTE: &[u8] = b"\x17\x01\0\0\0\0\x01\0\0\0";
const OPEN_CURSOR: &[u8] = b"\x17\x01\0\0\0\x01\x01\0\0\0";
const CLOSE: &[u8] = b"\x19\x01\0\0\0";
const FETCH: &[u8] = b"\x1C\x01\0\0\0\x09\0\0\0";

const COLUMN: &[u8] = b"\x03def";
const ERROR: &[u8] = b"\xFF\x25\x05#70100Query execution was interrupted";

const IN_TRANSACTION: u8 = 0x01;
const MORE_RESULTS: u8 = 0x08;
const CURSOR_EXISTS: u8 = 0x40;
