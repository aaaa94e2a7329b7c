//! A client's *statement*: who it says it is, and which lock its token comes from. (It is no SQL statement.) The name
//! of the client's login is kept with it. The gate can't check a statement, so no decision depends on it.
//!
//! Logs and events show statements, so that an operator can see who has shut out whom. The *raiser* is the client whose
//! token has raised the mark, which is the resource's highest token. Clients with lower tokens are refused from then on.

use std::collections::HashSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use percent_encoding::percent_decode;

/// The longest part of a statement. A longer part is cut, and then ends with `…`.
const PART_BYTES_MAX: usize = 256;
/// So many encoded bytes are enough to see that a part is too long.
const ENCODED_BYTES_MAX: usize = 3 * (PART_BYTES_MAX + 1);
/// The most distinct statements of raisers that are cached. The newer half of them is never evicted.
const KEPT_MAX: usize = 16_384;

/// The hint for a write that is stale because a read has raised the mark.
pub(crate) const READ_ADVICE: &str = "a read had raised the mark, and the reader had not written here. If \
    it holds another lock, name this resource's lock under `locks:`, and let clients send their lock's name \
    with the token, as `fencegate hold` does";

/// A statement as it came, still percent-encoded. The buffers are reused for the next statement, and only a raise or
/// a refusal decodes it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct RawStatement {
    holder: Vec<u8>,
    lock: Vec<u8>,
    /// The login's name, which is not encoded.
    login: Vec<u8>,
}

impl RawStatement {
    /// For a client that says nothing.
    pub(crate) const NOTHING: &'static RawStatement = &RawStatement {
        holder: Vec::new(),
        lock: Vec::new(),
        login: Vec::new(),
    };

    /// The statement of a session.
    pub(crate) fn of(holder: Option<&[u8]>, lock: Option<&[u8]>) -> RawStatement {
        let mut stated = RawStatement::default();
        stated.set_holder(holder.unwrap_or_default());
        stated.set_lock(lock.unwrap_or_default());
        stated
    }

    /// Sets who the client says it is. Any bytes are accepted.
    #[inline]
    pub(crate) fn set_holder(&mut self, encoded: &[u8]) {
        copy_truncated(&mut self.holder, encoded);
    }

    /// Sets the lock that the client names. Any bytes are accepted.
    #[inline]
    pub(crate) fn set_lock(&mut self, encoded: &[u8]) {
        copy_truncated(&mut self.lock, encoded);
    }

    /// Sets the login: the name in `clients`, or the database's account.
    #[inline]
    pub(crate) fn set_login(&mut self, name: &str) {
        copy_truncated(&mut self.login, name.as_bytes());
    }

    #[inline]
    pub(crate) fn clear(&mut self) {
        self.login.clear();
        self.holder.clear();
        self.lock.clear();
    }

    /// Who the client says it is, and the lock that it names. Each is empty if it says nothing.
    pub(crate) fn labels(&self) -> (&[u8], &[u8]) {
        (&self.holder, &self.lock)
    }

    /// The statement for people; `None` if the client has said nothing.
    pub(crate) fn decoded(&self) -> Option<Arc<ClientStatement>> {
        ClientStatement::of(
            &percent_decode(&self.holder).decode_utf8_lossy(),
            &percent_decode(&self.lock).decode_utf8_lossy(),
            &String::from_utf8_lossy(&self.login),
        )
    }
}

#[inline]
fn copy_truncated(room: &mut Vec<u8>, encoded: &[u8]) {
    room.clear();
    room.extend_from_slice(&encoded[..encoded.len().min(ENCODED_BYTES_MAX)]);
}

/// Makes a text safe to show: cuts it, and puts `�` for characters that control a terminal, or hide or reorder text.
pub(crate) fn sanitize_for_display(decoded: &str) -> Option<Box<str>> {
    let is_unsafe = |c: char| {
        c.is_control()
            || matches!(c, '\u{61c}' | '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}' | '\u{feff}')
    };
    let mut text = decoded.replace(is_unsafe, "\u{fffd}");
    if text.len() > PART_BYTES_MAX {
        text.truncate(text.floor_char_boundary(PART_BYTES_MAX));
        text.push('…');
    }
    (!text.is_empty()).then(|| text.into())
}

/// A decoded statement. Its parts are short, and have no control characters.
#[derive(PartialEq, Eq, Hash, Debug)]
pub(crate) struct ClientStatement {
    /// Who the client says it is.
    pub(crate) holder: Option<Box<str>>,
    /// The lock that it names.
    pub(crate) lock: Option<Box<str>>,
    pub(crate) login: Option<Box<str>>,
}

impl ClientStatement {
    /// Makes these decoded texts safe to show. `None` if all are empty.
    pub(crate) fn of(holder: &str, lock: &str, login: &str) -> Option<Arc<ClientStatement>> {
        let [holder, lock, login] = [holder, lock, login].map(sanitize_for_display);
        (holder.is_some() || lock.is_some() || login.is_some())
            .then(|| Arc::new(ClientStatement { holder, lock, login }))
    }
}

