//! The text that `fencegate init` prints at its end: what it has found, the remaining risks, and the numbered steps
//! that the user takes next. Each line that the user copies is indented.
//!
//! The steps are: start the gate, choose a lock, run the *job* (the user's program) under `fencegate hold`, *lock down*
//! the stores (close them to writes that don't pass the gate), and run `fencegate verify`.
//!
//! The text should fit on one screen, so it names only the risks and limits of this set-up. The manual has the rest.

use std::path::Path;

use super::ConfigDraft;

/// The parts of the printed text, which the code for each store fills in.
#[derive(Default)]
pub(crate) struct NextSteps {
    /// A description of each store.
    pub(crate) found: Vec<String>,
    /// The features that the job loses behind the gate, and other facts that the user must know.
    notes: Vec<String>,
    /// The risks that remain after the last step.
    risks: Vec<String>,
    /// The values for `--via` of `hold`, each as `NAME=URL`: a variable for the job, and the URL of its listener.
    pub(crate) vias: Vec<String>,
    /// Set if the job must sign requests for the store's own host name. It then uses `hold`'s local port as its
    /// proxy.
    pub(crate) proxy: Option<ProxySetup>,
    /// The values for `--store` of `verify`.
    pub(crate) stores: Vec<String>,
    pub(super) lock_down: Vec<String>,
    /// With `init --guard`: the commands that install the triggers.
    pub(super) guards: Vec<String>,
    pub(crate) lock: Option<LockSuggestion>,
    /// Whether the lock-down closes a whole server to the job.
    pub(crate) closes_server: bool,
    /// Whether `verify` needs `--anonymous`.
    pub(crate) is_anonymous: bool,
    /// The stores for which `init` has found no password and no keys.
    pub(crate) without_password: Vec<String>,
    /// Whether the job uses TLS to any of its stores.
    pub(crate) has_tls: bool,
}

pub(crate) struct ProxySetup {
    /// The job's environment variables, each as `NAME=VALUE`.
    pub(crate) variables: Vec<String>,
    /// The store's `HOST:PORT`, as the job names it.
    pub(crate) store: String,
    pub(crate) gate: String,
}

/// The action that the user must take so that a gate uses the written configuration.
pub(crate) enum StartAction {
    Serve,
    Reload,
    /// The running gate has other values for these keys, and no reload can change them.
    Restart(Vec<String>),
    /// `init` sees no gate that runs with the changed file.
    Unknown,
}

/// A database for the job's lock, beside one of its stores: its URL, and the instructions that create it.
pub(crate) struct LockSuggestion {
    pub(crate) url: String,
    pub(crate) preparation: String,
}

impl NextSteps {
    pub(crate) fn add_note(&mut self, note: impl Into<String>) {
        add_once(&mut self.notes, note.into());
    }

    pub(crate) fn add_risk(&mut self, risk: impl Into<String>) {
        add_once(&mut self.risks, risk.into());
    }

    pub(crate) fn add_lock_down(&mut self, step: String) {
        add_once(&mut self.lock_down, step);
    }
}

fn add_once(lines: &mut Vec<String>, line: String) {
    if !lines.contains(&line) {
        lines.push(line);
    }
}

impl ConfigDraft {
    /// Adds the risk that remains if the gate checks the job's login for a store.
    pub(crate) fn add_login_risk(&mut self) {
        self.steps
            .add_risk("A login that you revoke at a store can raise marks until you remove it at the gate.");
    }

    pub(crate) fn add_no_login_risk(&mut self, store: &str, why: &str) {
        self.steps.add_risk(format!(
            "{store}: each program on {} can raise marks. The gate checks no login, because {why}.",
            self.hosts()
        ));
    }

