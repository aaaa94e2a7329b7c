//! What `init` prints. Each line that the user copies is indented.

use std::path::Path;

use super::Draft;

/// The stores' parts of the text.
#[derive(Default)]
pub(crate) struct Steps {
    /// What each store is.
    pub found: Vec<String>,
    /// Who gets in, and what the job loses.
    notes: Vec<String>,
    /// Each is `NAME=URL`.
    pub vias: Vec<String>,
    /// The job must sign for the store's own name, so it takes the local port as its proxy.
    pub proxy: Option<Proxy>,
    /// For `verify`.
    pub stores: Vec<String>,
    pub lock_down: Vec<String>,
    /// The commands that install the guards.
    pub(super) guards: Vec<String>,
    pub lock: Option<LockStep>,
    /// The lock-down closes a whole server.
    pub closes_server: bool,
    /// The job has no password for some store.
    pub is_anonymous: bool,
    /// The job has TLS to some store.
    pub has_tls: bool,
}

pub(crate) struct Proxy {
    /// Each is `NAME=VALUE`.
    pub variables: Vec<String>,
    /// `HOST:PORT`, as the job names the store.
    pub store: String,
    pub gate: String,
}

/// What makes the gate use the file.
pub(crate) enum Start {
    Serve,
    Reload,
    /// The running gate has other values for these keys, and no reload can change them.
    Restart(Vec<String>),
    /// No gate is seen to run with the changed file.
    Unknown,
}

/// A place for the lock beside a store.
pub(crate) struct LockStep {
    pub url: String,
    pub preparation: String,
}

