//! Reads the *raiser* that etcd has beside a resource's highest token (its *mark*, or a *pending change* of the mark).
//! The raiser says where the token came from: a client, an operator, or the gate's watch of a lock service. It is only
//! shown to people, and no decision depends on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use etcd_client::KeyValue;
use serde::Deserialize;

use super::cluster::EtcdCluster;
use super::raiser_value::RaiserValue;
use super::values::{PrefixKeys, json, mark_of};
use crate::marks::ledger::{LATEST_RAISES, LedgerError, RaiseRecord, RaisedBy};

/// The JSON fields that marks and pending changes have in common.
#[derive(Deserialize)]
struct RaisedValue {
    token: String,
    token_format: String,
    raiser: Option<RaiserValue>,
}

/// Decodes the raiser in the value of a mark or a pending change. An unreadable raiser counts as unknown, and never
/// stops a gate.
pub(super) fn read_raiser(value: &[u8]) -> RaisedBy {
    let value: RaisedValue = serde_json::from_slice(value).ok()?;
    let mark = mark_of(&value.token, &value.token_format, 0).ok()?;
    value.raiser?.record(mark).map(Arc::new)
}

/// How many bytes a raiser adds to a value.
pub(super) fn bytes(raised_by: Option<&RaiseRecord>) -> usize {
    raised_by.map_or(0, |record| json(&RaiserValue::of(record)).len())
}

/// Reads the raiser of a resource's mark from etcd.
pub(super) async fn fetch(cluster: &EtcdCluster, name: &str) -> Result<RaisedBy, LedgerError> {
    let found = cluster.get(cluster.keys.mark(name), None).await;
    let found = found.map_err(|failure| failure.to_ledger_error())?;
    Ok(found.kvs().first().and_then(|kv| read_raiser(kv.value())))
}

/// Collects the [`LATEST_RAISES`] marks that were written last. They are sorted by revision, then by order of reading.
#[derive(Default)]
pub(super) struct NewestMarks {
    marks: BTreeMap<(i64, usize), KeyValue>,
    seen: usize,
}

impl NewestMarks {
    pub(super) fn add(&mut self, kv: &KeyValue) {
        self.seen += 1;
        self.marks.insert((kv.mod_revision(), self.seen), kv.clone());
        if self.marks.len() > LATEST_RAISES {
            self.marks.pop_first();
        }
    }

    /// The resource and the raiser of each mark that has one, the oldest first.
    pub(super) fn raisers(self, keys: &PrefixKeys) -> Vec<(String, Arc<RaiseRecord>)> {
        let raisers = self.marks.into_values().filter_map(|kv| {
            let name = std::str::from_utf8(keys.name(kv.key())?).ok()?;
            Some((name.to_owned(), read_raiser(kv.value())?))
        });
        raisers.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::{Token, TokenFormat};
    use crate::marks::ledger::Mark;
    use crate::marks::ledger::etcd::values::{read_mark, write_mark};
    use crate::observe::events::{LastRaise, RaiseSource};
    use crate::observe::statement::ClientStatement;

    const MARK: Mark = Mark {
        token: Token(7),
        format: TokenFormat::Hex,
        raised_at_ms: 1,
    };

    fn with_raiser(raiser: &str) -> Vec<u8> {
        format!(r#"{{"format":1,"token":"7","token_format":"hex","raised_at_ms":1,"raiser":{raiser}}}"#)
            .into()
    }

    #[test]
    fn each_kind_of_raiser_is_read_back_from_a_value_of_format_1() {
        for by in [
            RaiseSource::Watch,
            RaiseSource::Operator,
            RaiseSource::Client("::1".parse().unwrap()),
        ] {
            let record = RaiseRecord {
                token: MARK.token,
                format: MARK.format,
                raise: LastRaise { by, at_ms: 2 },
                gate: Some("host:1".into()),
                statement: ClientStatement::of(&"é\"".repeat(999), "", "app"),
            };
            let value = write_mark(&MARK, Some(&record));
            assert!(value.starts_with(br#"{"format":1,"#));
            assert_eq!(read_mark(&value), Ok(MARK));
            assert_eq!(read_raiser(&value).as_deref(), Some(&record));
        }
        assert_eq!(read_raiser(&write_mark(&MARK, None)), None);
    }

    #[test]
    fn a_raiser_that_cannot_be_read_leaves_its_mark_readable() {
        for raiser in ["5", "{}", r#"{"by":"a later kind","at_ms":1}"#] {
            assert_eq!(read_raiser(&with_raiser(raiser)), None);
            assert_eq!(read_mark(&with_raiser(raiser)), Ok(MARK));
        }
    }

    #[test]
    fn stored_texts_lose_their_control_characters() {
        let value = with_raiser(r#"{"by":"watch","at_ms":1,"gate":"a\n","says":"b\u001b"}"#);
        let record = read_raiser(&value).unwrap();
        assert_eq!(record.gate.as_deref(), Some("a�"));
        assert_eq!(record.statement, ClientStatement::of("b�", "", ""));
    }
}