/// Keeps the statements of the latest raises alive. Every record of a raise has only a weak reference, so
/// [`KEPT_MAX`] bounds the memory of all their texts. Equal statements are kept once.
#[derive(Default, Debug)]
pub(crate) struct StatementCache(Mutex<StatementGenerations>);

#[derive(Default, Debug)]
struct StatementGenerations {
    young: HashSet<Arc<ClientStatement>>,
    old: HashSet<Arc<ClientStatement>>,
}

impl StatementCache {
    /// Keeps a statement. When half of the room is used, the older half is forgotten.
    pub(crate) fn keep(&self, statement: &Arc<ClientStatement>) -> Weak<ClientStatement> {
        let StatementGenerations { young, old } = &mut *self.0.lock();
        if let Some(kept) = young.get(statement) {
            return Arc::downgrade(kept);
        }
        let kept = old.take(statement).unwrap_or_else(|| Arc::clone(statement));
        let weak = Arc::downgrade(&kept);
        young.insert(kept);
        if young.len() >= KEPT_MAX / 2 {
            *old = std::mem::take(young);
        }
        weak
    }
}

/// Details of the request that has raised a mark, besides its address.
#[derive(Clone, Default, Debug)]
pub(crate) struct RaiserInfo {
    /// Empty if the client has said nothing, or if [`StatementCache`] has forgotten it.
    pub(crate) statement: Weak<ClientStatement>,
    /// The request only read the resource.
    pub(crate) read: bool,
}

/// What is known about the clients behind a raise or a refusal.
#[derive(Clone, Default, Debug)]
pub(crate) struct EventRemarks {
    /// The statement of the client that has raised the mark, or was refused.
    pub(crate) client: Option<Arc<ClientStatement>>,
    /// For a stale token: the statement of the client that has raised the mark.
    pub(crate) raiser: Option<Arc<ClientStatement>>,
    /// For a stale token: the gate at which the mark was raised, if the gates share their marks.
    pub(crate) raiser_gate: Option<Arc<str>>,
    /// For a raise: the request was a read. For a refusal: a read has shut out this write, and the reader may hold
    /// another lock.
    pub(crate) by_read: bool,
}

impl EventRemarks {
    /// The remarks on a raise.
    pub(crate) fn of(raiser: &RaiserInfo) -> EventRemarks {
        EventRemarks {
            client: raiser.statement.upgrade(),
            raiser: None,
            raiser_gate: None,
            by_read: raiser.read,
        }
    }

    pub(crate) fn client_login(&self) -> Option<&str> {
        self.client.as_ref()?.login.as_deref()
    }

    pub(crate) fn raiser_login(&self) -> Option<&str> {
        self.raiser.as_ref()?.login.as_deref()
    }

    pub(crate) fn client_says(&self) -> Option<&str> {
        self.client.as_ref()?.holder.as_deref()
    }

    pub(crate) fn client_says_lock(&self) -> Option<&str> {
        self.client.as_ref()?.lock.as_deref()
    }

    pub(crate) fn raiser_says(&self) -> Option<&str> {
        self.raiser.as_ref()?.holder.as_deref()
    }

    pub(crate) fn raiser_says_lock(&self) -> Option<&str> {
        self.raiser.as_ref()?.lock.as_deref()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{ClientStatement, KEPT_MAX, PART_BYTES_MAX, RawStatement, StatementCache};

    fn statement(holder: impl AsRef<[u8]>) -> Arc<ClientStatement> {
        let mut stated = RawStatement::default();
        stated.set_holder(holder.as_ref());
        stated.decoded().unwrap()
    }

    fn shown(holder: impl AsRef<[u8]>) -> String {
        statement(holder).holder.as_deref().unwrap().to_owned()
    }

    #[test]
    fn a_statement_is_decoded_once_and_has_no_control_characters() {
        assert!(RawStatement::NOTHING.decoded().is_none());
        assert_eq!(shown("program=a%20b%2541%C3%A9,%zz%"), "program=a b%41é,%zz%");
        assert_eq!(shown(b"a%0A%1b%C2%9B%E2%80%AE%00\xffb"), "a������b");
    }

    #[test]
    fn a_long_statement_is_cut_however_it_is_encoded() {
        for one in ["a", "%61"] {
            assert_eq!(shown(one.repeat(PART_BYTES_MAX)), "a".repeat(PART_BYTES_MAX));
            for length in [PART_BYTES_MAX + 1, 100_000] {
                assert_eq!(shown(one.repeat(length)), "a".repeat(PART_BYTES_MAX) + "…");
            }
        }
        assert_eq!(shown("%01".repeat(999)), "�".repeat(PART_BYTES_MAX / 3) + "…");
    }

    #[test]
    fn old_statements_are_forgotten_and_one_in_use_is_kept_once() {
        let statements = StatementCache::default();
        let in_use = statements.keep(&statement("in use"));
        let all: Vec<_> = (0..3 * KEPT_MAX)
            .map(|n| {
                assert!(statements.keep(&statement("in use")).ptr_eq(&in_use));
                statements.keep(&statement(n.to_string()))
            })
            .collect();
        let kept = all.iter().filter(|one| one.strong_count() > 0).count();
        assert!((KEPT_MAX / 2 - 1..KEPT_MAX).contains(&kept), "{kept}");
    }
}