    /// The whole text. `is_default_path` says that `output` is the default path, which a command finds without `-c`.
    pub(crate) fn next_steps(&self, output: &Path, is_default_path: bool, start: &StartAction) -> String {
        let steps = &self.steps;
        let file = shell_quote(&output.to_string_lossy());
        let mut lines = Vec::from_iter(steps.found.iter().map(|found| format!("Found {found}.")));
        lines.push(self.written_files_summary(&file, start));
        if self.has_job_file() {
            lines.push(format!(
                "Wrote the job's file {}.",
                shell_quote(&self.job_file_name())
            ));
        }
        lines.push(format!("Only {} can connect.", self.hosts()));
        lines.extend(steps.notes.clone());
        lines.extend(self.tls.is_some().then(|| PRIVATE_CA_NOTE.into()));
        let risks = self.risks(&file, start);
        lines.extend((!risks.is_empty()).then(|| "\nStill unsafe afterwards:".into()));
        lines.extend(risks.iter().map(|risk| format!("* {risk}")));
        let is_for_unit = self.options.is_for_unit;
        let start = match is_for_unit {
            true => start_step_of_unit(start),
            false => start_step(start, &file),
        };
        lines.push(format!("\n1. {start}"));
        lines.push(match self.options.guards.is_empty() {
            true if is_for_unit => self.steps_of_job_file(),
            true => self.steps_of_job(),
            false => self.steps_of_service(),
        });
        let option = match is_default_path {
            true => String::new(),
            false => format!(" -c {file}"),
        };
        lines.push(format!(
            "\nFor later changes, see docs/changes.md and `fencegate lock-down{option}`."
        ));
        lines.join("\n")
    }

    fn written_files_summary(&self, file: &str, start: &StartAction) -> String {
        let secrets = match self.secrets.len() {
            0 => String::new(),
            1 => " and 1 private file beside it".into(),
            count => format!(" and {count} private files beside it"),
        };
        if matches!(start, StartAction::Serve) {
            return format!(
                "Wrote {file}{secrets}. Keep {} on a lasting disk.",
                self.marks_folder()
            );
        }
        let lists = [
            ("New listeners", &self.new_listener_names),
            ("More rules in", &self.extended_listeners),
        ];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let lists = lists.map(|(what, names)| format!(" {what}: {}.", names.join(", ")));
        format!("Wrote {file}{secrets}.{}", String::from_iter(lists))
    }

    fn risks(&self, file: &str, start: &StartAction) -> Vec<String> {
        let mut risks = Vec::new();
        if matches!(start, StartAction::Serve) && self.marks_id.is_none() {
            risks.push(format!(
                "A gate that loses its marks accepts old tokens. Use init --strict, or `fencegate store identify -c {file}`."
            ));
        }
        if self.serves_other_hosts() && self.tls.is_none() {
            let loss = match self.steps.has_tls {
                true => {
                    "The store has TLS, but the way to the gate has none, so logins and data cross the network unencrypted"
                }
                false => "The listeners have no TLS",
            };
            risks.push(format!("{loss}. init takes --tls-cert and --tls-key."));
        }
        risks.extend(self.serves_other_hosts().then(|| SHARED_ADDRESS_RISK.into()));
        risks.extend(self.steps.risks.clone());
        risks
    }

    fn steps_of_job(&self) -> String {
        let steps = &self.steps;
        let preparation = match &steps.lock {
            _ if self.is_known_job => KEEP_LOCK,
            Some(lock) => &lock.preparation,
            None => CHOOSE_LOCK,
        };
        let elsewhere = match steps.closes_server && self.lock_url() == LOCK_VARIABLE {
            true => LOCK_ELSEWHERE,
            false => "",
        };
        let (variables, proxy) = match &steps.proxy {
            Some(ProxySetup { variables, gate, .. }) => (
                variables
                    .iter()
                    .map(|variable| shell_quote(variable) + " ")
                    .collect::<String>(),
                options("--via", &[format!("http_proxy={gate}")]),
            ),
            None => Default::default(),
        };
        let advice = match self.is_known_job {
            true => ". Keep the --via of its other stores, each with its own variable",
            false => ", with its addresses from the variables of --via",
        };
        format!(
            "\n2. {preparation}{elsewhere}\n\
             \n3. Run the job{advice}:\n    {variables}fencegate hold --strict --exact {}{proxy} -- ./job\n\
             \n4. {}\n\
             \n5. Verify, on a host of the job and with its passwords:\n    {}",
            self.common_flags(),
            self.lock_down_step(),
            self.verify_with_flags(),
        )
    }

