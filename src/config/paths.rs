//! Resolves the file paths in configuration keys and command-line flags. `~/x` is in the home folder. A path that
//! looks like an unexpanded variable or a URL gets a warning. The folder of the marks needs more care, and has its own
//! rules in `store_folder.rs`.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use super::reader::{ConfigItem, ConfigReader};
use crate::base::home;

/// Expands `~` in a path.
///
/// # Errors
/// The home folder is not known.
pub(crate) fn resolve_file_path(path: PathBuf, home: Option<&OsStr>) -> Result<PathBuf, String> {
    // A path of one component, such as `~name`, stays literal. Expanded, it would be a home folder, and not a file.
    let is_plain_name = path.components().count() == 1;
    match home::expand(&path, home) {
        Some(expanded) if !is_plain_name => expanded,
        Some(_) | None => Ok(path),
    }
}

impl ConfigReader {
    /// Resolves the path that is the value of a key, and warns if it looks suspicious.
    pub(super) fn file(&mut self, item: &ConfigItem<'_>, written: PathBuf) -> Result<PathBuf, String> {
        let path = match resolve_file_path(written.clone(), self.home.as_deref()) {
            Err(_) if self.is_for_client => return Ok(written),
            path => path?,
        };
        if path != written {
            self.set_canonical_spelling(item, path.display().to_string());
        } else if let Some(warning) = warning_about(&path) {
            self.warn(item.node.at, format!("{}: {warning}", item.path));
        }
        Ok(path)
    }
}

/// A warning for a path that is used literally, although a part of it looks as if it should be replaced.
pub(super) fn warning_about(path: &Path) -> Option<String> {
    let text = path.to_str().filter(|text| !text.starts_with("./"))?;
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let after_dollar = text.split_once('$').map_or("", |(_, after)| after);
    let name = after_dollar.split(|c| !is_name(c)).next().unwrap_or_default();
    let hint = if let Some(bare) = text
        .strip_prefix("file://")
        .or_else(|| text.strip_prefix("file:"))
    {
        format!("this key takes no URL, so write {bare}")
    } else if text.contains("://") {
        // A URL can have a password, so the warning doesn't repeat it.
        return Some("this key takes no URL, but a path on this machine".into());
    } else if name.starts_with(|c: char| c.is_ascii_uppercase()) {
        format!("write ${{{name}}} for the environment variable")
    } else if text.starts_with('%') || text.contains("$(") || text.contains("{{") {
        "write ${NAME} for an environment variable".into()
    } else if text.contains('\\') {
        "write / between folders".into()
    } else if matches!(text, "-" | "stdout" | "stderr" | "off" | "none") {
        format!("leave the key out for its default, or write ./{text} for this name")
    } else {
        return None;
    };
    Some(format!("{text:?} means {}: {hint}", whole.display()))
}
