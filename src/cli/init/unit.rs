//! The part of `fencegate init --service` that prepares this machine for the systemd unit
//! (`packaging/fencegate.service`). With the right owners, it creates the folders, the configuration, and the marks
//! (the files in which the gate stores each resource's highest token). It never starts or stops the unit.

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use aws_lc_rs::digest::{SHA256, digest};

use super::file::{FileOwnership, NewFiles};
use super::sandbox;
use crate::base::hex;
use crate::cli::DEFAULT_CONFIG_FILE;
use crate::cli::admin_client::process_of;
use crate::cli::error::CliError;
use crate::cli::gate_user::{GateUser, ROOT};
use crate::cli::store::id;
use crate::cli::text::escape_controls;
use crate::marks::ledger::MarksId;
use crate::marks::ledger::file::{FileOpenError, OfflineLedger};
use crate::setup::draft::{ConfigDraft, UNIT_FILE, UNIT_LOG, UNIT_MARKS};

/// The unit on this machine, after the checks that `init` may write its configuration.
pub(super) struct SystemdUnit {
    pub(crate) user: GateUser,
    /// Whether `init` writes a new configuration. Otherwise it extends the existing one.
    is_new: bool,
    /// The present text of the configuration, if that is still the package's example.
    example: Option<String>,
}

impl SystemdUnit {
    /// Checks the unit. With `adds`, it must have a configuration in use. Otherwise the file must be missing, or
    /// be the example.
    pub(super) fn find(adds: bool) -> Result<SystemdUnit, CliError> {
        if !rustix::process::geteuid().is_root() {
            return Err(CliError::runtime(NOT_ROOT));
        }
        let user = GateUser::packaged().ok_or_else(|| CliError::runtime(NO_USER))?;
        let path = Path::new(UNIT_FILE);
        let example = fs::read_to_string(path).ok().filter(|text| is_example(text));
        let is_in_use = path.symlink_metadata().is_ok() && example.is_none();
        match (adds, is_in_use) {
            (true, false) => Err(CliError::usage(format!(
                "{UNIT_FILE} has no job yet; leave out --add for the first one"
            ))),
            (false, true) => Err(CliError::usage(format!(
                "{UNIT_FILE} is not the package's example, and init overwrites nothing else; add to it with --add. \
                 To begin anew, first apply `fencegate lock-down --undo -c {UNIT_FILE}`, and then move that file away"
            ))),
            (false, false) if process_of(path).is_some() => Err(CliError::runtime(format!(
                "a gate runs with {UNIT_FILE}, and has the ports and the marks; stop it first: systemctl stop fencegate"
            ))),
            (true, true) | (false, false) => Ok(SystemdUnit {
                user,
                is_new: !adds,
                example,
            }),
        }
    }

    /// Creates the unit's folders, and adds to the draft the notes that the user needs about the unit.
    pub(super) fn prepare(&self, draft: &mut ConfigDraft, files: &mut NewFiles) -> Result<(), CliError> {
        // Stop if `sudo` may have dropped the passwords. Without them the gate would check less, and a second `init`
        // can't replace the configuration.
        if let Some(store) = draft
            .steps
            .without_password
            .first()
            .filter(|_| is_started_by_sudo())
        {
            return Err(CliError::runtime(escape_controls(&format!(
                "{store}: init has found no password or keys, and sudo may have dropped their variables. Run it with `sudo -E`. \
                 If the job has none, run it in root's shell, after `sudo -i`. Nothing was written"
            ))));
        }
        sandbox::check_credential_process(&self.user, &draft.options.role)?;
        sandbox::add_variable_notes(draft);
        draft
            .steps
            .add_note("Step 1 and `fencegate lock-down` need root.");
        if !self.is_new {
            return Ok(());
        }
        self.make_folders(files)?;
        if self.check_earlier_files()? {
            draft
                .steps
                .add_note("The marks of an earlier gate are there, and stay.");
        }
        if Path::new(DEFAULT_CONFIG_FILE).exists() {
            draft.steps.add_risk(format!(
                "The service lacks the marks of {DEFAULT_CONFIG_FILE}. If that gate has served this job, move them, as docs/operating-reference.md says."
            ));
        }
        Ok(())
    }

    /// Creates the folders of `packaging/fencegate.tmpfiles` that are missing.
    fn make_folders(&self, files: &mut NewFiles) -> Result<(), CliError> {
        for (file, uid) in [
            (UNIT_FILE, ROOT),
            (UNIT_MARKS, self.user.uid),
            (UNIT_LOG, self.user.uid),
        ] {
            let folder = Path::new(file).parent().expect("each of these is in a folder");
            files.add_folder(folder, self.ownership(uid, FOLDER_MODE))?;
        }
        Ok(())
    }

