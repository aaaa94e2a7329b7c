//! Classifies the messages of a PostgreSQL client, for rules with `scope: transaction`, under which a token counts for
//! one transaction. The gate then has to see where a transaction begins and ends, and which statement sets its token.
//! So each message is reduced to *steps* such as begin, commit, set a setting, or *work*, which is anything that may
//! write (see `wire/steps.rs`). The steps of a Parse apply to each Bind, so they are remembered.
//!
//! A `piece` is the part of a client's message that has arrived and would be forwarded next. A *reserved name* is a
//! setting from which the gate reads tokens or resources, such as `fencegate.token`.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use memchr::memchr;

use super::scanner::{PostgresScanner, ScanFinding};
use super::statements::{SET_CONFIG, take_name};
use super::steps::{outline_of_work, recognise, without_markers};
use super::{HEADER, PostgresConversation, header};
use crate::wire::MalformedError;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::outline::PreparedTexts;
use crate::wire::sql::{ReservedNames, contains};
use crate::wire::steps::{BUFFERED_MESSAGE_MAX, HarmlessStatements, MessageSteps, SqlOperand, SqlStep, bind};

/// What one session has prepared.
#[derive(Clone, Debug, Default)]
pub(crate) struct PostgresMessages {
    /// The server's prepared statements, except those whose only step is work.
    prepared: HashMap<Vec<u8>, PreparedEntry>,
    /// Counts each use of a statement, so that the least recently used ones can be evicted.
    uses: u64,
    texts: PreparedTexts,
    /// Each Parse whose result is not recorded yet, in order. Once one of them fails, the later ones fail or are
    /// skipped too.
    unconfirmed: Vec<(Vec<u8>, Option<Arc<PreparedSteps>>)>,
    /// How many Parse messages had succeeded before those in `unconfirmed`.
    parsed: u64,
    /// The portal of the last Bind, if it does no work.
    portal: Option<Vec<u8>>,
    scanner: PostgresScanner,
    /// The rest of a long text is still to come.
    is_scanning: bool,
}

#[derive(Clone, Debug)]
struct PreparedEntry {
    prepared: Arc<PreparedSteps>,
    /// The value of the counter `uses` when the statement was last used.
    last_used: u64,
    /// A `DEALLOCATE` or `DISCARD` was sent for the statement. That command can fail, so the entry stays until its
    /// space or its name is needed.
    is_released: bool,
}

#[derive(Debug)]
struct PreparedSteps {
    steps: Vec<SqlStep>,
    /// The types of its parameters, as the Parse has them.
    types: Vec<u8>,
}

impl PostgresMessages {
    /// Reads the piece that [`SqlConversation::peek`] has found. `None` if more of the message has to come first.
    /// Until [`PostgresMessages::record_sent`], the start of a message may be read again. `more` holds the statements
    /// that the configuration lists as harmless.
    ///
    /// # Errors
    /// The gate can't tell what the message sets.
    pub(crate) fn read(
        &mut self,
        piece: &[u8],
        conversation: &PostgresConversation,
        (names, more): (&ReservedNames, &HarmlessStatements),
    ) -> Result<Option<MessageSteps>, MalformedError> {
        if conversation.is_sending() {
            let found = if self.is_scanning {
                self.scan(piece, names)?.0
            } else {
                None
            };
            return Ok(Some(found.unwrap_or(MessageSteps::Nothing)));
        }
        let (kind, len) = header(piece)?.expect("peek has read this header");
        if piece.len() < len.min(BUFFERED_MESSAGE_MAX) {
            return Ok(None);
        }
        self.confirm(conversation);
        self.is_scanning = false;
        let mut body = &piece[HEADER..];
        let work = || MessageSteps::Runs(vec![SqlStep::Work]);
        Ok(Some(match kind {
            b'Q' => match self.text(body, conversation, (names, more))? {
                Ok((steps, _)) => MessageSteps::Runs(steps),
                Err(unsupported) => unsupported,
            },
            b'P' => self
                .parse(body, conversation, (names, more))?
                .unwrap_or_else(work),
            b'B' => self.bind(body, names).unwrap_or_else(work),
            b'E' if self.portal.is_some() && take_name(&mut body) == self.portal.as_deref() => {
                MessageSteps::Nothing
            }
            b'F' if body.starts_with(&SET_CONFIG.to_be_bytes()) && names.occurs_in(body) => {
                MessageSteps::SetsUnreadably(b"a name of the gate".to_vec())
            }
            b'E' | b'F' => work(),
            // A Describe of a statement counts like a Parse, because the server may analyse the statement again.
            b'D' if body.split_off_first() == Some(&b'S') => {
                let known = take_name(&mut body).and_then(|name| self.find(name));
                MessageSteps::Prepares(known.map_or_else(|| vec![SqlStep::Work], |known| known.steps.clone()))
            }
            _ => MessageSteps::Nothing,
        }))
    }

