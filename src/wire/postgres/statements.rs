//! Inspects the messages of a PostgreSQL client before they go to the server. It reports which *reserved names*
//! they set: the settings from which the gate reads tokens or resources, such as `fencegate.token`.
//!
//! A Query assigns its values at once. The text of a Parse assigns them with each Bind, so such statements are
//! remembered. A long message is read and forwarded in pieces. Its last piece is read before the server gets it, so the
//! gate can still stop the message.

mod prepared;

use memchr::{memchr, memchr3_iter};

use self::prepared::{ASSIGNMENTS_MAX, PreparedStatements, truncate_name};
use super::scanner::{PostgresScanner, ScanFinding, SettingAssignment, syntax_change};
use super::{HEADER, PostgresConversation, header};
use crate::wire::MalformedError;
use crate::wire::conversation::{ServerActivity, SqlConversation};
use crate::wire::sql::{ClientEncoding, ReservedNames, StringSyntax, begins_with};

/// Scans the messages of one session for reserved names.
#[derive(Clone, Debug, Default)]
pub struct PostgresStatements {
    /// The first scanner uses the string syntax that the server has announced. The others try every other syntax,
    /// while a change may be pending.
    scanners: Vec<PostgresScanner>,
    /// The text whose rest is still to come.
    text: Option<PendingText>,
    prepared: PreparedStatements,
    /// The portal of the last Bind, if its statement does nothing but assign reserved names.
    portal: Option<Vec<u8>>,
    may_change_syntax: bool,
}

/// What a piece of a message does.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct PostgresScanResult {
    /// The values that it assigns to reserved names, in order.
    pub assignments: Vec<SettingAssignment>,
    /// What else it does.
    pub(crate) effect: MessageEffect,
}

/// What a message can do beside its assignments.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub(crate) enum MessageEffect {
    /// It may run any statement.
    #[default]
    Any,
    /// It changes no data.
    None,
    /// It only describes or completes earlier messages, as Describe and Sync do, and adds no effect to theirs.
    AsBefore,
}

#[derive(Clone, Debug)]
enum PendingText {
    Query,
    /// The text of the statement with this name.
    Parse(Vec<u8>),
}

impl PostgresStatements {
    /// Reads the piece that [`SqlConversation::peek`] has found, before the conversation records it. `None` if more of the
    /// message has to arrive first. The first piece of a message may be read more than once.
    ///
    /// # Errors
    /// The gate can't tell what the message sets.
    pub fn read(
        &mut self,
        piece: &[u8],
        conversation: &PostgresConversation,
        names: &ReservedNames,
    ) -> Result<Option<PostgresScanResult>, MalformedError> {
        if conversation.is_sending() {
            return self.read_text(piece, names, false).map(Some);
        }
        let (kind, len) = header(piece)?.expect("peek has read this header");
        let body = &piece[HEADER..];
        let missing = len - piece.len();
        self.text = None;
        self.prepared.confirm(conversation);
        let needed = if matches!(kind, b'B' | b'F') {
            VALUES_MAX
        } else {
            TEXT_WAIT_BYTES_MAX
        };
        let may_wait = missing > 0 && piece.len() < needed;
        let result = match kind {
            b'Q' | b'P' if may_wait => None,
            b'Q' => Some(self.begin_text(PendingText::Query, body, conversation, names)?),
            b'P' => self.parse(body, conversation, names)?,
            b'B' => self.bind(body, names),
            b'F' => read_function_call(body, names),
            b'E' => self.execute(body),
            b'C' => self.close(body, conversation)?,
            b'S' => {
                self.prepared.record_sync();
                Some(PostgresScanResult::of(MessageEffect::AsBefore))
            }
            b'D' | b'H' => Some(PostgresScanResult::of(MessageEffect::AsBefore)),
            _ => Some(PostgresScanResult::default()),
        };
        match result {
            None if may_wait => Ok(None),
            // The message ends too early, so the server refuses it.
            None if missing == 0 => Ok(Some(PostgresScanResult::default())),
            None => Err(MalformedError(
                "the name of a statement or of a setting stands too far from the start of its message",
            )),
            // A message is admitted once, at its start. Its unread rest may run any statement.
            Some(result) if missing > 0 && !matches!(kind, b'B' | b'E' | b'C' | b'D') => {
                Ok(Some(PostgresScanResult {
                    effect: MessageEffect::Any,
                    ..result
                }))
            }
            Some(result) => Ok(Some(result)),
        }
    }

    // ---- texts

    fn parse(
        &mut self,
        mut body: &[u8],
        conversation: &PostgresConversation,
        names: &ReservedNames,
    ) -> Result<Option<PostgresScanResult>, MalformedError> {
        let Some(name) = take_name(&mut body) else {
            return Ok(None);
        };
        self.prepared.remove(name, conversation)?;
        let mut result = self.begin_text(PendingText::Parse(name.to_vec()), body, conversation, names)?;
        if !self
            .prepared
            .record_parse(name, result.effect == MessageEffect::None, conversation)
        {
            result.effect = MessageEffect::Any;
        }
        Ok(Some(result))
    }