impl Steps {
    pub fn note(&mut self, note: impl Into<String>) {
        let note = note.into();
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

impl Draft {
    /// The gate checks the job's login for this store, and has it in these files.
    pub fn note_login(&mut self, store: &str, files: &str) {
        self.steps.note(format!(
            "{store}: the gate takes only the job's login, also for reads. If you change or revoke it at the store, change {files} \
             too."
        ));
    }

    pub fn note_no_login(&mut self, store: &str, why: &str) {
        self.steps.note(format!(
            "{store}: the gate checks no login, because {why}. Each program on {} can raise marks there, and so shut out the job.",
            self.hosts()
        ));
    }

    /// `change` shows what `--add` has changed in the file.
    pub fn next_steps(&self, output: &Path, change: Option<&str>, start: &Start) -> String {
        let steps = &self.steps;
        let file = shell(&output.to_string_lossy());
        let mut lines: Vec<_> = steps
            .found
            .iter()
            .map(|found| format!("Found {found}."))
            .collect();
        lines.push(change.map_or(format!("Wrote {file}."), |change| {
            format!("Changed {file}:\n{change}")
        }));
        lines.extend(
            self.secrets
                .iter()
                .map(|(path, _)| format!("Wrote {path}, which only you can read.")),
        );
        lines.extend(change.is_none().then(|| self.note_on_marks(&file)));
        let listeners = if change.is_some() {
            "this job's listeners"
        } else {
            "the gate"
        };
        lines.push(format!("\nOnly {} can connect to {listeners}.", self.hosts()));
        lines.extend(self.lends_address().then(|| LENT_ADDRESS.into()));
        lines.extend(steps.notes.clone());
        lines.extend(self.note_on_tls());
        lines.push(match start {
            Start::Serve => format!("\n1. Start the gate on this host:\n    fencegate serve -c {file}"),
            Start::Unknown => format!(
                "\n1. init sees no gate that runs with this file. If there is one, let it read the file with `fencegate reload`. Otherwise start it:\n    \
                 fencegate serve -c {file}"
            ),
            Start::Reload => format!(
                "\n1. Let the running gate read the file. It needs no restart, and the marks stay:\n    fencegate reload -c {file}"
            ),
            Start::Restart(keys) => format!(
                "\n1. The gate needs a restart, because it runs with another value for {}. Stop it, and start it again:\n    \
                 fencegate serve -c {file}",
                keys.join(", ")
            ),
        });
        lines.push(match self.wishes.guards.is_empty() {
            true => self.steps_of_job(),
            false => self.steps_of_service(),
        });
        lines.join("\n")
    }

    fn steps_of_job(&self) -> String {
        let steps = &self.steps;
        let (lock, preparation) = match &steps.lock {
            _ if self.is_known_job => (LOCK_VARIABLE.into(), KEEP_LOCK.into()),
            Some(lock) => (shell(&lock.url), lock.preparation.clone()),
            None => (LOCK_VARIABLE.into(), CHOOSE_LOCK.to_owned()),
        };
        let elsewhere = match steps.closes_server && lock == LOCK_VARIABLE {
            true => LOCK_ELSEWHERE,
            false => "",
        };
        let name = self.wishes.lock_name.as_deref().unwrap_or("job");
        let common = format!("--lock {lock} --name {name}{}", options("--via", &steps.vias));
        let (variables, for_hold, for_verify) = match &steps.proxy {
            Some(Proxy {
                variables,
                store,
                gate,
            }) => (
                variables
                    .iter()
                    .map(|variable| shell(variable) + " ")
                    .collect::<String>(),
                options("--via", &[format!("http_proxy={gate}")]),
                options("--catch", &[format!("{store}={gate}")]),
            ),
            None => Default::default(),
        };
        let advice = match self.is_known_job {
            true => "Keep the --via that it has for its other stores, and give each its own variable",
            false => "It must take its addresses from the variables of --via",
        };
        format!(
            "\n2. {preparation}{elsewhere}\n\
             \n3. Run the job, on each of its hosts. {advice}:\n    {variables}fencegate hold --strict {common}{for_hold} -- ./job\n\
             \n4. Lock down, so that the job can't write past the gate. docs/lock-down.md has the way back.\n{}\n\
             \n5. See that it holds. On a host of the job, with the job's passwords:\n    fencegate verify --strict {common}{for_verify}{}{}",
            steps.lock_down.join("\n"),
            options("--store", &steps.stores),
            if steps.is_anonymous { " --anonymous" } else { "" },
        )
    }

    fn note_on_marks(&self, file: &str) -> String {
        let folder = self.marks_folder();
        match self.marks_id {
            Some(_) => format!(
                "The marks are in {folder}. The gate starts only with that folder, so keep it on a lasting disk."
            ),
            None => format!(
                "If the gate ever loses {folder}, it begins anew, and accepts old tokens. To prevent that, use init --strict, or run \
                 `fencegate store identify -c {file}` after step 1."
            ),
        }
    }

    fn note_on_tls(&self) -> Option<String> {
        if self.tls.is_some() {
            return Some("If the gate's certificate has a private authority, name that in SSL_CERT_FILE on the job's hosts.".into());
        }
        let loss = match self.steps.has_tls {
            true => {
                "Warning: the store has TLS, but the way to the gate has none, so logins and data cross the network unencrypted"
            }
            false => "The listeners have no TLS",
        };
        self.lends_address().then(|| {
            format!(
                "{loss}. For TLS, {}.",
                self.run_again("--tls-cert FILE --tls-key FILE")
            )
        })
    }

    /// How to get a draft with other options.
    pub fn run_again(&self, options: &str) -> String {
        let undo = match self.existing.listeners.is_empty() {
            true => "remove the written files",
            false => "undo the lines with + and - in the file",
        };
        format!("{undo} before step 1, and run init again with {options}")
    }
}

pub(super) fn options(name: &str, values: &[String]) -> String {
    values
        .iter()
        .map(|value| format!(" {name} {}", shell(value)))
        .collect()
}

/// One word for a shell.
pub(crate) fn shell(text: &str) -> String {
    match text
        .chars()
        .all(|sign| sign.is_ascii_alphanumeric() || "-_./:@=,%+".contains(sign))
    {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

const LENT_ADDRESS: &str =
    "The stores see this host's address in place of theirs, so give it no right by address that they lack.";
const CHOOSE_LOCK: &str = "Set LOCK_URL to a lock service that the job reaches directly: etcd://HOST:2379, kubernetes://NAMESPACE, \
    zookeeper://HOST:2181, postgres://USER@HOST/DATABASE, mysql://USER@HOST/DATABASE, or redis://HOST on another server than the job's data.";
const LOCK_VARIABLE: &str = "\"$LOCK_URL\"";
const KEEP_LOCK: &str = "Set LOCK_URL to the --lock that the job has now. The tokens of another lock service can't be compared with its marks.";
const LOCK_ELSEWHERE: &str =
    " Step 4 closes a whole server to the job, so the lock can't live there, not even in another database.";