    /// Fails if an earlier gate has left marks or a log that would stop the unit's start. Returns whether marks exist.
    fn check_earlier_files(&self) -> Result<bool, CliError> {
        let marks = Path::new(UNIT_MARKS);
        let inside = fs::read_dir(marks).into_iter().flatten().flatten();
        let mut paths = [marks.into(), UNIT_LOG.into()]
            .into_iter()
            .chain(inside.map(|entry| entry.path()));
        // `lost+found` is exempt: it exists if a file system of its own is mounted for the marks.
        let is_foreign = |path: &PathBuf| {
            !path.ends_with("lost+found")
                && path
                    .metadata()
                    .is_ok_and(|metadata| metadata.uid() != self.user.uid)
        };
        if let Some(path) = paths.find(is_foreign) {
            return Err(CliError::runtime(format!(
                "{0} belongs to another user than the service; run: chown -R fencegate: {0}",
                path.display()
            )));
        }
        self.as_user(|| match OfflineLedger::read(marks) {
            Ok(_) => Ok(true),
            Err(FileOpenError::Absent { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        })
    }

    /// Creates the marks, and then the configuration. The configuration comes last, because it may replace the
    /// package's example, which can't be restored.
    pub(super) fn install(
        &self,
        files: &mut NewFiles,
        text: &str,
        marks_id: &MarksId,
    ) -> Result<(), CliError> {
        let path = Path::new(UNIT_FILE);
        if self.example.is_some() && self.user.can_read(path) == Some(false) {
            return Err(CliError::runtime(format!(
                "the service can't read {UNIT_FILE}; run: chmod 644 {UNIT_FILE}"
            )));
        }
        self.prepare_marks(files, marks_id)?;
        match &self.example {
            Some(example) => files.replace(path, example, text),
            None => files.add_owned(path, text, self.ownership(ROOT, 0o640)),
        }
    }

    fn prepare_marks(&self, files: &mut NewFiles, marks_id: &MarksId) -> Result<(), CliError> {
        let marks = Path::new(UNIT_MARKS);
        self.as_user(|| {
            match DirBuilder::new().mode(FOLDER_MODE).create(marks) {
                Ok(()) => files.record_created_tree(marks),
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => {
                    return Err(CliError::runtime(format!(
                        "the user fencegate can't make {UNIT_MARKS}: {error}; to give its folder the right owner, run: \
                         systemd-tmpfiles --create fencegate.conf"
                    )));
                }
            }
            id::prepare(marks, marks_id)
        })
    }

    /// Runs `step` as the unit's user. That user owns the folder of the marks, so root must not follow links in it.
    fn as_user<T: Send>(&self, step: impl FnOnce() -> Result<T, CliError> + Send) -> Result<T, CliError> {
        let refused = || {
            CliError::runtime("this process may not act as the user fencegate; run it as the machine's root")
        };
        self.user.run_as(step).ok_or_else(refused)?
    }

    fn ownership(&self, uid: u32, mode: u32) -> FileOwnership {
        FileOwnership {
            uid,
            gid: self.user.gid,
            mode,
        }
    }
}

/// Whether `sudo` has started this very command, and not a shell. It may then have dropped the caller's variables.
pub(super) fn is_started_by_sudo() -> bool {
    std::env::var("SUDO_COMMAND").is_ok_and(|command| command.contains(" --service"))
}

fn is_example(text: &str) -> bool {
    EXAMPLE_DIGESTS.contains(&&*hex(digest(&SHA256, text.as_bytes()).as_ref()))
}

/// The SHA-256 of each text that `packaging/fencegate.yaml` has had in a release. An upgrade of the package leaves the
/// installed text as it is.
const EXAMPLE_DIGESTS: [&str; 3] = [
    "d587ee59a6047042c2d4e28c21ae60ddc3df144dec6c63ca70f5290f930c2e0d",
    "51063570d006f53e5e719b46c32c73b17f91a637a715ceeeaed8042c94226fd6",
    "ffc3eff52dec0b4dcce5f6665b7df7ffcd401508a23d48850ca3ab413c143224",
];
const FOLDER_MODE: u32 = 0o750;
const NOT_ROOT: &str = "init --service writes to /etc/fencegate, so it needs root. Run it in root's shell, or with `sudo -E`, \
    which passes on the variables with the job's passwords";
const NO_USER: &str = "this machine has no user fencegate. Install the Debian package, or follow the steps at the top of \
    packaging/fencegate.service. Then run this again";

#[cfg(test)]
mod tests {
    #[test]
    fn init_knows_the_example_of_the_package() {
        let example = include_str!("../../../packaging/fencegate.yaml");
        assert!(super::is_example(example), "add its SHA-256 to EXAMPLE_DIGESTS");
    }
}