    fn begin_text(
        &mut self,
        text: PendingText,
        body: &[u8],
        conversation: &PostgresConversation,
        names: &ReservedNames,
    ) -> Result<PostgresScanResult, MalformedError> {
        let whole = memchr(0, body).map(|end| &body[..end]);
        if whole.is_some_and(|sql| !self.needs_scan(sql)) {
            return Ok(PostgresScanResult::default());
        }
        let syntax = conversation.syntax();
        self.may_change_syntax |= syntax != StringSyntax::default();
        // The server announces a change of the string syntax only after it has finished the earlier statements.
        let is_unsure = self.may_change_syntax
            && conversation.activity() != ServerActivity::Idle
            && whole.is_none_or(|sql| sql.contains(&b'\\') || !sql.is_ascii());
        let others = SYNTAXES.into_iter().filter(|other| is_unsure && *other != syntax);
        self.scanners
            .resize_with(1 + others.clone().count(), PostgresScanner::default);
        for (scanner, syntax) in self.scanners.iter_mut().zip([syntax].into_iter().chain(others)) {
            scanner.restart(syntax);
        }
        self.text = Some(text);
        self.read_text(body, names, true)
    }

    /// A quick test whether a text needs the scanner. It is false for most statements. `RESET`, `set_config` and
    /// `pg_settings` all contain `set`, unless they are written with `U&`.
    fn needs_scan(&self, sql: &[u8]) -> bool {
        let matters = |at: usize| sql[at] == b'&' || begins_with(&sql[at..], b"set");
        !self.prepared.is_empty() || memchr3_iter(b's', b'S', b'&', sql).any(matters)
    }

    fn read_text(
        &mut self,
        piece: &[u8],
        names: &ReservedNames,
        is_first: bool,
    ) -> Result<PostgresScanResult, MalformedError> {
        let Some(text) = self.text.take() else {
            return Ok(PostgresScanResult::of(MessageEffect::AsBefore));
        };
        let end = memchr(0, piece);
        let mut found = Vec::new();
        for (index, scanner) in self.scanners.iter_mut().enumerate() {
            let before = found.len();
            scanner.read(&piece[..end.unwrap_or(piece.len())], names, &mut found)?;
            if end.is_some() {
                scanner.finish(names, &mut found)?;
            }
            if index > 0 || !is_first {
                found[before..].iter_mut().for_each(make_later);
            }
        }
        let has_others =
            |scanner: &PostgresScanner| scanner.has_other_statements || scanner.is_in_statement();
        let assigns = found
            .iter()
            .any(|finding| matches!(finding, ScanFinding::Assigns(_)));
        let only_assigns = assigns && is_first && end.is_some() && !self.scanners.iter().any(has_others);
        let mut result = PostgresScanResult::of(if only_assigns {
            MessageEffect::None
        } else {
            MessageEffect::Any
        });
        for finding in found {
            self.record_finding(finding, &text, &mut result.assignments)?;
        }
        self.text = end.is_none().then_some(text);
        Ok(result)
    }

    fn record_finding(
        &mut self,
        finding: ScanFinding,
        text: &PendingText,
        now: &mut Vec<SettingAssignment>,
    ) -> Result<(), MalformedError> {
        let assignments = match finding {
            ScanFinding::Assigns(assignment) => vec![assignment],
            ScanFinding::Executes(name, mention) => self.prepared.assignments_of_execute(&name, mention),
            ScanFinding::ChangesSyntax => {
                self.may_change_syntax = true;
                return Ok(());
            }
            ScanFinding::TakesName(parameters) => {
                if let PendingText::Parse(name) = text {
                    self.prepared.remember(name)?.parameters |= parameters;
                }
                return Ok(());
            }
            ScanFinding::Prepares(name, parameters) => {
                return self.prepared.prepare(truncate_name(&name), parameters);
            }
            ScanFinding::Releases(name) => {
                self.prepared.release(name.as_deref());
                return Ok(());
            }
        };
        match text {
            PendingText::Query => now.extend(assignments),
            PendingText::Parse(_) if assignments.is_empty() => {}
            PendingText::Parse(name) => {
                let kept = &mut self.prepared.remember(name)?.assignments;
                kept.extend(assignments);
                // The server refuses a Parse with several statements.
                kept.truncate(ASSIGNMENTS_MAX);
            }
        }
        Ok(())
    }

    // ---- prepared statements

