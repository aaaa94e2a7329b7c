//! Collects the writes that the gate has refused for their token. A command may not show them, and even report
//! success.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::request::Request;
use crate::hold::say::say;
use crate::hold::term::Term;
use crate::report::Refusal;

/// The refusals at one local port.
pub(super) struct Refusals {
    /// `$NAME`, or `--catch ADDRESS`.
    pub(super) label: String,
    term: Arc<Term>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the first write was refused, and the message about it.
    first: Option<(Instant, String)>,
    count: usize,
    /// The writes that got a reset as their answer, and were not repeated with success.
    reset: HashMap<String, Instant>,
    /// A caught session that has failed, unless a later one could begin.
    unopened: Option<(Instant, String)>,
    has_opened: bool,
    has_refusal: bool,
    is_silent: bool,
    warnings: HashSet<String>,
}

/// Decides whether a failed caught session counts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Blame {
    /// The clients of a cluster also try nodes that are down. So it counts only if no session at all begins.
    Node,
    /// It counts, unless a later session begins.
    Gate,
}

impl Refusals {
    pub(super) fn of(label: &str, term: &Arc<Term>) -> Refusals {
        Refusals {
            label: label.to_owned(),
            term: Arc::clone(term),
            state: Mutex::default(),
        }
    }

    /// The gate has refused a request. `write` names it, unless it is a read that doesn't count.
    pub(super) fn note(&self, write: Option<&str>, refusal: &Refusal) {
        self.state.lock().has_refusal = true;
        let why = printable(&refusal.to_string()) + self.term.cure(refusal);
        let reason = printable(refusal.heading());
        let rest = match (why.strip_prefix(&reason).unwrap_or_default(), write) {
            ("", Some(what)) => format!(": {}", printable(what)),
            (rest, _) => rest.to_owned(),
        };
        self.warn_once(&format!("the gate refuses a request: {reason}"), &rest);
        if let Some(what) = write.filter(|_| refusal.is_for_token()) {
            self.count(format!(
                "the gate refused {} at {}: {why}",
                printable(what),
                self.label
            ));
        }
    }

    /// `hold` itself has dropped a write, because it could not tell whose it was.
    pub(super) fn note_unchecked(&self, what: &str) {
        self.count(format!(
            "{} at {} was not forwarded: its client left before hold could check it; let it wait for the answer",
            printable(what),
            self.label
        ));
    }

    /// The gate has reset the connection of a write. That can have other reasons than the token. They are
    /// ruled out if the same write is sent again and gets an answer.
    pub(super) fn note_reset<N>(&self, write: Request<N>) {
        let reset = &mut self.state.lock().reset;
        if reset.len() < KEPT_MAX || reset.contains_key(&write.what) {
            reset.insert(write.what, Instant::now());
        }
    }

    /// A caught session has failed, for another reason than its token.
    pub(super) fn note_failed(&self, what: &str, why: &str, blame: Blame) {
        let message = format!("{what} has failed: {}", printable(why));
        self.warn_once(&message, "");
        let mut state = self.state.lock();
        if blame == Blame::Gate || !state.has_opened {
            state.unopened = Some((Instant::now(), message));
        }
    }

    /// A caught session waits for the gate. The command may end meanwhile.
    pub(super) fn note_waiting(&self, what: &str, blame: Blame) {
        let mut state = self.state.lock();
        if blame == Blame::Gate || !state.has_opened {
            let message = format!(
                "the gate has not answered {what}; with --claim URL, hold waits for older sessions first"
            );
            state.unopened.get_or_insert((Instant::now(), message));
        }
    }

    pub(super) fn note_opened(&self) {
        let mut state = self.state.lock();
        state.has_opened = true;
        state.unopened = None;
    }

    pub(super) fn note_answer<N>(&self, request: &Request<N>) {
        let reset = &mut self.state.lock().reset;
        if reset.get(&request.what).is_some_and(|at| *at < request.sent_at) {
            reset.remove(&request.what);
        }
    }

    /// Whether the gate has refused or reset a request.
    pub(super) fn has_any(&self) -> bool {
        let state = self.state.lock();
        state.has_refusal || state.unopened.is_some() || !state.reset.is_empty()
    }

    /// No later message is shown.
    pub(super) fn silence(&self) {
        self.state.lock().is_silent = true;
    }

    pub(super) fn is_silent(&self) -> bool {
        self.state.lock().is_silent
    }

    /// Shows a message, unless one with this start was shown.
    pub(super) fn warn_once(&self, start: &str, rest: &str) {
        let State {
            warnings, is_silent, ..
        } = &mut *self.state.lock();
        if !*is_silent && warnings.len() < WARNINGS_MAX && warnings.insert(start.to_owned()) {
            say!("{}: {start}{rest}", self.label);
        }
    }

    fn count(&self, message: String) {
        let mut state = self.state.lock();
        state.count += 1;
        state.first.get_or_insert((Instant::now(), message));
    }
}

/// The first refused write at these ports, and how many more there are. A refusal says more than a reset.
pub(super) fn summary<'r>(ports: impl Iterator<Item = &'r Refusals>) -> Option<String> {
    let mut refused = Vec::new();
    let mut reset = Vec::new();
    let mut count = 0;
    for Refusals { label, state, .. } in ports {
        let state = state.lock();
        count += state.count + state.reset.len() + usize::from(state.unopened.is_some());
        reset.extend(state.unopened.clone());
        refused.extend(state.first.clone());
        reset.extend(state.reset.iter().map(|(what, at)| {
            let what = printable(what);
            let message = format!(
                "the gate reset the connection of {what} at {label}, as it does for a stale token or a failed backend; its log has the reason"
            );
            (*at, message)
        }));
    }
    let (_, first) = refused.into_iter().min().or(reset.into_iter().min())?;
    Some(match count {
        1 => first,
        2 => format!("{first} (and 1 more write)"),
        _ => format!("{first} (and {} more writes)", count - 1),
    })
}

/// The kind of an SQL statement, as `INSERT`. The rest may be secret.
pub(super) fn statement(sql: &[u8]) -> String {
    let text = String::from_utf8_lossy(&sql[..sql.len().min(1024)]);
    let mut rest = &*text;
    loop {
        rest = rest.trim_start_matches(|sign: char| sign.is_whitespace() || sign == '(');
        let end = match rest.get(..2) {
            Some("/*") => "*/",
            Some("--") => "\n",
            _ => break,
        };
        rest = rest.split_once(end).map_or("", |(_, rest)| rest);
    }
    match rest.split(|sign: char| !sign.is_ascii_alphabetic()).next() {
        Some(word) if (2..=12).contains(&word.len()) => word.to_ascii_uppercase(),
        Some(_) | None => "a statement".into(),
    }
}

/// The start of a text, without characters that a terminal would obey.
pub(in crate::hold) fn printable(text: &str) -> String {
    let mut shown = String::new();
    for sign in text.chars().take(SHOWN_MAX) {
        match sign {
            '\\' | '\'' | '"' => shown.push(sign),
            _ => shown.extend(sign.escape_debug()),
        }
    }
    shown
        + if text.chars().nth(SHOWN_MAX).is_some() {
            "…"
        } else {
            ""
        }
}

const SHOWN_MAX: usize = 300;
const KEPT_MAX: usize = 100_000;
const WARNINGS_MAX: usize = 20;
