//! Merges a job's file (`-f FILE`) with the flags on the command line. That file holds the options of `fencegate hold`
//! and the command to run. A flag overrides the key of the same name. This also adds the defaults that apply only with
//! a file, such as `strict`.

use std::path::Path;

use super::keys::{JobKey, KEYS, KeyShape};
use super::setting::JobSetting;
use super::{JobCommand, environment, keys_of, options_of, problems};
use crate::base::url::UrlParts;
use crate::cli::error::CliError;
use crate::config::{JobFile, PlacedValue};
use crate::hold::{HoldOptions, checks};

pub(super) fn options<V: JobCommand>(path: &Path, flags: &[JobSetting]) -> Result<HoldOptions, CliError> {
    let names = Vec::from_iter(KEYS.iter().map(|key| key.name.as_str()));
    let mut file = JobFile::open(path, &names)?;
    let folder = environment::enter_folder_of(path)?;
    if !has(flags, "env_file") && file.place("env_file").is_some() {
        match file.path("env_file") {
            Some(written) => environment::load(&folder.join(written.value))?,
            // Stop here. Without the file's variables, the other keys would get misleading errors.
            None => file.check()?,
        }
    }
    let mut settings = with_flags::<V>(&mut file, flags);
    add_defaults(&mut settings, &file);
    problems::check_settings::<V>(&mut file, &settings);
    file.check()?;
    let options = options_of::<V>(&settings)?;
    problems::check_options(&mut file, &settings, &options);
    file.check()?;
    Ok(options)
}

/// The file's settings that no flag overrides, and then the flags.
fn with_flags<V: JobCommand>(file: &mut JobFile, flags: &[JobSetting]) -> Vec<JobSetting> {
    let mut settings = Vec::new();
    // A key that a flag replaces is not read, so its variables needn't be set.
    let is_read = |key: &&JobKey| key.shape() == KeyShape::Pairs || !has(flags, &key.name);
    for key in keys_of::<V>()
        .filter(|key| key.name != "env_file")
        .filter(is_read)
    {
        // The command is the last key, so each `via` is known by then.
        let vias = settings.iter().chain(flags).filter(|one| one.is("via"));
        let set_later = Vec::from_iter(
            vias.map(JobSetting::pair_name)
                .chain(checks::own_variables().map(|name| -> &str { name })),
        );
        let mut written = read(file, key, &set_later);
        written.retain(|one| V::takes(&one.key.name) && !flags.iter().any(|flag| overrides(flag, one)));
        settings.extend(written);
    }
    settings.extend_from_slice(flags);
    settings
}

/// Reads one key. `set_later` names the variables that `hold` sets only when it starts the command.
fn read(file: &mut JobFile, key: &'static JobKey, set_later: &[&str]) -> Vec<JobSetting> {
    let name = &key.name;
    let values = match key.shape() {
        KeyShape::Switch => Vec::from_iter(file.enabled_flag(name).map(|at| PlacedValue {
            at,
            value: String::new(),
        })),
        KeyShape::Word(words) => Vec::from_iter(file.word(name, &words)),
        KeyShape::One => Vec::from_iter(file.one(name)),
        KeyShape::Several => file.several(name),
        KeyShape::Pairs => file.pairs(name),
        KeyShape::Command => file.command(name, set_later),
        KeyShape::Locks => return read_locks(file, key),
    };
    Vec::from_iter(values.into_iter().map(|value| JobSetting::of_file(key, value)))
}

/// Reads the key `lock`. Each URL comes before its names, as on the command line.
fn read_locks(file: &mut JobFile, key: &'static JobKey) -> Vec<JobSetting> {
    let of = |name| move |value| JobSetting::of_file(JobKey::named(name), value);
    let mut settings = Vec::new();
    for entry in file.locks(&key.name) {
        settings.push(JobSetting::of_file(key, entry.url));
        settings.extend(entry.names.into_iter().map(of("name")));
        settings.extend(entry.lock_name.map(of("lock_name")));
    }
    for name in ["name", "lock_name"] {
        if let Some(at) = file.place(name).filter(|_| settings.len() > 1) {
            let hint = "put it into its lock's entry, as in lock: [{ url: URL, name: NAME }]";
            file.problem(
                Some(at),
                format!("{name} at the top is only for a lock that is one URL; {hint}"),
            );
        }
    }
    settings
}

fn overrides(flag: &JobSetting, written: &JobSetting) -> bool {
    match flag.is(&written.key.name) {
        // A `--via` replaces only the entry of the same name. Otherwise the job would reach the other stores
        // directly.
        true => flag.key.shape() != KeyShape::Pairs || flag.pair_name() == written.pair_name(),
        // A flag removes a key that it conflicts with. But a lock in the file gives way only to another lock.
        false => flag.conflicts_with(written) && (flag.key.is_lock_url() || !written.key.is_lock_url()),
    }
}

/// Adds the defaults of a job's file. A default is skipped if its key is set, even to `false`, or if a setting
/// excludes it.
fn add_defaults(settings: &mut Vec<JobSetting>, file: &JobFile) {
    let add = |settings: &mut Vec<JobSetting>, name: &str, value: &str| {
        let default = JobSetting::of_flag(JobKey::named(name), value);
        let is_excluded = settings.iter().any(|one| one.conflicts_with(&default));
        if file.place(name).is_none() && !has(settings, name) && !is_excluded {
            settings.push(default);
        }
    };
    if has(settings, "via") || has(settings, "catch") {
        add(settings, "strict", "");
        if has(settings, "strict") {
            add(settings, "exact", "");
        }
    }
    add(settings, "no_via", "");
    if !settings.iter().any(needs_short_ttl) {
        add(settings, "ttl", "60s");
    }
}

/// Whether this lock must keep the short default ttl. ZooKeeper ends a session after 40 s, unless it is set up for
/// more. An `exec:` lock checks its leadership four times in each ttl, so a longer ttl would let a deposed leader run
/// on for longer.
fn needs_short_ttl(setting: &JobSetting) -> bool {
    let url = setting.text();
    let is_zookeeper = UrlParts::split(url).is_some_and(|parts| parts.family() == "zookeeper");
    setting.key.is_lock_url() && (is_zookeeper || url.starts_with("exec:"))
}

fn has(settings: &[JobSetting], name: &str) -> bool {
    settings.iter().any(|setting| setting.is(name))
}
