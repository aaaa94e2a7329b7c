//! `fencegate lock-down --migrate`: adds `upstream.referer_file` to the S3 listeners in a configuration from an
//! earlier version. `init` writes that secret into new configurations. `lock-down` needs it to close S3 to writes that
//! don't come through the gate.

use std::error::Error;
use std::path::Path;

use super::file::{self, NewFiles};
use super::{OriginalConfig, owner, parse_new_config};
use crate::cli::error::{CliError, print_notice};
use crate::cli::text::escape_controls;
use crate::setup::draft::ConfigDraft;
use crate::setup::draft::existing::{ExistingConfig, ExistingListener};
use crate::setup::lock_down;

/// Edits the configuration. Nothing changes at a store, and a gate that reloads the file works as before.
pub(in crate::cli) async fn migrate(path: &Path, listeners: &[&ExistingListener]) -> Result<(), CliError> {
    let before = OriginalConfig::read(path)?;
    let existing = ExistingConfig::read(before.config.as_json()).map_err(nothing_written_error)?;
    let mut draft = ConfigDraft::of_file(existing, path).map_err(nothing_written_error)?;
    for listener in listeners.iter().filter(|listener| listener.s3.is_object()) {
        lock_down::migrate(listener, &mut draft)
            .await
            .map_err(nothing_written_error)?;
    }
    let changes = draft.take_changes();
    if changes.is_empty() {
        return Ok(());
    }
    let mut files = NewFiles::default();
    let access = owner::secret_access(path, &before.config);
    for (path, secret) in &draft.secrets {
        files.add_secret(Path::new(path), secret, &access)?;
    }
    let text = file::apply_changes(path, &before.text, &changes)?;
    owner::refuse_unreadable(path, &text, &parse_new_config(path, &text)?.0)?;
    files.replace(path, &before.text, &text)?;
    files.keep();
    print_notice!(
        "Added upstream.referer_file to {}. Reload the gate, and go on with these steps.",
        path.display()
    );
    Ok(())
}

fn nothing_written_error(error: impl Error) -> CliError {
    CliError::runtime(escape_controls(&format!("{error}. Nothing was written")))
}
