//! The start of a connection that only asks a gate a question (`wire/report.rs`).
//!
//! A server counts each connection that doesn't log in as a failed login or as an error of its host. But a server speaks
//! first, so a gate has to connect to it before an ordinary client says anything. A question therefore sends its first
//! byte at once, and the gate then greets by itself. Servers and older gates read that byte later, as the start of the
//! first packet.

use super::handshake::{
    ATTRIBUTES, LONG_AUTH_RESPONSE, NONCE, PLUGIN, PROTOCOL_41, SECURE_CONNECTION, TLS_REQUEST, WITH_DATABASE,
};
use super::{LoginPacket, MysqlGreeting, packet};
use crate::wire::MalformedError;

/// The low byte of the first packet's length. It has to fit a request for TLS too.
pub(crate) const REPORT_QUERY_START: u8 = TLS_REQUEST as u8;

/// The first packet of a question, without [`REPORT_QUERY_START`]. Zeros behind a login give it the right length.
pub(crate) fn rest_of_report_query(mut payload: Vec<u8>) -> Vec<u8> {
    let padding = REPORT_QUERY_START.wrapping_sub(payload.len() as u8);
    payload.resize(payload.len() + usize::from(padding), 0);
    packet(1, &payload).split_off(1)
}

impl MysqlGreeting {
    /// The gate's own greeting. No password is checked behind it.
    pub(crate) fn for_report_query() -> MysqlGreeting {
        let capabilities = CAPABILITIES.to_le_bytes();
        let nonce = [b'-'; NONCE];
        let payload = [
            &b"\x0a8.0.0-fencegate\0\0\0\0\0"[..],
            &nonce[..8],
            &[0, capabilities[0], capabilities[1], UTF8MB4, 0, 0],
            &[capabilities[2], capabilities[3], NONCE as u8 + 1],
            &[0; 10],
            &nonce[8..],
            b"\0",
            NATIVE_PASSWORD,
        ];
        MysqlGreeting::parse(&payload.concat()).expect("the greeting has all its fields")
    }
}

impl LoginPacket {
    /// A login without a password. The user's name has no zero byte.
    pub(crate) fn for_report_query(
        user: &str,
        greeting: &MysqlGreeting,
    ) -> Result<LoginPacket, MalformedError> {
        let payload = [
            &(CAPABILITIES & !WITH_DATABASE).to_le_bytes()[..],
            &[0, 0, 0, 1, UTF8MB4],
            &[0; 23],
            user.as_bytes(),
            b"\0\0",
            NATIVE_PASSWORD,
        ];
        LoginPacket::parse(&payload.concat(), greeting)
    }
}

/// The lowest bit says that MariaDB's further capabilities are absent.
const CAPABILITIES: u32 =
    1 | WITH_DATABASE | PROTOCOL_41 | SECURE_CONNECTION | PLUGIN | ATTRIBUTES | LONG_AUTH_RESPONSE;
const UTF8MB4: u8 = 45;
const NATIVE_PASSWORD: &[u8] = b"mysql_native_password\0";
