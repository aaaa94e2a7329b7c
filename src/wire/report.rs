//! What a gate tells `hold` and `verify` about their protection. The texts are the same in every protocol.
//!
//! A client that says who holds its lock learns [`FencingStatus`] with its ordinary answers. A *question* names a write, and
//! gets a report (`report.rs`). It has no token, so it raises nothing, not even at a gate that doesn't know questions.
//!
//! | | [`FencingStatus`] | question | report |
//! | --- | --- | --- | --- |
//! | HTTP | a field of each answer | `HEAD`, with a field that names the method | a field |
//! | Redis | a push, after `FENCE REPORT ON` | `FENCE REPORT WRITE command key`, `FENCE REPORT PROOF` | the reply |
//! | PostgreSQL | a parameter at the login | a startup option | the login's error |
//! | MySQL | the end of the login's OK | a connection attribute, and `mysql/report_query.rs` | the login's error |
//! | TCP | the answer to `TO` | `FENCE resource - TO ?` | the answer |

/// Whether a fence would stop a stale holder's write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FencingStatus {
    /// It would, or the request is no write.
    Ok,
    /// Its rule has `action: pass`, so it needs none. It shows nothing about other requests.
    Exempt,
    Unmatched,
    Observed,
    /// The rule looks for the token in another place, and lets writes without one pass.
    Unread,
}

impl FencingStatus {
    pub(crate) fn word(self) -> &'static str {
        match self {
            FencingStatus::Ok => "ok",
            FencingStatus::Exempt => "exempt",
            FencingStatus::Unmatched => "unmatched",
            FencingStatus::Observed => "observed",
            FencingStatus::Unread => "unread",
        }
    }

    pub(crate) fn named(word: &[u8]) -> Option<FencingStatus> {
        let all = [
            FencingStatus::Ok,
            FencingStatus::Exempt,
            FencingStatus::Unmatched,
            FencingStatus::Observed,
            FencingStatus::Unread,
        ];
        all.into_iter().find(|known| known.word().as_bytes() == word)
    }

    /// Why the write passes without a fence, and the cure.
    pub(crate) fn gap(self) -> Option<&'static str> {
        match self {
            FencingStatus::Ok | FencingStatus::Exempt => None,
            FencingStatus::Unmatched => Some("no rule matches it; correct the rule's match, or add a rule"),
            FencingStatus::Observed => Some("its rule has mode: observe; remove that key"),
            FencingStatus::Unread => {
                Some("its rule reads the token in another place; correct the rule's token, or give --header")
            }
        }
    }
}

/// Whether the rules take a request over HTTP for a write. A refusal says it if the gate has read the head. An answer
/// of the store says it only if the method suggests the opposite.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RequestAccess {
    Read,
    Write,
}

impl RequestAccess {
    pub(crate) fn of(is_write: bool) -> RequestAccess {
        if is_write {
            RequestAccess::Write
        } else {
            RequestAccess::Read
        }
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            RequestAccess::Read => "read",
            RequestAccess::Write => "write",
        }
    }

    pub(crate) fn named(word: &str) -> Option<RequestAccess> {
        [RequestAccess::Read, RequestAccess::Write]
            .into_iter()
            .find(|known| known.word() == word)
    }
}

pub(crate) const ACCESS_FIELD: &str = "Fencegate-Access";
pub(crate) const FENCING_FIELD: &str = "Fencegate-Fencing";
pub(crate) const QUESTION_FIELD: &str = "Fencegate-Question";
pub(crate) const REPORT_FIELD: &str = "Fencegate-Report";
/// Says why the gate has refused a login.
pub(crate) const LOGIN_FIELD: &str = "Fencegate-Login";
/// Its value if the request had none.
pub(crate) const NO_LOGIN: &str = "missing";

/// The start of the push for Redis. The word and a line's end follow.
pub(crate) const FENCING_PUSH: &str = ">2\r\n$9\r\nfencegate\r\n+";
/// The name of PostgreSQL's parameter, with its end. MySQL has the same text before the word.
pub(crate) const FENCING_PARAMETER: &[u8] = b"fencegate.fencing\0";

/// PostgreSQL's option. Older gates would refuse a name that begins with `fencegate.`.
pub(crate) const QUESTION_OPTION: &str = "fencing.question";
/// MySQL's attribute.
pub(crate) const QUESTION_ATTRIBUTE: &str = "fencing_question";
/// Their value for the question about this login. It needs no password. In MySQL the user's name follows, because a
/// failed login under that name could lock the account.
pub(crate) const WRITE: &str = "write:";
/// Their value for the question whether the gate can end this session.
pub(crate) const PROOF: &str = "proof";
/// The value with which a login of MySQL asks for [`FencingStatus`].
pub(crate) const FENCING: &str = "fencing";
