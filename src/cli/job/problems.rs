//! Checks a job's file (`-f FILE`, with the options of `fencegate hold`) for errors that clap or `hold` would find
//! later. Here each error can be reported with its line in the file.

use std::error::Error as _;

use clap::Command;
use clap::builder::Resettable::Reset;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use super::JobCommand;
use super::keys::{self, JobKey, KEYS};
use super::locks::is_name;
use super::setting::{JobSetting, conflicts};
use crate::config::JobFile;
use crate::hold::{HoldError, HoldOptions, checks};

pub(super) fn check_settings<V: JobCommand>(file: &mut JobFile, settings: &[JobSetting]) {
    // A key with an invalid value gives no setting, but it must not be reported as missing too.
    let is_given =
        |key: &JobKey| file.place(&key.name).is_some() || settings.iter().any(|one| one.is(&key.name));
    let lacks_lock = !KEYS.iter().any(|key| key.is_lock_url() && is_given(key));
    let lacks_command = V::takes("command") && !is_given(JobKey::named("command"));
    if lacks_lock {
        file.problem(
            None,
            "the job's file lacks the key \"lock\", as in lock: postgres://job@store/app",
        );
    }
    if lacks_command {
        file.problem(
            None,
            "the job's file lacks the key \"command\", as in command: [./job]",
        );
    }
    let mut parser = keys::parser().mut_args(|flag| flag.required(false).required_unless_present(Reset));
    for setting in settings
        .iter()
        .filter(|one| one.at.is_some() && !one.is("command"))
    {
        let for_clap = clap_problem(&mut parser, setting, settings);
        for message in for_clap.into_iter().chain(hold_problem(setting)) {
            file.problem(setting.at, message);
        }
    }
    for (at, message) in conflicts(settings) {
        file.problem(at, message);
    }
    check_names(file, settings);
}

/// The checks that need all options together. An error that involves only flags is left to `hold`.
pub(super) fn check_options(file: &mut JobFile, settings: &[JobSetting], options: &HoldOptions) {
    let mut report = |names: &[&str], check: fn(&HoldOptions) -> Result<(), HoldError>| {
        let place = |name: &&str| settings.iter().find(|one| one.is(name))?.at;
        if let Some(at) = names.iter().find_map(place)
            && let Err(stop) = check(options)
        {
            file.problem(Some(at), stop.to_string());
        }
    };
    report(&["lock", "barrier", "follow"], checks::locks);
    report(&["grace", "ttl"], checks::times);
    report(&["may_skip"], checks::skippable);
}

/// Lets clap parse this one setting. clap then reports a wrong value, or names the flags that the setting requires.
fn clap_problem(parser: &mut Command, setting: &JobSetting, all: &[JobSetting]) -> Option<String> {
    let error = parser.try_get_matches_from_mut([setting.word()]).err()?;
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(flags))) => {
            let is_needed = |key: &&JobKey| {
                flags
                    .iter()
                    .any(|flag| flag.split(' ').next() == Some(&key.flag_name()))
            };
            let mut needed = KEYS.iter().filter(is_needed);
            let missing = needed.find(|key| !all.iter().any(|one| one.is(&key.name)))?;
            Some(format!(
                "{setting} needs {}; set that too, or remove {setting}",
                missing.name
            ))
        }
        (kind, _) => {
            let why = error.source().map_or(kind.to_string(), ToString::to_string);
            Some(format!("{setting}: {why}"))
        }
    }
}

fn hold_problem(setting: &JobSetting) -> Option<String> {
    let check = match setting.key.name.as_str() {
        "via" => checks::via,
        "catch" => checks::catch,
        "direct" => checks::direct,
        "claim" => checks::claim,
        "header" => checks::header,
        _ => return None,
    };
    check(setting.text()).err().map(|stop| stop.to_string())
}

/// Reports a name whose lock is ambiguous. A name belongs to the URL before it, but top-level keys have no order,
/// neither among themselves nor relative to the flags.
fn check_names(file: &mut JobFile, settings: &[JobSetting]) {
    let urls = Vec::from_iter(settings.iter().filter(|one| one.key.is_lock_url()));
    if let [first, _, ..] = urls[..]
        && let Some(name) = settings
            .iter()
            .find(|one| is_name(one) && one.at.is_some() != first.at.is_some())
    {
        let message =
            format!("{name} can't tell which of the several locks it means; give each lock with its names");
        file.problem(name.at.or(first.at), message);
    }
    let count = |name| settings.iter().filter(|one| one.is(name)).count();
    let is_written = settings.iter().any(|one| one.is("lock_name") && one.at.is_some());
    if let Some(at) = file.place("lock_name").filter(|_| is_written)
        && (count("name") > 1 || count("lock_name") > 1)
    {
        let hint = "give each lock an entry, as in lock: [{ url: URL, name: NAME, lock_name: NAME }]";
        file.problem(Some(at), format!("lock_name at the top is for one lock; {hint}"));
    }
}
