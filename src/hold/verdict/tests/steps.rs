//! Plays a job whose steps are given as words.

use super::*;

/// `mute`, `direct` and `reloaded` are about the time after the job.
pub(super) fn play(is_strict: bool, steps: &str) -> Verdict {
    let mut review = run(is_strict, steps).end(!steps.ends_with("mute"));
    if steps.ends_with("direct") {
        review.note_refused_connection("--direct has refused it".into());
    }
    if steps.ends_with("reloaded") {
        review.note_gap(0, Gap::Reported("the rule only observes".into()));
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

/// Any other word is the reason of a refusal.
pub(super) fn step(job: &mut Job, words: &str) {
    let (verb, name) = words.split_once(' ').unwrap_or((words, ""));
    if let Some(event) = event(verb, name) {
        return job.note(event);
    }
    if let Some(event) = node_event(verb, name) {
        let what = "the session".into();
        return job.note_at_port(PortEvent::Node { what, event });
    }
    match verb {
        "" | "mute" | "direct" | "reloaded" => {}
        // A whole write with this data, or its first or last part.
        "put" | "start" | "rest" => {
            if verb != "rest" {
                job.note(Event::Sent(write("a")));
                job.note_part(Part::Head(Fingerprint::of("a")));
            }
            job.note_part(Part::Data(name.as_bytes()));
            if verb != "start" {
                job.note_part(Part::End);
            }
        }
        // Prepares the statement of "put", or the one with this name. "bind" runs the former in the same request.
        "prepare" => {
            job.note(Event::Sent(Request::prelude("SET a")));
            let text = if name.is_empty() { "a" } else { name };
            job.note_part(Part::Prepared(Fingerprint::of(text)));
        }
        "bind" => {
            let effect = write("a").effect;
            job.note(Event::Extended { what: None, effect });
            job.note_part(Part::Head(Fingerprint::of("a")));
            step(job, &format!("rest {name}"));
        }
        "follow" => job.has_led = false,
        "wait" => _ = job.wait(name.parse().unwrap()),
        "connect" => _ = job.connect(1),
        "node" => _ = job.connect(name.parse().unwrap()),
        "login" => {
            job.note(Event::Sent(Request::new("the login".into(), false)));
            job.note(Event::LogsIn {
                database: Target::named(name.as_bytes()),
                effect: Effect::Prelude,
            });
        }
        "done" => job.answer(Outcome::Done),
        "queued" => job.answer(Outcome::Uncommitted),
        "declined" => job.answer(Outcome::Declined),
        "unavailable" => job.answer(Outcome::Unavailable),
        "unmatched" => job.pass(Some(Fencing::Unmatched)),
        "unread" => job.pass(Some(Fencing::Unread)),
        "no-gate" => job.pass(None),
        "plain" => {
            job.pass(Some(Fencing::Ok));
            let what = "the session".into();
            job.note(Event::Plain {
                what,
                has_begun: false,
            });
        }
        "dropped" => job.note_at_port(PortEvent::Dropped {
            what: "PUT /a".into(),
        }),
        "break" => job.cut(false),
        "reset" => job.cut(true),
        reason => {
            assert!(Refusal::read(reason).reason.is_some(), "{reason} is no step");
            job.refuse(reason);
        }
    }
}

fn event(verb: &str, name: &str) -> Option<Event> {
    let with = |effect| {
        Event::Sent(Request {
            effect,
            ..write(name)
        })
    };
    let closed = |is_by_client| {
        Event::Closed(Some(End {
            is_by_client,
            is_broken: false,
        }))
    };
    Some(match verb {
        "write" => Event::Sent(write(name)),
        "unsure" => with(Effect::Unknown(Fingerprint::of(name))),
        "pop" => with(Effect::Pop(Fingerprint::of(name))),
        "folder" => with(Effect::NewFolder(Fingerprint::of(name))),
        "get" => Event::Sent(read().with(Effect::Read, Some(Target::named(name.as_bytes())))),
        "read" => Event::Sent(read()),
        "prelude" => Event::Sent(Request::prelude("BEGIN")),
        "commit" => Event::Sent(Request::new("COMMIT".into(), false)),
        "run" => Event::Command(Fingerprint::of(name)),
        "answering" => Event::AnswerBegan,
        "exists" => Event::PathExists,
        "is-write" => Event::IsWrite(write(name).effect),
        "is-read" => Event::IsRead,
        "exempt" => Event::Exempt,
        "no-session" => Event::Finished(Outcome::NoSession),
        "wrong-login" => Event::Finished(Outcome::WrongLogin("no such user".into())),
        "unsent" => Event::Unsent,
        "roll-back" => Event::RolledBack,
        "abort" => Event::Aborted,
        "goodbye" => Event::Goodbye,
        "leave" => Event::ClientEnded,
        "send" => Event::BytesSent,
        "receive" => Event::BytesReceived,
        "client-closes" => closed(true),
        "gate-closes" => closed(false),
        "alive" => Event::Probed { is_store_alive: true },
        "dead" => Event::Probed {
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
