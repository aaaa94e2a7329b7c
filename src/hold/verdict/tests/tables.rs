//! Table tests of the verdict. Each row has a job's steps and the expected verdict. [`step`] defines the words.

use super::steps::{play, run, step};
use super::*;

#[test]
fn a_refusal_for_the_token_counts_with_and_without_strict() {
    for is_strict in [false, true] {
        check(
            is_strict,
            &[
                (
                    "write a1; stale-token",
                    "refuted: the gate refused SET a1 at $STORE: stale-token",
                ),
                ("write a1; wrong-lock; write a1; done", "refuted: wrong-lock"),
                (
                    "write a1; stale-token; write a2; stale-token",
                    "refuted: SET a1 at $STORE: stale-token (and 1 more write)",
                ),
                (
                    "write a1; reset",
                    "refuted: the gate reset the connection of SET a1",
                ),
                (
                    "write a1; reset; connect; write a2; done",
                    "refuted: the gate reset",
                ),
                (
                    "write a1; reset; connect; write a1; draining",
                    "refuted: the gate reset",
                ),
                (
                    "write a1; reset; connect; write a2; stale-token",
                    "refuted: the gate refused SET a2",
                ),
                ("dropped", "refuted: was not forwarded"),
                ("read; done; direct", "refuted: --direct"),
            ],
        );
    }
}

#[test]
fn an_exempt_request_is_no_evidence_and_repeats_only_itself() {
    check(
        true,
        &[
            (
                "write a1; exempt; done; read; exempt; done",
                "unknown: action: pass",
            ),
            ("write a1; exempt; done; write a2; done", "shown"),
            (
                "read; done; write a1; draining; write a2; exempt; done",
                "refuted: SET a1",
            ),
            ("read; done; write a1; draining; write a1; exempt; done", "shown"),
        ],
    );
}

#[test]
fn the_gate_says_whether_a_request_is_a_write() {
    check(
        true,
        &[
            ("read; done; read; is-write a1; draining", "refuted: "),
            ("read; done; read; is-write a1; draining; write a1; done", "shown"),
            ("read; done; write a1; is-read; draining", "shown"),
            ("write a1; draining; write a1; is-read; done", "refuted: SET a1"),
            ("write a1; break; connect; write a1; is-read; done", "shown"),
        ],
    );
}

#[test]
fn without_strict_nothing_else_changes_the_exit_code() {
    let rows = [
        "write a1; done",
        "write a1; draining",
        "write a1; unmatched-write",
        "write a1; break",
        "write a1",
        "read; stale-token",
        "read; reset",
        "write a1; reset; connect; write a1; declined",
        "write a1; leave; reset",
        "write a1; answering; reset",
        "unmatched",
        "",
    ];
    for steps in rows {
        let verdict = play(false, steps);
        assert_eq!(verdict, JobVerdict::Unknown(VerdictCause::NotStrict), "{steps}");
        assert_eq!(verdict.objection(false), None);
    }
}

#[test]
fn success_needs_a_response_of_the_store_behind_a_fence() {
    check(
        true,
        &[
            ("write a1; done", "shown"),
            ("read; done", "shown"),
            ("read; answering", "shown"),
            ("write a1; declined", "shown"),
            ("", "unknown: no gate has confirmed"),
            ("prelude; done", "unknown: no request at $STORE has gone through"),
            ("read; draining", "unknown: no request at $STORE has gone through"),
            (
                "write a1; done; unmatched",
                "unknown: without a fence: a request: no rule matches",
            ),
            ("write a1; done; no-gate", "unknown: the address is no gate"),
            (
                "write a1; done; unread",
                "unknown: reads the token in another place",
            ),
            (
                "write a1; done; reloaded",
                "unknown: at $STORE, the rule only observes",
            ),
            ("follow", "shown"),
            ("follow; unread", "shown"),
            ("follow; prelude; draining", "shown"),
            ("follow; write a1; draining", "refuted: SET a1"),
        ],
    );
}

#[test]
fn a_route_without_a_connection_is_a_doubt() {
    for (kind, wanted) in [
        (RouteKind::Via, "has sent nothing to B"),
        (RouteKind::Catch, "B has caught no connection"),
    ] {
        let mut job = Job::new(true);
        job.judge.add_route("B".into(), kind, 1, true);
        job.connect(1);
        job.record(ConnectionEvent::Sent(write("a1")));
        job.answer(RequestOutcome::Done);
        assert_is(&job.end(true).verdict(), &format!("unknown: {wanted}"), "");
    }
}