    fn bind(&mut self, mut body: &[u8], names: &ReservedNames) -> Option<PostgresScanResult> {
        self.portal = None;
        if self.prepared.is_empty() {
            return Some(PostgresScanResult::default());
        }
        let portal = take_name(&mut body)?;
        let name = take_name(&mut body)?;
        let Some(mut prepared) = self.prepared.assignments_of_bind(name) else {
            return Some(PostgresScanResult::default());
        };
        let mut assignments = std::mem::take(&mut prepared.assignments);
        for value in values(body, prepared.parameters)? {
            self.may_change_syntax |= syntax_change(value).is_some();
            let is_reserved = names.has(value) || prepared.parameters == u64::MAX && names.occurs_in(value);
            assignments.extend(is_reserved.then(|| SettingAssignment::by_function(value)));
        }
        self.portal = prepared.only_assigns.then(|| portal.to_vec());
        let effect = if prepared.only_assigns {
            MessageEffect::None
        } else {
            MessageEffect::Any
        };
        Some(PostgresScanResult { assignments, effect })
    }

    fn execute(&mut self, mut body: &[u8]) -> Option<PostgresScanResult> {
        let Some(portal) = &self.portal else {
            return Some(PostgresScanResult::default());
        };
        let is_bound = take_name(&mut body)? == portal;
        Some(PostgresScanResult::of(if is_bound {
            MessageEffect::AsBefore
        } else {
            MessageEffect::Any
        }))
    }

    fn close(
        &mut self,
        body: &[u8],
        conversation: &PostgresConversation,
    ) -> Result<Option<PostgresScanResult>, MalformedError> {
        let name = match body.split_first() {
            Some((b'S', mut rest)) => take_name(&mut rest),
            Some(_) => return Ok(Some(PostgresScanResult::of(MessageEffect::AsBefore))),
            None => None,
        };
        let Some(name) = name else {
            return Ok(None);
        };
        self.prepared.remove(name, conversation)?;
        Ok(Some(PostgresScanResult::of(MessageEffect::None)))
    }
}

impl PostgresScanResult {
    fn of(effect: MessageEffect) -> PostgresScanResult {
        let assignments = Vec::new();
        PostgresScanResult { assignments, effect }
    }
}

/// Turns an `AssignmentKind::Leading` into `Later`.
fn make_later(finding: &mut ScanFinding) {
    if let ScanFinding::Assigns(assignment) = finding {
        assignment.make_later();
    }
}

/// Reads a FunctionCall.
fn read_function_call(mut body: &[u8], names: &ReservedNames) -> Option<PostgresScanResult> {
    let is_set_config = body.split_off(..4)? == SET_CONFIG.to_be_bytes();
    let ours = values(body, is_set_config.into())?
        .into_iter()
        .filter(|name| names.has(name));
    Some(PostgresScanResult {
        assignments: ours.map(SettingAssignment::by_function).collect(),
        effect: MessageEffect::Any,
    })
}

/// The values of a Bind or a FunctionCall whose bits are set in `wanted` (bit 0 is the first value). `body` begins with
/// the format codes. These are skipped, because a text looks the same in both formats.
fn values(mut body: &[u8], wanted: u64) -> Option<Vec<&[u8]>> {
    let mut all = Vec::new();
    if wanted == 0 {
        return Some(all);
    }
    let count = |body: &mut &[u8]| Some(u16::from_be_bytes(*body.split_off(..2)?.first_chunk()?));
    let formats = count(&mut body)?;
    body.split_off(..2 * usize::from(formats))?;
    for index in 0..count(&mut body)? {
        let rest = if wanted == u64::MAX {
            wanted
        } else {
            wanted >> index
        };
        if rest == 0 {
            break;
        }
        let len = i32::from_be_bytes(*body.split_off(..4)?.first_chunk()?);
        // A null has the length -1.
        let value = body.split_off(..usize::try_from(len).unwrap_or(0))?;
        all.extend((rest & 1 == 1).then_some(value));
    }
    Some(all)
}

/// The name of a statement or a portal.
pub(super) fn take_name<'a>(body: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = memchr(0, body)?;
    Some(truncate_name(&body.split_off(..=len)?[..len]))
}

/// A text is read once it is complete, or once this many bytes of it have arrived.
const TEXT_WAIT_BYTES_MAX: usize = 8 * 1024;
/// A parameter that can be the name of a setting must end within this many bytes.
const VALUES_MAX: usize = 1024 * 1024;
/// The OID of the function `set_config`.
pub(super) const SET_CONFIG: u32 = 2078;

const SYNTAXES: [StringSyntax; 6] = {
    const fn syntax(has_escapes: bool, encoding: ClientEncoding) -> StringSyntax {
        StringSyntax {
            has_escapes,
            encoding,
        }
    }
    [
        syntax(false, ClientEncoding::Ascii),
        syntax(true, ClientEncoding::Ascii),
        syntax(false, ClientEncoding::Pairs),
        syntax(true, ClientEncoding::Pairs),
        syntax(false, ClientEncoding::ShiftJis),
        syntax(true, ClientEncoding::ShiftJis),
    ]
};

#[cfg(test)]
mod tests;
