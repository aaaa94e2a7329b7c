//! The logins of clients that wait at a fence. If the gate's own user may not end an old session, one of them may.
//!
//! The gate uses a login on a connection of its own, because the client's may be in a transaction, or lead to another
//! server. A login is only sent to the upstream that has accepted it.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::config::Url;
use crate::protocols::redis::credentials::User;

/// A user, or `None` for a connection that doesn't log in.
pub(super) type Login = Option<Arc<User>>;

/// The gate may use this login until the value is dropped.
pub(in crate::protocols::redis) struct Loan {
    upstream: Url,
    login: Login,
}

/// They don't belong to a gate, because a client may wait under an earlier configuration.
static LOANS: Mutex<Vec<Weak<Loan>>> = Mutex::new(Vec::new());

impl Loan {
    pub(in crate::protocols::redis) fn new(upstream: &Url, login: Login) -> Arc<Loan> {
        let upstream = upstream.clone();
        let loan = Arc::new(Loan { upstream, login });
        let mut loans = LOANS.lock();
        if loans.len() == loans.capacity() {
            loans.retain(|loan| loan.strong_count() > 0);
        }
        loans.push(Arc::downgrade(&loan));
        loan
    }
}

/// The logins that are lent for this upstream, the latest first.
pub(super) fn lent(upstream: &Url) -> Vec<Login> {
    let loans = LOANS.lock();
    let loans = loans.iter().rev().filter_map(Weak::upgrade);
    loans
        .filter(|loan| loan.upstream == *upstream)
        .map(|loan| loan.login.clone())
        .collect()
}