#[test]
fn a_route_may_be_skipped_only_by_a_job_that_never_connects() {
    for (connects, wanted) in [(false, "shown"), (true, "unknown: no gate has confirmed")] {
        let mut job = Job::new(true);
        if connects {
            job.connect(1);
        }
        let mut review = job.end(true);
        review.allow_unused(0);
        assert_is(&review.verdict(), wanted, "");
    }
}

#[test]
fn a_failed_write_is_missing_until_it_is_repeated() {
    check(
        true,
        &[
            (
                "write a1; draining",
                "refuted: SET a1 at $STORE has failed, and was not repeated: draining",
            ),
            ("write a1; draining; write a1; done", "shown"),
            ("write a1; draining; write a1; declined", "shown"),
            ("write a1; draining; write a1; unavailable", "refuted: SET a1"),
            ("write a1; draining; write a2; done", "shown"),
            ("write a1; draining; write a2; done; write b1; done", "shown"),
            ("write a1; draining; write a2; done; mute", "refuted: SET a1"),
            ("write a1; draining; write a2; declined", "refuted: SET a1"),
            ("write a1; draining; write b1; done", "refuted: SET a1"),
            (
                "write a1; draining; write b1; draining; write a2; done",
                "refuted: SET b1",
            ),
            ("write a1; draining; read; done", "refuted: SET a1"),
            ("write a2; done; write a1; draining", "refuted: SET a1"),
            ("write a1; write a2; draining; done", "refuted: SET a1"),
            ("write a1; write a2; leave; draining; done", "shown"),
            (
                "write a1; unmatched-write; write a2; done",
                "refuted: unmatched-write",
            ),
            (
                "read; done; write a1; break",
                "unknown: its connection has ended too early",
            ),
            (
                "read; done; write a1",
                "unknown: its connection has ended too early",
            ),
            ("write a1; upstream-failed; write a2; done", "unknown: SET a1"),
            ("write a1; break; connect; write a1; done", "shown"),
            ("write a1; connect; write a1; done", "shown"),
            ("write a1; done; read; break", "shown"),
            ("write a1; done; pop a2; break", "shown"),
            ("write a1; done; pop a2; draining", "refuted: SET a2"),
            (
                "read; done; pop a2; upstream-unreachable; pop a2; leave; break",
                "shown",
            ),
            (
                "read; done; pop a2; reset; connect; pop a2; leave; break",
                "shown",
            ),
            (
                "read; done; pop a2; reset; connect; pop a2; reset",
                "refuted: the gate reset",
            ),
            (
                "read; done; pop a2; reset; connect; pop a2; stale-token",
                "refuted: the gate refused",
            ),
            (
                "read; done; write a1; draining; pop a2; leave; break",
                "refuted: SET a1",
            ),
            ("folder a; unmatched-write; write a/1; exists; done", "shown"),
            (
                "folder b; unmatched-write; write a/1; exists; done",
                "refuted: SET b",
            ),
        ],
    );
}

#[test]
fn a_statement_that_may_write_is_missing_like_a_write_but_repeats_only_itself() {
    check(
        true,
        &[
            ("unsure a1; done", "shown"),
            ("read; done; unsure a1; break", "unknown: SET a1"),
            ("unsure a1; break; connect; unsure a1; done", "shown"),
            ("write a1; draining; unsure a2; done", "refuted: SET a1"),
            (
                "write a1; draining; connect; login a; done; unsure a2; queued; commit; done",
                "refuted: SET a1",
            ),
            (
                "write a1; draining; connect; login a; done; unsure a2; queued; write a3; queued; commit; done",
                "shown",
            ),
        ],
    );
}

