//! The names and values by which a gate tells its own clients, `fencegate hold` and `fencegate verify`, whether their
//! writes are really *fenced*: refused if their token is stale. A wrong rule could otherwise let the writes pass
//! unprotected, and no error would show it. There are two mechanisms:
//!
//! - A client that names its lock's holder gets a status, [`FencingStatus`], with its ordinary responses.
//! - A *report query* describes a write without sending it. The gate answers with a report of how it would treat that
//!   write (`src/report.rs`). The query has no token, so it can't change a resource's highest token.
//!   On the wire it is called a "question".
//!
//! | | [`FencingStatus`] | report query | report |
//! | --- | --- | --- | --- |
//! | HTTP | a field of each response | `HEAD`, with a field that names the method | a field |
//! | Redis | a push, after `FENCE REPORT ON` | `FENCE REPORT WRITE command key`, `FENCE REPORT PROOF` | the reply |
//! | PostgreSQL | a parameter at the login | a startup option | the login's error |
//! | MySQL | the end of the login's OK | a connection attribute, and `mysql/report_query.rs` | the login's error |
//! | TCP | the response to `TO` | `FENCE resource - TO ?` | the response |

/// Whether the gate would stop this write if its token were stale.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FencingStatus {
    /// The gate would stop the write, or the request is not a write.
    Ok,
    /// The request's rule has `action: pass`, so it needs no fence. This says nothing about other requests.
    Exempt,
    Unmatched,
    Observed,
    /// The rule looks for the token in another place, and lets writes without a token pass.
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

    /// Why the write passes unchecked, and how to correct that. `None` if nothing needs correcting.
    pub(crate) fn problem_and_fix(self) -> Option<&'static str> {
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

/// Whether the rules count an HTTP request as a write. The gate adds this to a refusal if it has parsed the request's
/// head. It adds this to a response of the store only if the method suggests the opposite.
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
/// The value of [`LOGIN_FIELD`] if the request had no login.
pub(crate) const NO_LOGIN: &str = "missing";

/// The start of the Redis push with the status. [`FencingStatus::word`] and a line end follow.
pub(crate) const FENCING_PUSH: &str = ">2\r\n$9\r\nfencegate\r\n+";
/// The name of PostgreSQL's parameter with the status, and its NUL. MySQL has the same text before the status.
pub(crate) const FENCING_PARAMETER: &[u8] = b"fencegate.fencing\0";

/// PostgreSQL's startup option for a report query.
pub(crate) const QUESTION_OPTION: &str = "fencing.question";
/// MySQL's connection attribute for a report query.
pub(crate) const QUESTION_ATTRIBUTE: &str = "fencing_question";
/// The value of [`QUESTION_OPTION`] or [`QUESTION_ATTRIBUTE`] that asks whether this login's writes are fenced. It
/// needs no password. In MySQL the user's name is appended to this value, because a failed login under that name could
/// lock the account.
pub(crate) const QUESTION_WRITE: &str = "write:";
/// The value that asks whether the gate can end this session at the store, to prove that its writes are over.
pub(crate) const PROOF: &str = "proof";
/// The value with which a MySQL login asks for a [`FencingStatus`].
pub(crate) const FENCING: &str = "fencing";