    pub(super) fn verify_with_flags(&self) -> String {
        let proxy = self.steps.proxy.iter();
        let caught = Vec::from_iter(proxy.map(|ProxySetup { store, gate, .. }| format!("{store}={gate}")));
        format!(
            "fencegate verify --strict {}{}{}",
            self.common_flags(),
            options("--catch", &caught),
            self.stores_to_verify()
        )
    }

    pub(super) fn stores_to_verify(&self) -> String {
        let anonymous = if self.steps.is_anonymous {
            " --anonymous"
        } else {
            ""
        };
        options("--store", &self.steps.stores) + anonymous
    }

    /// The options that `hold` and `verify` share.
    fn common_flags(&self) -> String {
        let vias = options("--via", &self.steps.vias);
        format!("--lock {} --name {}{vias}", self.lock_url(), self.lock_name())
    }

    /// The value of `--lock`, quoted for a shell.
    fn lock_url(&self) -> String {
        let offered = self.steps.lock.as_ref().filter(|_| !self.is_known_job);
        offered.map_or(LOCK_VARIABLE.into(), |lock| shell_quote(&lock.url))
    }

    pub(super) fn lock_name(&self) -> &str {
        self.options.lock_name.as_deref().unwrap_or("job")
    }

    pub(super) fn lock_down_step(&self) -> String {
        format!(
            "Lock down the stores. If another application shares a user, first give it its own.\n{}",
            self.steps.lock_down.join("\n")
        )
    }
}

fn start_step(start: &StartAction, file: &str) -> String {
    match start {
        StartAction::Serve => format!("Start the gate:\n    fencegate serve -c {file}"),
        StartAction::Unknown => format!(
            "init sees no gate that runs with this file. If there is one, run `fencegate reload`. Otherwise start it:\n    \
             fencegate serve -c {file}"
        ),
        StartAction::Reload => format!("Let the running gate read the file:\n    fencegate reload -c {file}"),
        StartAction::Restart(keys) => format!(
            "The gate needs a restart, because it runs with another value for {}. Stop it, and start it again:\n    \
             fencegate serve -c {file}",
            keys.join(", ")
        ),
    }
}

fn start_step_of_unit(start: &StartAction) -> String {
    match start {
        StartAction::Serve => "Start the gate:\n    systemctl enable --now fencegate".into(),
        StartAction::Unknown => {
            "init sees no gate that runs with this file. Start it:\n    systemctl enable --now fencegate"
                .into()
        }
        StartAction::Reload => "Let the running gate read the file:\n    systemctl reload fencegate".into(),
        StartAction::Restart(keys) => format!(
            "The gate needs a restart, because it runs with another value for {}:\n    systemctl restart fencegate",
            keys.join(", ")
        ),
    }
}

/// The option `name` once for each value, as text for a command line.
pub(super) fn options(name: &str, values: &[String]) -> String {
    values
        .iter()
        .map(|value| format!(" {name} {}", shell_quote(value)))
        .collect()
}

/// The indented command line that runs the lock-down script for a listener of this file.
pub(crate) fn run_line(file: &str, listener: &str) -> String {
    format!(
        "    fencegate lock-down -c {} --run {}",
        shell_quote(file),
        shell_quote(listener)
    )
}

/// Quotes the text if necessary, so that a shell reads it as one word.
pub(crate) fn shell_quote(text: &str) -> String {
    match text
        .chars()
        .all(|character| character.is_ascii_alphanumeric() || "-_./:@=,%+".contains(character))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

const PRIVATE_CA_NOTE: &str =
    "If the gate's certificate has a private authority, name that in SSL_CERT_FILE on the job's hosts.";
const SHARED_ADDRESS_RISK: &str = "The job gets each right that a store gives to this host's address.";
pub(super) const CHOOSE_LOCK: &str = "Set LOCK_URL to a lock service that the job reaches directly: etcd://HOST:2379, kubernetes://NAMESPACE, \
    zookeeper://HOST:2181, postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE, or redis://HOST on another server than the job's data.";
const LOCK_VARIABLE: &str = "\"$LOCK_URL\"";
const KEEP_LOCK: &str = "Set LOCK_URL to the --lock that the job has now. The tokens of another lock service can't be compared with its marks.";
pub(super) const LOCK_ELSEWHERE: &str =
    " Step 4 closes a whole server to the job, so the lock can't live there, not even in another database.";
