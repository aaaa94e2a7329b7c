//! `fencegate init --service`: the methods of [`ConfigDraft`] (the configuration that `init` is building) for a gate
//! that runs as the systemd unit `packaging/fencegate.service`. This file has the unit's paths, and writes the *job's
//! file*. `fencegate hold -f` reads that file to learn which command (the job) to run under which lock.

use super::steps::{CHOOSE_LOCK, LOCK_ELSEWHERE};
use super::{ConfigDraft, Yaml, shell_quote};

/// The unit's configuration.
pub(crate) const UNIT_FILE: &str = "/etc/fencegate/fencegate.yaml";
/// The unit's `EnvironmentFile`.
pub(crate) const UNIT_VARIABLES: &str = "/etc/default/fencegate";
pub(crate) const UNIT_MARKS: &str = "/var/lib/fencegate/marks";
pub(crate) const UNIT_LOG: &str = "/var/log/fencegate/fencegate.log";

impl ConfigDraft {
    /// Whether `init` writes a job's file. It writes none for a job that the configuration has already, because
    /// that job has further stores. With `--guard` there is no job.
    pub(crate) fn has_job_file(&self) -> bool {
        self.options.is_for_unit && self.options.guards.is_empty() && !self.is_known_job
    }

    /// The name of the job's file without its extension. No lock name can make it look like a path or an option.
    pub(crate) fn job_stem(&self) -> String {
        let name = self.lock_name().replace(['/', ':'], "-");
        match name.trim_start_matches(['-', '.']) {
            "" => "job".into(),
            name => name.into(),
        }
    }

    pub(crate) fn job_file_name(&self) -> String {
        self.job_stem() + ".yaml"
    }

    /// The text of the job's file. Only the user knows the job's schedule, so the keys for a timer are comments.
    pub(crate) fn job_file(&self) -> String {
        let value = |text: &str| Yaml::from(text).to_flow_text();
        let lock = match &self.steps.lock {
            Some(lock) => value(&lock.url),
            None => "${LOCK_URL}   # write the URL here, or set this variable for the job".into(),
        };
        let env_file = match &self.env_file {
            Some(file) => format!("env_file: {}", value(file)),
            None => format!("# env_file: {}.env", self.job_stem()),
        };
        let lease = self.steps.lock.as_ref().map_or("", |_| LEASE_KEY_COMMENT);
        format!(
            "# {}\n\
             lock: {lock}\n\
             name: {}\n\
             {env_file}   # the job's passwords, as NAME=VALUE\n\
             via:\n{}\
             command: {}   # it runs in this file's folder\n\
             {TIMER_KEYS_COMMENT}{lease}",
            self.job_file_name(),
            value(self.lock_name()),
            self.via_entries("  "),
            self.command(),
        )
    }

    fn via_entries(&self, indent: &str) -> String {
        let proxy = self.steps.proxy.iter().map(|proxy| ("http_proxy", &*proxy.gate));
        let vias = self.steps.vias.iter().filter_map(|via| via.split_once('='));
        let entry = |(name, url)| format!("{indent}{name}: {}\n", Yaml::from(url).to_flow_text());
        vias.chain(proxy).map(entry).collect()
    }

    fn command(&self) -> String {
        let mut words = vec!["./job"];
        if let Some(proxy) = &self.steps.proxy {
            let variables = proxy.variables.iter().map(String::as_str);
            words = ["env"].into_iter().chain(variables).chain(words).collect();
        }
        Yaml::from(words).to_flow_text()
    }

    pub(super) fn steps_of_job_file(&self) -> String {
        let steps = &self.steps;
        let file = shell_quote(&self.job_file_name());
        let preparation = match &steps.lock {
            _ if self.is_known_job => KEEP_LOCK.into(),
            Some(lock) => lock.preparation.clone(),
            None if steps.closes_server => format!("{CHOOSE_LOCK}{LOCK_ELSEWHERE}"),
            None => CHOOSE_LOCK.into(),
        };
        let run = match self.is_known_job {
            true => self.changes_of_job_file(),
            false => format!(
                "Check `command` in the job's file. Copy it{} to the job's hosts, and run the job there:\n    \
                 fencegate hold -f {file}",
                self.env_file
                    .as_ref()
                    .map_or(String::new(), |name| format!(" and {}", shell_quote(name)))
            ),
        };
        // `verify` can't use a proxy, so it needs other options than the job.
        let verify = match steps.proxy {
            Some(_) => self.verify_with_flags(),
            None => format!("fencegate verify -f {file}{}", self.stores_to_verify()),
        };
        format!(
            "\n2. {preparation}\n\
             \n3. {run}\n\
             \n4. {}\n\
             \n5. Verify, on a host of the job and with its passwords:\n    {verify}",
            self.lock_down_step(),
        )
    }

    fn changes_of_job_file(&self) -> String {
        let variables = self.steps.proxy.as_ref().map(|proxy| {
            let variables = Vec::from_iter(proxy.variables.iter().map(|variable| shell_quote(variable)));
            format!(
                "\nAlso give the job these variables:\n    {}",
                variables.join(" ")
            )
        });
        format!(
            "On each host, add the URLs that the job's file lacks to its `via`, each with its own variable:\n{}{}",
            self.via_entries("    ").trim_end(),
            variables.unwrap_or_default()
        )
    }
}

const TIMER_KEYS_COMMENT: &str = "
# Before a timer starts the job on several hosts, set these three:
# if_busy: skip   # a host that finds the lock taken does nothing
# at_least: 5m    # keeps the lock, so a short job doesn't run twice. Choose less than the time between runs
# at_most: 1h     # ends a job that hangs. Choose well above your longest run
";
const LEASE_KEY_COMMENT: &str = "
# lease: true     # the job outlasts a restart of the lock's database
";
const KEEP_LOCK: &str =
    "Keep the job's lock. The tokens of another lock service can't be compared with its marks.";
