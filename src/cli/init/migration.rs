//! `lock-down --migrate`: adds to a file of an earlier version what `init` writes into a new one for its lock-down.

use std::path::Path;

use super::file::{self, NewFiles};
use super::{Before, checked, owner};
use crate::cli::failed::Failed;
use crate::cli::text::plain;
use crate::setup::draft::Draft;
use crate::setup::draft::existing::{Existing, Listener};
use crate::setup::lock_down;

/// It changes nothing at a store, and a gate that reads the new file goes on as before.
pub(in crate::cli) async fn migrate(path: &Path, listeners: &[&Listener]) -> Result<(), Failed> {
    let stopped = |error| Failed::now(plain(&format!("{error}. Nothing was written")));
    let before = Before::read(path)?;
    let draft = Existing::read(before.config.as_json()).and_then(|existing| Draft::of_file(existing, path));
    let mut draft = draft.map_err(stopped)?;
    for listener in listeners.iter().filter(|listener| listener.s3.is_object()) {
        lock_down::migrate(listener, &mut draft).await.map_err(stopped)?;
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
    let text = file::changed(path, &before.text, &changes)?;
    owner::refuse_unreadable(path, &text, &checked(path, &text)?.0)?;
    files.replace(path, &before.text, &text)?;
    files.keep();
    eprintln!(
        "Added upstream.referer_file to {}. Reload the gate, and go on with these steps.",
        path.display()
    );
    Ok(())
}
