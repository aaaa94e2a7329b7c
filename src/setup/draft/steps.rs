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
    /// For `verify`.
    pub stores: Vec<String>,
    pub lock_down: Vec<String>,
    /// The commands that install the guards.
    pub(super) guards: Vec<String>,
    pub lock: Option<LockStep>,
    /// The job has no password for some store.
    pub is_anonymous: bool,
    /// The job has TLS to some store.
    pub has_tls: bool,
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

    pub fn next_steps(&self, output: &Path) -> String {
        let steps = &self.steps;
        let file = shell(&output.to_string_lossy());
        let mut lines = Vec::from_iter(steps.found.iter().map(|found| format!("Found {found}.")));
        lines.push(format!("Wrote {file}."));
        lines.extend(
            self.secrets
                .iter()
                .map(|(path, _)| format!("Wrote {path}, which only you can read.")),
        );
        lines.push(format!("\nOnly {} can connect to the gate.", self.hosts()));
        lines.extend(self.lends_address().then(|| LENT_ADDRESS.into()));
        lines.extend(steps.notes.clone());
        lines.extend(self.note_on_tls());
        lines.push(format!(
            "\n1. Start the gate on this host:\n    fencegate serve -c {file}"
        ));
        lines.push(match self.guards.is_empty() {
            true => self.steps_of_job(),
            false => self.steps_of_service(),
        });
        lines.join("\n")
    }

    fn steps_of_job(&self) -> String {
        let steps = &self.steps;
        let (lock, preparation) = match &steps.lock {
            Some(lock) => (shell(&lock.url), &*lock.preparation),
            None => ("\"$LOCK_URL\"".into(), CHOOSE_LOCK),
        };
        let name = self.lock_name.as_deref().unwrap_or("job");
        let common = format!("--lock {lock} --name {name}{}", options("--via", &steps.vias));
        format!(
            "\n2. {preparation}\n\
             \n3. Run the job, on each of its hosts. It must take its addresses from the variables of --via:\n    fencegate hold --strict {common} -- ./job\n\
             \n4. Lock down, so that the job can't write past the gate.\n{}\n\
             \n5. See that it holds. On a host of the job, with the job's passwords:\n    fencegate verify --strict {common}{}{}",
            steps.lock_down.join("\n"),
            options("--store", &steps.stores),
            if steps.is_anonymous { " --anonymous" } else { "" },
        )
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
            format!("{loss}. For TLS, remove the written files before step 1, and run init again with --tls-cert FILE --tls-key FILE.")
        })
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