    /// Records that the message which begins with `piece` goes to the server. `message` is what it does.
    pub(crate) fn record_sent(&mut self, piece: &[u8], message: &MessageSteps) {
        let kind = piece[0];
        let mut body = &piece[HEADER..];
        let closes = kind == b'C' && body.split_off_first() == Some(&b'S');
        let Some(name) = take_name(&mut body).filter(|_| closes || matches!(kind, b'P' | b'B')) else {
            return;
        };
        if kind == b'P'
            && let Some(text) = sql_range(piece)
        {
            self.texts.keep(name, &piece[text]);
        }
        match (kind, message) {
            (b'P', MessageSteps::Prepares(steps)) if *steps != [SqlStep::Work] => {
                let types = memchr(0, body).and_then(|end| body.get(end + 3..));
                let types = types.unwrap_or_default().iter().take(TYPES_BYTES_MAX);
                let steps = steps.clone();
                let types = types.copied().collect();
                self.unconfirmed
                    .push((name.to_vec(), Some(Arc::new(PreparedSteps { steps, types }))));
            }
            (b'P', _) => self.unconfirmed.push((name.to_vec(), None)),
            (b'B', MessageSteps::Runs(steps)) if !steps.contains(&SqlStep::Work) => {
                self.portal = Some(name.to_vec())
            }
            (b'B', _) => self.portal = None,
            _ => {
                self.prepared.remove(name);
                let closed = self.unconfirmed.iter_mut().filter(|(other, _)| other == name);
                closed.for_each(|(_, prepared)| *prepared = None);
            }
        }
    }

    /// Replaces the *markers* in the message that begins with `piece` by spaces. A marker is a few words that a client
    /// adds to the statement that sets its token, so that the statement fails if it bypasses the gate.
    pub(crate) fn remove_markers(
        piece: &mut [u8],
        conversation: &PostgresConversation,
        known: (&ReservedNames, &HarmlessStatements),
    ) {
        if let Some(text) = sql_range(piece).filter(|text| text.end < piece.len())
            && let Some(plain) = without_markers(&piece[text.clone()], conversation.syntax(), known)
        {
            piece[text].copy_from_slice(&plain);
        }
    }

    /// The statement of the message that begins with `piece`, shortened for the text of a refusal. `None` if the
    /// statement is not known.
    pub(crate) fn outline(
        &self,
        piece: &[u8],
        conversation: &PostgresConversation,
        more: &HarmlessStatements,
    ) -> Option<String> {
        let mut body = piece.get(HEADER..)?;
        let sql = match piece[0] {
            b'B' => self
                .texts
                .get(take_name(&mut body).and_then(|_portal| take_name(&mut body))?)?,
            _ => &piece[sql_range(piece)?],
        };
        Some(outline_of_work(sql, conversation.syntax(), more))
    }

    /// Whether the server has to answer before another Parse can be remembered.
    pub(crate) fn is_full(&mut self, conversation: &PostgresConversation) -> bool {
        self.confirm(conversation);
        self.unconfirmed.len() >= UNCONFIRMED_MAX
    }