#[test]
fn a_write_in_a_transaction_counts_at_its_commit() {
    check(
        true,
        &[
            ("write a1; queued; commit; done", "shown"),
            ("write a1; queued; commit; draining", "refuted: SET a1"),
            ("write a1; queued; commit; break", "unknown: SET a1"),
            ("write a1; queued; break", "unknown: SET a1"),
            ("write a1; queued; goodbye; break", "shown"),
            ("write a1; queued; roll-back; break", "shown"),
            (
                "write a1; draining; write a1; queued; roll-back; commit; done",
                "refuted: SET a1",
            ),
            ("write a1; draining; write a1; queued; commit; done", "shown"),
            ("read; draining; write a1; queued; abort", "refuted: SET a1"),
            ("write a1; queued; read; unavailable; abort", "shown"),
            (
                "login a; done; write b1; draining; connect; login a; done; write c1; done",
                "shown",
            ),
            (
                "login a; done; write b1; write b2; write b3; queued; break; \
                 connect; login a; done; write b1; write b2; write b3; queued; queued; queued; commit; done",
                "shown",
            ),
            (
                "login a; done; write b1; write b2; write b3; queued; break; \
                 connect; login a; done; write b1; write b2; queued; queued; commit; done",
                "unknown: SET b3",
            ),
            (
                "login a; done; write b1; break; connect; login b; done; write b1; done",
                "unknown: SET b1",
            ),
        ],
    );
}

#[test]
fn a_failed_setup_request_stands_for_the_write_that_may_have_followed() {
    check(
        true,
        &[
            ("read; done; prelude; draining", "refuted: BEGIN"),
            ("prelude; draining; read; done", "shown"),
            ("prelude; draining; break; connect; write b1; done", "shown"),
            ("prelude; draining; break; connect; read; done", "refuted: BEGIN"),
            ("prelude; draining; break; node 2; read; done", "shown"),
            ("read; done; node 2; prelude; draining", "shown"),
            (
                "prelude; not-allowed; break; connect; write a1; done",
                "refuted: BEGIN",
            ),
            ("read; done; prelude; leave; break", "shown"),
            (
                "read; done; prelude; wait 800; leave; break",
                "refuted: the client has left before the answer",
            ),
            ("read; done; connect; login a; no-session; break", "shown"),
            (
                "run x; prelude; prelude; upstream-unreachable; break; connect; run x; read; done",
                "shown",
            ),
            (
                "run x; prelude; write a1; upstream-unreachable; break; connect; run x; read; done",
                "unknown: SET a1",
            ),
            ("read; done; unsent; break", "unknown: a request"),
            (
                "run x; prelude; upstream-unreachable; break; connect; run x; read; done",
                "shown",
            ),
            (
                "run x; prelude; upstream-unreachable; break; connect; run y; read; done",
                "refuted: BEGIN",
            ),
        ],
    );
}

#[test]
fn the_last_bytes_of_plain_tcp_need_a_response_or_a_store_that_is_alive() {
    check(
        true,
        &[
            ("plain; send; receive; break", "shown"),
            ("plain; send; client-closes", "shown"),
            ("plain; send; wait 300; client-closes; alive", "shown"),
            (
                "plain; send; wait 300; client-closes; dead",
                "unknown: the session",
            ),
            ("plain; send; receive; send; gate-closes; alive", "shown"),
            ("plain; send; receive; send; gate-closes", "unknown: the session"),
            ("plain; send; receive; send; break", "unknown: the session"),
            ("plain; send; receive; send", "unknown: the session"),
            ("plain; send; break; connect; plain; send; receive", "shown"),
            (
                "plain; send; receive; connect; plain; break",
                "unknown: the session",
            ),
        ],
    );
}

#[test]
fn a_caught_session_counts_if_the_gate_or_each_node_has_failed() {
    check(
        false,
        &[
            ("asked", "refuted: the gate has not answered the session"),
            ("asked; opened; asked", "unknown: only under --strict"),
            (
                "opened; asked; late",
                "refuted: the gate has not answered the session",
            ),
            (
                "asked; node-refused upstream-unreachable",
                "refuted: the session has failed",
            ),
            (
                "opened; node-refused upstream-unreachable",
                "unknown: only under --strict",
            ),
            (
                "opened; node-refused draining",
                "refuted: the session has failed: draining",
            ),
            ("node-refused draining; opened", "unknown: only under --strict"),
            (
                "node-refused stale-token; opened",
                "refuted: the gate refused the session",
            ),
        ],
    );
}

