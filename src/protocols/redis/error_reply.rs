//! Writes the gate's refusal of a Redis command as an error reply of RESP.
//!
//! The line begins with `-FENCED` and fixed words that a program can look for. Then come the resource, the
//! rule, and the reason for people, as far as they are known.

use std::fmt::Write as _;

use crate::base::Reason;
use crate::gate::admission::Refusal;
use crate::observe::events::TEXT_BYTES_MAX;
use crate::wire::resp::write_error;

/// A refusal of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RedisRefusal {
    /// The part that all protocols have.
    pub(crate) refusal: Refusal,
    /// The index of the rule that refuses the command.
    pub(crate) rule: Option<usize>,
    /// The command's name, if it is known.
    pub(crate) command: Option<String>,
    /// The start of the refused key, if it is known.
    pub(crate) key: Option<Box<str>>,
    /// The command may write keys that it doesn't name.
    pub(crate) has_undeclared_keys: bool,
    /// The command would have changed the refusal's resource.
    pub(crate) write: bool,
    /// The server runs, but the gate's settings don't fit it. No retry helps, so this is no outage.
    pub(crate) is_misconfigured: bool,
}

/// Longer names are truncated in the reply. The log has them whole.
const NAME_CHARS_MAX: usize = 200;

impl RedisRefusal {
    /// A refusal that names nothing yet.
    #[must_use]
    pub(crate) fn new(reason: Reason, detail: impl Into<String>) -> RedisRefusal {
        RedisRefusal::by(None, Refusal::new(reason, detail))
    }

    /// A refusal by this rule.
    #[must_use]
    pub(crate) fn by(rule: Option<usize>, refusal: Refusal) -> RedisRefusal {
        RedisRefusal {
            refusal,
            rule,
            command: None,
            key: None,
            has_undeclared_keys: false,
            write: false,
            is_misconfigured: false,
        }
    }

    /// Adds the command's name.
    #[must_use]
    pub(crate) fn for_command(mut self, command: &str) -> RedisRefusal {
        self.command = Some(command.to_ascii_uppercase());
        self
    }

    /// Adds the refused key. If the refusal comes from the rules, its text also gets the command and the key.
    #[must_use]
    pub(crate) fn for_key(mut self, key: Option<&[u8]>) -> RedisRefusal {
        // One byte more than is shown, so that a longer key gets its `…`.
        let start = key.map(|key| &key[..key.len().min(TEXT_BYTES_MAX + 1)]);
        self.key = start.map(|start| String::from_utf8_lossy(start).into());
        let is_by_rules = matches!(
            self.refusal.reason,
            Reason::UnmatchedWrite
                | Reason::NotAllowed
                | Reason::MissingToken
                | Reason::MalformedToken
                | Reason::WrongLock
        );
        if let (true, Some(command), Some(key)) = (is_by_rules, &self.command, key) {
            let mut escaped = key.escape_ascii().map(char::from);
            let shown: String = escaped.by_ref().take(NAME_CHARS_MAX).collect();
            let more = escaped.next().map_or("", |_| "...");
            let _ = write!(
                self.refusal.detail,
                "; refused: {} \"{shown}{more}\"",
                command.escape_debug()
            );
        }
        self
    }

    /// The error as the client reads it. `rule` is the rule's name.
    #[must_use]
    pub(crate) fn line(&self, rule: Option<&str>) -> Vec<u8> {
        let refusal = &self.refusal;
        let mut text = format!("FENCED {}", words(refusal.reason));
        if let (Reason::StaleToken | Reason::StepTooLarge, Some(token), Some(highest)) =
            (refusal.reason, &refusal.token, &refusal.highest)
        {
            let stale = refusal.reason == Reason::StaleToken;
            let sign = if stale { '<' } else { '>' };
            let _ = write!(text, " {token} {sign} {highest}");
        }
        if let Some(resource) = &refusal.resource {
            let shown: String = resource.chars().take(NAME_CHARS_MAX).collect();
            let _ = write!(text, " resource={shown}");
        }
        if let Some(rule) = rule {
            let _ = write!(text, " rule={rule}");
        }
        // For a stale token, the two numbers are enough. The detail is added only if the lock's tokens have gone
        // backwards, or if the higher number is a floor: the lowest token for resources whose stored tokens were
        // deleted.
        if !refusal.detail.is_empty()
            && (refusal.reason != Reason::StaleToken
                || refusal.is_by_floor()
                || refusal.is_by_token_regression())
        {
            let _ = write!(text, ": {}", refusal.detail);
        }
        let mut line = Vec::new();
        write_error(&mut line, &text);
        line
    }
}

/// The words behind `-FENCED`.
fn words(reason: Reason) -> &'static str {
    match reason {
        Reason::StaleToken => "stale token",
        Reason::MissingToken => "missing token",
        Reason::MalformedToken => "malformed token",
        Reason::StepTooLarge => "step too large",
        Reason::UnmatchedWrite => "unmatched write",
        Reason::UnknownToken => "unknown token",
        Reason::WrongLock => "wrong lock",
        Reason::NotAllowed => "not allowed",
        Reason::Draining => "draining",
        Reason::StoreUnavailable => "store unavailable",
        Reason::NotOwner => "not owner",
        Reason::Overloaded => "overloaded",
        Reason::UpstreamUnreachable => "upstream unreachable",
        Reason::UpstreamFailed => "upstream failed",
        Reason::UpstreamTimeout => "upstream timeout",
        Reason::BadRequest => "bad request",
        Reason::AmbiguousPath | Reason::MethodOverride | Reason::UpgradeRefused => "refused",
    }
}

#[cfg(test)]
mod tests {
    use super::RedisRefusal;
    use crate::base::Reason;

    #[test]
    fn a_stale_token_reads_as_documented() {
        let mut error = RedisRefusal::new(Reason::StaleToken, "");
        error.refusal.resource = Some("orders/1\r\n+OK".into());
        error.refusal.token = Some("33".into());
        error.refusal.highest = Some("34".into());
        assert_eq!(
            String::from_utf8(error.line(Some("orders"))).unwrap(),
            "-FENCED stale token 33 < 34 resource=orders/1  +OK rule=orders\r\n"
        );
    }
}
