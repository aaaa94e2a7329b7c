//! Checks for `fencegate init --service` that the configuration will work in the sandbox of the systemd unit
//! (`packaging/fencegate.service`). Unlike `init`, the gate there can't see some folders, isn't root, and lacks the
//! caller's environment variables.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::cli::error::CliError;
use crate::cli::gate_user::GateUser;
use crate::endpoint::variable_os;
use crate::gate::GateConfig;
use crate::setup::draft::{ConfigDraft, RoleArgs, UNIT_VARIABLES, shell_quote};

/// Refuses a file that the configuration `after` newly names, if the unit could not read it. `init` doesn't copy such a
/// file, because a copy of a certificate would miss each renewal.
pub(super) fn check_new_files(
    user: &GateUser,
    before: Option<&GateConfig>,
    after: &GateConfig,
) -> Result<(), CliError> {
    let is_new = |path: &&Path| before.into_iter().flat_map(named_files).all(|old| old != *path);
    named_files(after)
        .filter(is_new)
        .try_for_each(|path| check_readable(user, path))
}

/// Refuses a `--credential-process` whose program or files the unit could not use.
pub(super) fn check_credential_process(user: &GateUser, role: &RoleArgs) -> Result<(), CliError> {
    let Some([name, arguments @ ..]) = role.command() else {
        return Ok(());
    };
    let mut places = UNIT_PATH.iter().map(|folder| Path::new(folder).join(name));
    let program = places.find(|path| path.is_file()).ok_or_else(|| {
        CliError::runtime(format!(
            "the service has no {name} in its PATH; give --credential-process the program's whole path. Nothing was written"
        ))
    })?;
    let arguments = arguments.iter().map(PathBuf::from);
    let files = arguments.filter(|path| path.is_absolute() && path.is_file());
    files
        .chain([program])
        .try_for_each(|path| check_readable(user, &path))
}

/// Tells the user about environment variables that the unit lacks, and that the configuration can't replace.
pub(super) fn add_variable_notes(draft: &mut ConfigDraft) {
    if draft.options.role.command().is_some() {
        draft.steps.add_note(format!(
            "The service runs --credential-process as the user fencegate, and only with the variables in {UNIT_VARIABLES}."
        ));
    }
    if draft.steps.has_tls && variable_os("SSL_CERT_DIR").is_some() {
        draft.steps.add_note(format!(
            "The service lacks your SSL_CERT_DIR. Set it in {UNIT_VARIABLES}."
        ));
    }
}

fn check_readable(user: &GateUser, path: &Path) -> Result<(), CliError> {
    let shown = shell_quote(&path.to_string_lossy());
    let problem = match hidden_folder(path) {
        Some(folder) => format!(
            "the service can't see {folder}, so it can't read {shown}. Keep that file in /etc/fencegate"
        ),
        None if user.can_read(path) == Some(false) => format!(
            "the user fencegate can't read {shown}. Let it read that file and enter its folders, or keep the file in /etc/fencegate"
        ),
        None => return Ok(()),
    };
    let is_program = path.metadata().is_ok_and(|metadata| metadata.mode() & 0o100 != 0);
    let mode = if is_program { "750" } else { "640" };
    Err(CliError::runtime(format!(
        "{problem}, and name it there:\n    install -m {mode} -g fencegate {shown} /etc/fencegate/\nNothing was written"
    )))
}

/// The folder on this path that `ProtectHome` or `PrivateTmp` hides, if there is one. Symbolic links are followed.
fn hidden_folder(path: &Path) -> Option<&'static str> {
    let resolved = path.ancestors().filter_map(|part| part.canonicalize().ok());
    let mut passed = resolved.chain([path.to_owned()]);
    passed.find_map(|part| HIDDEN.into_iter().find(|folder| part.starts_with(folder)))
}

fn named_files(config: &GateConfig) -> impl Iterator<Item = &Path> {
    let values = config.shown.iter().filter(|(key, _)| key.ends_with("_file"));
    values.filter_map(|(_, value)| value.as_str().map(Path::new))
}

const HIDDEN: [&str; 5] = ["/home", "/root", "/run/user", "/tmp", "/var/tmp"];
/// The `PATH` that systemd gives a service.
const UNIT_PATH: [&str; 4] = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"];