    /// Whether the session has no prepared statement, no portal and no unfinished text.
    pub(crate) fn is_empty(&self) -> bool {
        self.prepared.is_empty()
            && self.unconfirmed.is_empty()
            && self.texts.is_empty()
            && self.portal.is_none()
            && !self.is_scanning
    }

    /// Records that the gate has ended the transaction, which closes all portals.
    pub(crate) fn forget_portal(&mut self) {
        self.portal = None;
    }

    /// Records the outcome of each Parse in `unconfirmed` that the server has answered.
    pub(crate) fn confirm(&mut self, conversation: &PostgresConversation) {
        let succeeded = (conversation.parse_complete_count() - self.parsed) as usize;
        let is_idle = conversation.activity() == ServerActivity::Idle;
        let answered = if is_idle { usize::MAX } else { succeeded };
        let answered = self.unconfirmed.drain(..answered.min(self.unconfirmed.len()));
        for (index, (name, prepared)) in answered.enumerate() {
            self.uses += 1;
            match prepared {
                Some(prepared) if index < succeeded => {
                    let last_used = self.uses;
                    let is_released = false;
                    self.prepared.insert(
                        name,
                        PreparedEntry {
                            prepared,
                            last_used,
                            is_released,
                        },
                    );
                }
                // A failed Parse removes the unnamed statement, but never a named statement.
                _ if index < succeeded || name.is_empty() => drop(self.prepared.remove(&name)),
                _ => {}
            }
        }
        self.parsed = conversation.parse_complete_count();
        if self.prepared.len() > 2 * PREPARED_MAX {
            let mut uses: Vec<u64> = self.prepared.values().map(|entry| entry.last_used).collect();
            uses.sort_unstable();
            let oldest = uses[uses.len() - PREPARED_MAX];
            // Statements that may set a token are never evicted, because a token must not pass unread.
            self.prepared.retain(|_, entry| {
                entry.last_used >= oldest || entry.prepared.may_set_token() && !entry.is_released
            });
        }
    }

    fn parse(
        &mut self,
        mut body: &[u8],
        conversation: &PostgresConversation,
        known: (&ReservedNames, &HarmlessStatements),
    ) -> Result<Option<MessageSteps>, MalformedError> {
        if take_name(&mut body).is_none() {
            return Ok(None);
        }
        if self.prepared.len() > 2 * PREPARED_MAX {
            return Err(TOO_MANY_PREPARED);
        }
        Ok(Some(match self.text(body, conversation, known)? {
            Err(unsupported) => unsupported,
            // A second `Work` marks a statement whose parameters have to be checked for reserved names at each Bind.
            Ok((_, true)) => MessageSteps::Prepares(vec![SqlStep::Work, SqlStep::Work]),
            Ok((steps, false)) => MessageSteps::Prepares(steps),
        }))
    }

    /// The steps of a text, and whether the text takes the name of a setting from a parameter. The inner `Err` says why
    /// the gate can't let the text pass.
    fn text(
        &mut self,
        body: &[u8],
        conversation: &PostgresConversation,
        (names, more): (&ReservedNames, &HarmlessStatements),
    ) -> Result<Result<(Vec<SqlStep>, bool), MessageSteps>, MalformedError> {
        let (steps, work) = match memchr(0, body) {
            Some(end) => {
                let (steps, work) = recognise(&body[..end], conversation.syntax(), more);
                (steps, work.map(|work| &body[end - work.len()..]))
            }
            None => (vec![SqlStep::Work], Some(body)),
        };
        let has_any = |text: &[u8], words: &[&str]| words.iter().any(|word| contains(text, word.as_bytes()));
        let known = &body[..body.len() - work.map_or(0, <[u8]>::len)];
        if has_any(known, &["deallocate", "discard"]) {
            self.scanner.restart(conversation.syntax());
            self.scan(known, names)?;
            self.is_scanning = false;
        }
        let Some(work) = work.filter(|work| !work.contains(&0) || has_any(work, &SCAN_TRIGGERS)) else {
            return Ok(Ok((steps, false)));
        };
        self.scanner.restart(conversation.syntax());
        let (found, takes_name) = self.scan(work, names)?;
        Ok(found.map_or(Ok((steps, takes_name)), Err))
    }

