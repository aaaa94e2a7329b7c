//! Query attributes, which MariaDB doesn't have. `tests/databases` compares the scanner with the server.

use super::*;
use crate::wire::mysql::packet;

fn read(parts: &[&[u8]]) -> Result<Option<MysqlScanResult>, MalformedError> {
    let mut statements = MysqlStatements {
        has_attributes: true,
        ..MysqlStatements::default()
    };
    let command = packet(0, &parts.concat());
    let names = ReservedNames::new(["fencing_token"]);
    statements.read(&command, &MysqlConversation::new(true), &names)
}

#[test]
fn query_attribute_with_a_name_of_the_gate_is_found() {
    let list = b"\0\x01\xfe\0\0\xfe\0\x0dFencing_Token\x01a\x0233";
    let found = Ok(Some(MysqlScanResult::Attribute(b"Fencing_Token".to_vec())));
    assert_eq!(read(&[b"\x03\x02\x01", list, b"DO 1"]), found);
    assert_eq!(read(&[b"\x17\x01\0\0\0\x08\x01\0\0\0\x02", list]), found);
    assert_eq!(
        read(&[b"\x17\x01\0\0\0\0\x01\0\0\0"]),
        Ok(Some(MysqlScanResult::Nothing))
    );
}

#[test]
fn values_of_query_attributes_are_not_taken_for_sql() {
    // A string, a null and a number of four bytes.
    let attributes = b"\x03\x03\x01\x02\x01\xfe\0\x01a\xfe\0\x01b\x03\0\x01c\x02/*###'";
    let found = MysqlScanResult::Variable(b"fencing_token".to_vec());
    assert_eq!(read(&[attributes, b"SET @fencing_token = 1"]), Ok(Some(found)));
    assert_eq!(
        read(&[attributes, b"SELECT @fencing_token"]),
        Ok(Some(MysqlScanResult::Nothing))
    );
    assert_eq!(read(&[&attributes[..12]]), Err(PACKET_TOO_SHORT));
}
