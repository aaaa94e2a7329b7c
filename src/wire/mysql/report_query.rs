//! The MySQL handshake for a *report query*: a connection on which `fencegate hold` or `fencegate verify` only asks the
//! gate whether it would check the token of a write (see `wire/report.rs`).
//!
//! Such a connection must not reach the server, which would count it as a failed login or as an error of the host.
//! But in MySQL the server speaks first, so the gate normally connects to it before the client says anything. A
//! report query therefore sends its first byte at once, and the gate then sends a greeting of its own. A server
//! reads that byte later, as the start of the first packet.

use super::handshake::{
    ATTRIBUTES, LONG_AUTH_RESPONSE, NONCE_LEN, PLUGIN, PROTOCOL_41, SECURE_CONNECTION, TLS_REQUEST_LEN,
    WITH_DATABASE,
};
use super::{LoginPacket, MysqlGreeting, packet};
use crate::wire::MalformedError;

/// The byte that is sent first: the low byte of the first packet's length. That packet may be a TLS request, whose
/// length is fixed, so a login is padded to give the same low byte.
pub(crate) const REPORT_QUERY_START: u8 = TLS_REQUEST_LEN as u8;

/// The first packet of a report query, without [`REPORT_QUERY_START`]. The login is padded with zeros to the right length.
pub(crate) fn rest_of_report_query(mut payload: Vec<u8>) -> Vec<u8> {
    let padding = REPORT_QUERY_START.wrapping_sub(payload.len() as u8);
    payload.resize(payload.len() + usize::from(padding), 0);
    packet(1, &payload).split_off(1)
}

impl MysqlGreeting {
    /// The gate's own greeting. No password is checked after it.
    pub(crate) fn for_report_query() -> MysqlGreeting {
        let capabilities = CAPABILITIES.to_le_bytes();
        let nonce = [b'-'; NONCE_LEN];
        let payload = [
            &b"\x0a8.0.0-fencegate\0\0\0\0\0"[..],
            &nonce[..8],
            &[0, capabilities[0], capabilities[1], UTF8MB4, 0, 0],
            &[capabilities[2], capabilities[3], NONCE_LEN as u8 + 1],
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