    /// Scans a piece of a text. Returns why the gate can't let the text pass, if there is a reason, and whether the
    /// text takes the name of a setting from a parameter.
    fn scan(
        &mut self,
        piece: &[u8],
        names: &ReservedNames,
    ) -> Result<(Option<MessageSteps>, bool), MalformedError> {
        let end = memchr(0, piece);
        let mut found = Vec::new();
        self.scanner
            .read(&piece[..end.unwrap_or(piece.len())], names, &mut found)?;
        self.is_scanning = end.is_none();
        if end.is_some() {
            self.scanner.finish(names, &mut found)?;
        }
        let mut unsupported = None;
        let mut takes_name = false;
        for finding in found {
            match finding {
                ScanFinding::Assigns(assignment) => {
                    unsupported = unsupported.or(Some(MessageSteps::SetsUnreadably(assignment.name)))
                }
                ScanFinding::Executes(_, mention) => {
                    unsupported = unsupported.or(mention.map(MessageSteps::SetsUnreadably))
                }
                ScanFinding::Prepares(name, _) if name == b"transaction" => {
                    unsupported = Some(MessageSteps::Detaches)
                }
                ScanFinding::TakesName(_) => takes_name = true,
                ScanFinding::Releases(released) => {
                    let all = self.prepared.iter_mut();
                    let named =
                        all.filter(|(name, _)| released.as_ref().is_none_or(|released| released == *name));
                    named.for_each(|(_, entry)| entry.is_released = true);
                }
                // SQL's `PREPARE` can reuse a released name for any statement, so the old entry must go.
                ScanFinding::Prepares(name, _) => self
                    .prepared
                    .retain(|other, entry| *other != name || !entry.is_released),
                ScanFinding::ChangesSyntax => {}
            }
        }
        Ok((unsupported, takes_name))
    }

    fn find(&mut self, name: &[u8]) -> Option<Arc<PreparedSteps>> {
        if let Some((_, latest)) = self.unconfirmed.iter().rfind(|(other, _)| other == name) {
            return latest.clone();
        }
        let entry = self.prepared.get_mut(name)?;
        self.uses += 1;
        entry.last_used = self.uses;
        Some(Arc::clone(&entry.prepared))
    }

    fn bind(&mut self, mut body: &[u8], names: &ReservedNames) -> Option<MessageSteps> {
        let _portal = take_name(&mut body)?;
        let name = take_name(&mut body)?;
        let prepared = self.find(name)?;
        let values = parameters(body);
        if prepared.steps == [SqlStep::Work, SqlStep::Work] {
            let name = values
                .iter()
                .find_map(|(_, value)| value.filter(|value| names.has(value)));
            return name.map(|name| MessageSteps::SetsUnreadably(name.to_vec()));
        }
        Some(MessageSteps::Runs(bind(&prepared.steps, |index| {
            let kind = prepared
                .types
                .as_chunks()
                .0
                .get(index)
                .copied()
                .map_or(0, u32::from_be_bytes);
            let text = values
                .get(index)
                .and_then(|(is_binary, value)| as_text(kind, *is_binary, (*value)?));
            text.map_or(SqlOperand::Unknown, SqlOperand::Text)
        })))
    }
}

impl PreparedSteps {
    fn may_set_token(&self) -> bool {
        self.steps
            .iter()
            .any(|step| matches!(step, SqlStep::Sets(_) | SqlStep::Work))
    }
}

/// The range of `piece` that holds the SQL text of a Query or a Parse, as far as the text has arrived.
fn sql_range(piece: &[u8]) -> Option<Range<usize>> {
    let body = piece.get(HEADER..)?;
    let start = match piece[0] {
        b'Q' => HEADER,
        b'P' => HEADER + memchr(0, body)? + 1,
        _ => return None,
    };
    Some(start..memchr(0, &piece[start..]).map_or(piece.len(), |len| start + len))
}