#[test]
fn a_refused_login_is_a_warning_only_if_its_request_never_gets_in() {
    const WARNING: &str = "the gate has refused a login: no such user";
    // The steps, and whether the warning comes at once, or after the job.
    let rows = [
        ("write a1; wrong-login; write a1; done", false, false),
        (
            "write a1; wrong-login; write a1; wrong-login; write a1; declined",
            false,
            false,
        ),
        (
            "write a1; wrong-login; write a1; done; wait 9000; write a1; wrong-login; write a1; done",
            false,
            false,
        ),
        ("write a1; wrong-login", false, true),
        ("get a?push; wrong-login; get a?fetch; done", false, true),
        ("write a1; wrong-login; write a2; done", false, true),
        (
            "write a1; wrong-login; wait 5000; write a2; wrong-login; write a3; wrong-login",
            true,
            false,
        ),
    ];
    for (steps, is_at_once, is_later) in rows {
        let mut job = run(false, steps);
        assert_eq!(
            job.warnings,
            Vec::from_iter(is_at_once.then_some(WARNING)),
            "{steps}"
        );
        let later: Vec<_> = job.end(true).warnings(false).collect();
        assert_eq!(
            later,
            Vec::from_iter(is_later.then(|| format!("$STORE: {WARNING}"))),
            "{steps}"
        );
    }
    let rows = [
        ("write a1; wrong-login; write a1; done", "shown"),
        ("write a1; wrong-login; write a2; done", "refuted: the login was"),
    ];
    check(true, &rows);
}

#[test]
fn a_failed_job_learns_of_a_lost_write_or_of_its_last_error() {
    let rows = [
        (
            true,
            "write a1; break; connect; read; done",
            Some("SET a1 at $STORE has failed"),
        ),
        (
            false,
            "write a1; stale-token; read; done",
            Some("the gate refused SET a1"),
        ),
        (
            false,
            "read; draining",
            Some("its last request at $STORE has failed: draining"),
        ),
        (false, "read; draining; read; declined", None),
        (true, "write a1; done; unmatched", None),
    ];
    for (is_strict, steps, wanted) in rows {
        let cause = run(is_strict, steps)
            .end(true)
            .cause_of_failure()
            .map(|cause| cause.to_string());
        assert_eq!(cause.is_some(), wanted.is_some(), "{steps}: {cause:?}");
        assert!(
            cause.unwrap_or_default().contains(wanted.unwrap_or_default()),
            "{steps}"
        );
    }
}

#[test]
fn more_failed_writes_than_can_be_kept_are_no_success() {
    let mut job = Job::new(true);
    job.connect(1);
    for number in 0..=repetitions::KEPT_MAX {
        job.record(ConnectionEvent::Sent(write(&format!("a{number}"))));
        job.record(ConnectionEvent::Finished(RequestOutcome::Failed(
            RequestFailure::timed_out(),
        )));
    }
    job.record(ConnectionEvent::Sent(write("a")));
    job.answer(RequestOutcome::Done);
    assert_is(&job.end(true).verdict(), "unknown: more than 100000 writes", "");
}

#[test]
fn under_exact_only_the_same_write_repeats_a_failed_one() {
    const MISSING: &str = "refuted: --exact needs each write: SET a at $STORE has failed";
    let rows = [
        ("put x; draining; put x; done", "shown"),
        ("put x; draining; put y; done", MISSING),
        ("put x; done; put x; draining; put y; done", MISSING),
        ("put x; draining; put x; draining; put x; done", "shown"),
        ("put x; put x; draining; draining; put x; done", MISSING),
        (
            "put x; put x; draining; draining; put x; done; put x; done",
            "shown",
        ),
        ("put x; put x; break; connect; put x; done", "unknown: --exact"),
        ("put x; connect; put x; connect; put x; done", "shown"),
        (
            "put x; queued; put y; queued; commit; draining; put x; done",
            MISSING,
        ),
        ("start x; draining; put xy; done", "shown"),
        ("start x; draining; put yy; done", MISSING),
        ("start x; draining; rest y; put xz; done", MISSING),
        ("start x; draining; rest y; connect; run b; put xy; done", "shown"),
        (
            "run a; start x; draining; break; connect; run b; put xy; done",
            MISSING,
        ),
        ("start x; connect; put xy; done", "shown"),
        ("put xy; draining; start x; draining; put xy; done", "shown"),
        ("prepare; draining; put x; done", "shown"),
        ("prepare b; draining; put x; done", MISSING),
        (
            "put y; done; prepare b; break; connect; put x; done",
            "unknown: --exact",
        ),
        ("prepare b; draining; prepare b; done; put x; done", "shown"),
        ("prepare b; done; put x; done; break", "shown"),
        ("prepare b; queued; put x; draining; put x; done", "shown"),
        (
            "run a; prepare; bind x; draining; break; connect; run b; put x; done",
            "shown",
        ),
        (
            "run a; login a; draining; break; connect; run a; login a; done; put x; done",
            "shown",
        ),
        (
            "run a; login a; draining; break; connect; run b; login a; done; put x; done",
            "refuted: the login",
        ),
    ];
    for (steps, wanted) in rows {
        let mut job = Job::with(Strictness::Exact);
        job.connect(1);
        steps.split("; ").for_each(|words| step(&mut job, words));
        assert_is(&job.end(true).verdict(), wanted, steps);
        let review = run(true, steps).end(true);
        assert_eq!(review.verdict(), JobVerdict::Shown, "{steps}");
        assert_eq!(
            review.unrepeated().count(),
            usize::from(wanted != "shown"),
            "{steps}"
        );
    }
}

