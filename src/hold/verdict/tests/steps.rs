//! A small language for the table tests of the verdict. Each word of a job's description becomes events for the judge.

use super::*;

/// Runs the steps, and returns the verdict. The steps `mute`, `direct` and `reloaded` apply after the job has ended.
pub(super) fn play(is_strict: bool, steps: &str) -> JobVerdict {
    let mut review = run(is_strict, steps).end(!steps.ends_with("mute"));
    if steps.ends_with("direct") {
        review.record_refused_connection("--direct has refused it".into());
    }
    if steps.ends_with("reloaded") {
        review.record_gap(0, ProtectionGap::Reported("the rule only observes".into()));
    }
    review.verdict()
}

pub(super) fn run(is_strict: bool, steps: &str) -> Job {
    let mut job = Job::new(is_strict);
    job.connect(1);
    for words in steps.split("; ") {
        step(&mut job, words);
    }
    job
}

/// Runs one step. An unknown word is taken as the reason of a refusal.
pub(super) fn step(job: &mut Job, words: &str) {
    let (verb, name) = words.split_once(' ').unwrap_or((words, ""));
    if let Some(event) = event(verb, name) {
        return job.record(event);
    }
    if let Some(event) = node_event(verb, name) {
        let what = "the session".into();
        return job.record_at_port(PortEvent::Node { what, event });
    }
    match verb {
        "" | "mute" | "direct" | "reloaded" => {}
        // A whole write with this data, or its first or last part.
        "put" | "start" | "rest" => {
            if verb != "rest" {
                job.record(ConnectionEvent::Sent(write("a")));
                job.record_part(WritePart::Head(WriteFingerprint::of("a")));
            }
            job.record_part(WritePart::Data(name.as_bytes()));
            if verb != "start" {
                job.record_part(WritePart::End);
            }
        }
        // Prepares the statement of "put", or the one with this name. "bind" runs the former in the same request.
        "prepare" => {
            job.record(ConnectionEvent::Sent(JobRequest::setup_request("SET a")));
            let text = if name.is_empty() { "a" } else { name };
            job.record_part(WritePart::Prepared(WriteFingerprint::of(text)));
        }
        "bind" => {
            let effect = write("a").effect;
            job.record(ConnectionEvent::Extended { what: None, effect });
            job.record_part(WritePart::Head(WriteFingerprint::of("a")));
            step(job, &format!("rest {name}"));
        }
        "follow" => job.has_led = false,
        "wait" => _ = job.wait(name.parse().unwrap()),
        "connect" => _ = job.connect(1),
        "node" => _ = job.connect(name.parse().unwrap()),
        "login" => {
            job.record(ConnectionEvent::Sent(JobRequest::new("the login".into(), false)));
            job.record(ConnectionEvent::LogsIn {
                database: JobRequestTarget::named(name.as_bytes()),
                effect: RequestEffect::SetupRequest,
            });
        }
        "done" => job.answer(RequestOutcome::Done),
        "queued" => job.answer(RequestOutcome::Uncommitted),
        "declined" => job.answer(RequestOutcome::StoreError),
        "unavailable" => job.answer(RequestOutcome::Unavailable),
        "unmatched" => job.pass(Some(FencingStatus::Unmatched)),
        "unread" => job.pass(Some(FencingStatus::Unread)),
        "no-gate" => job.pass(None),
        "plain" => {
            job.pass(Some(FencingStatus::Ok));
            let what = "the session".into();
            job.record(ConnectionEvent::Plain {
                what,
                has_begun: false,
            });
        }
        "dropped" => job.record_at_port(PortEvent::Dropped {
            what: "PUT /a".into(),
        }),
        "break" => job.cut(false),
        "reset" => job.cut(true),
        reason => {
            assert!(GateRefusal::read(reason).reason.is_some(), "{reason} is no step");
            job.refuse(reason);
        }
    }
}

fn event(verb: &str, name: &str) -> Option<ConnectionEvent> {
    let with = |effect| {
        ConnectionEvent::Sent(JobRequest {
            effect,
            ..write(name)
        })
    };
    let closed = |is_by_client| {
        ConnectionEvent::Closed(Some(RelayEnd {
            is_by_client,
            is_broken: false,
        }))
    };
    Some(match verb {
        "write" => ConnectionEvent::Sent(write(name)),
        "unsure" => with(RequestEffect::Unknown(WriteFingerprint::of(name))),
        "pop" => with(RequestEffect::Pop(WriteFingerprint::of(name))),
        "folder" => with(RequestEffect::NewFolder(WriteFingerprint::of(name))),
        "get" => ConnectionEvent::Sent(read().with(
            RequestEffect::Read,
            Some(JobRequestTarget::named(name.as_bytes())),
        )),
        "read" => ConnectionEvent::Sent(read()),
        "prelude" => ConnectionEvent::Sent(JobRequest::setup_request("BEGIN")),
        "commit" => ConnectionEvent::Sent(JobRequest::new("COMMIT".into(), false)),
        "run" => ConnectionEvent::Command(WriteFingerprint::of(name)),
        "answering" => ConnectionEvent::ResponseBegan,
        "exists" => ConnectionEvent::PathExists,
        "is-write" => ConnectionEvent::IsWrite(write(name).effect),
        "is-read" => ConnectionEvent::IsRead,
        "exempt" => ConnectionEvent::Exempt,
        "no-session" => ConnectionEvent::Finished(RequestOutcome::StoreRefusedLogin),
        "wrong-login" => ConnectionEvent::Finished(RequestOutcome::WrongLogin("no such user".into())),
        "unsent" => ConnectionEvent::Unsent,
        "roll-back" => ConnectionEvent::RolledBack,
        "abort" => ConnectionEvent::Aborted,
        "goodbye" => ConnectionEvent::Goodbye,
        "leave" => ConnectionEvent::ClientEnded,
        "send" => ConnectionEvent::BytesSent,
        "receive" => ConnectionEvent::BytesReceived,
        "client-closes" => closed(true),
        "gate-closes" => closed(false),
        "alive" => ConnectionEvent::Probed { is_store_alive: true },
        "dead" => ConnectionEvent::Probed {
            is_store_alive: false,
        },
        _ => return None,
    })
}

fn node_event(verb: &str, reason: &str) -> Option<NodeEvent> {
    Some(match verb {
        "asked" => NodeEvent::Asked,
        "late" => NodeEvent::Late,
        "opened" => NodeEvent::Opened,
        "node-refused" => NodeEvent::Refused(refused(reason)),
        _ => return None,
    })
}