/// The parameters of a Bind as far as they have come, each with whether it is binary. `body` begins with their formats.
pub(super) fn parameters(mut body: &[u8]) -> Vec<(bool, Option<&[u8]>)> {
    let mut all = Vec::new();
    let mut read = || {
        let count = |body: &mut &[u8]| {
            Some(usize::from(u16::from_be_bytes(
                *body.split_off(..2)?.first_chunk()?,
            )))
        };
        let formats = count(&mut body)
            .and_then(|len| body.split_off(..2 * len))?
            .as_chunks::<2>()
            .0;
        for index in 0..count(&mut body)? {
            let is_binary = formats
                .get(index)
                .or(formats.first())
                .is_some_and(|format| *format != [0, 0]);
            // A null has the length -1.
            let value = match usize::try_from(i32::from_be_bytes(*body.split_off(..4)?.first_chunk()?)) {
                Ok(len) => Some(body.split_off(..len)?),
                Err(_) => None,
            };
            all.push((is_binary, value));
        }
        Some(())
    };
    read();
    all
}

/// The text of a parameter whose type has this OID. With 0, the server takes the type from the statement.
fn as_text(kind: u32, is_binary: bool, value: &[u8]) -> Option<Vec<u8>> {
    let number = match (kind, value) {
        _ if !is_binary => return Some(value.to_vec()),
        (0 | BOOL, [truth @ (0 | 1)]) => i64::from(*truth),
        (0 | NAME | TEXT | UNKNOWN | VARCHAR, _) => return Some(value.to_vec()),
        (INT2, _) => i16::from_be_bytes(value.try_into().ok()?).into(),
        (INT4, _) => i32::from_be_bytes(value.try_into().ok()?).into(),
        (INT8, _) => i64::from_be_bytes(value.try_into().ok()?),
        _ => return None,
    };
    Some(number.to_string().into_bytes())
}

/// The most bytes of parameter types that are kept. The statements that the gate recognises need fewer.
const TYPES_BYTES_MAX: usize = 1024;
/// A text without any of these sets no reserved name, and changes no prepared statement.
const SCAN_TRIGGERS: [&str; 6] = ["set", "&", "execute", "prepare", "deallocate", "discard"];

const BOOL: u32 = 16;
const NAME: u32 = 19;
const INT8: u32 = 20;
const INT2: u32 = 21;
const INT4: u32 = 23;
const TEXT: u32 = 25;
const UNKNOWN: u32 = 705;
const VARCHAR: u32 = 1043;

/// At least this many statements are remembered. Beyond that, the oldest ones are forgotten and count as work.
const PREPARED_MAX: usize = 1000;
/// The server can't buffer the responses to this many Parse messages, so a wait for a response will end.
const UNCONFIRMED_MAX: usize = 10_000;
const TOO_MANY_PREPARED: MalformedError = MalformedError(
    "the session has more than 2000 prepared statements that set settings; send them without preparing",
);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::postgres::message;

    fn after(bytes: &[u8]) -> PostgresMessages {
        let mut messages = PostgresMessages::default();
        let conversation = PostgresConversation::default();
        let known = (&ReservedNames::default(), &HarmlessStatements::default());
        let read = messages.read(bytes, &conversation, known).unwrap().unwrap();
        messages.record_sent(bytes, &read);
        messages
    }

    #[test]
    fn only_whole_plain_queries_leave_nothing_to_remember() {
        assert!(after(&message(b'Q', b"UPDATE a SET b = 1\0")).is_empty());
        assert!(!after(&message(b'P', b"a\0SET LOCAL fencegate.token = 1\0\0\0")).is_empty());
        assert!(!after(&message(b'P', b"\0UPDATE a SET b = 1\0\0\0")).is_empty());
        let long = message(b'Q', &b"SELECT 1; ".repeat(BUFFERED_MESSAGE_MAX));
        assert!(!after(&long[..BUFFERED_MESSAGE_MAX]).is_empty());
    }
}