#[test]
fn under_exact_a_repetition_of_unseen_values_keeps_the_verdict_and_gives_a_warning() {
    for (steps, warnings) in [
        ("prepare; draining; put x; done", 1),
        ("start x; draining; put xy; done", 1),
        ("start x; draining; put x; done", 0),
        ("prepare; bind x; draining; put x; done", 0),
        ("put x; draining; put x; done", 0),
    ] {
        let mut job = Job::with(Strictness::Exact);
        job.connect(1);
        steps.split("; ").for_each(|words| step(&mut job, words));
        let review = job.end(true);
        assert_eq!(review.verdict(), JobVerdict::Shown, "{steps}");
        assert_eq!(review.assumptions().count(), warnings, "{steps}");
        assert_eq!(run(true, steps).end(true).assumptions().count(), 0, "{steps}");
    }
}

#[test]
fn under_exact_a_failed_transaction_with_more_writes_than_can_be_kept_is_no_success() {
    let mut job = Job::with(Strictness::Exact);
    job.connect(1);
    job.record(ConnectionEvent::Sent(write("a")));
    // The later write repeats all of these that are kept.
    for _ in 0..repetitions::KEPT_MAX {
        job.record_part(WritePart::Head(WriteFingerprint::of("a")));
    }
    for words in ["put x", "queued", "draining", "put y", "done"] {
        step(&mut job, words);
    }
    assert_is(
        &job.end(true).verdict(),
        "unknown: more than hold can compare",
        "",
    );
}

#[test]
fn a_connection_is_forgotten_when_it_is_over() {
    let mut job = Job::new(true);
    let id = job.connect(1);
    for word in ["plain", "send", "gate-closes"] {
        step(&mut job, word);
    }
    assert!(job.judge.connection(id).unwrap().needs_probe());
    step(&mut job, "alive");
    assert!(job.judge.connection(id).is_none());
}

#[test]
fn a_text_of_the_job_stays_text() {
    assert_is(
        &play(true, "write a\x1b[2J\n; draining"),
        r"refuted: SET a\u{1b}[2J\n at",
        "",
    );
    assert_is(
        &play(false, "write a\x1b[2J\n; reset"),
        r"refuted: SET a\u{1b}[2J\n at",
        "",
    );
}

fn check(is_strict: bool, rows: &[(&str, &str)]) {
    for (steps, wanted) in rows {
        assert_is(&play(is_strict, steps), wanted, steps);
    }
}

/// `wanted` has the kind of the verdict, and a part of its cause.
fn assert_is(verdict: &JobVerdict, wanted: &str, steps: &str) {
    let (kind, cause) = match verdict {
        JobVerdict::Shown => ("shown", String::new()),
        JobVerdict::Refuted(cause) => ("refuted", cause.to_string()),
        JobVerdict::Unknown(cause) => ("unknown", cause.to_string()),
    };
    let (wanted_kind, words) = wanted.split_once(": ").unwrap_or((wanted, ""));
    assert!(
        kind == wanted_kind && cause.contains(words),
        "{steps}: {kind}: {cause}"
    );
}
