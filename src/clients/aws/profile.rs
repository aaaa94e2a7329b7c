//! The job's profile in the files of the AWS tools.

use std::fs;
use std::path::PathBuf;

use crate::endpoint::{variable, variable_os};

/// It has no `Debug`, because the files have secrets.
pub(super) struct Profile {
    pub(super) name: String,
    /// The texts of `credentials` and `config`. A file that can't be read is empty.
    pub(super) files: [String; 2],
}

impl Profile {
    pub(super) fn of_job() -> Profile {
        let read = |(name, file)| {
            let usual = || Some(PathBuf::from(variable_os("HOME")?).join(".aws").join(file));
            fs::read_to_string(variable_os(name).map(PathBuf::from).or_else(usual)?).ok()
        };
        Profile {
            name: variable("AWS_PROFILE").unwrap_or_else(|| "default".into()),
            files: FILES.map(|file| read(file).unwrap_or_default()),
        }
    }

    pub(super) fn get(&self, key: &str) -> Option<String> {
        self.files.iter().find_map(|text| self.get_in(text, key))
    }

    /// A value of the file `credentials`.
    pub(super) fn get_shared(&self, key: &str) -> Option<String> {
        self.get_in(&self.files[0], key)
    }

    /// The address of STS in the section that the key `services` names.
    pub(super) fn sts_url(&self) -> Option<String> {
        let heading = format!("[services {}]", self.get("services")?);
        value(&self.files[1], &[heading], Some("sts"), "endpoint_url")
    }

    fn get_in(&self, text: &str, key: &str) -> Option<String> {
        let headings = [format!("[{}]", self.name), format!("[profile {}]", self.name)];
        value(text, &headings, None, key)
    }
}

/// A key without a value begins a group, and the lines that are indented deeper belong to it.
fn value(text: &str, headings: &[String], group: Option<&str>, key: &str) -> Option<String> {
    let section = text
        .lines()
        .skip_while(|line| !headings.iter().any(|heading| heading == line.trim()))
        .skip(1)
        .take_while(|line| !line.trim().starts_with('['))
        .filter(|line| !line.trim().starts_with(['#', ';']));
    let mut open = None;
    for (name, value) in section.filter_map(|line| line.split_once('=')) {
        let depth = name.len() - name.trim_start().len();
        open = open.filter(|(_, outer)| depth > *outer);
        if value.trim().is_empty() {
            open = open.or(Some((name.trim(), depth)));
        } else if name.trim() == key && open.map(|(name, _)| name) == group {
            return Some(value.trim().to_owned());
        }
    }
    None
}

/// The files in `~/.aws`, each with the variable that names another place for it.
const FILES: [(&str, &str); 2] = [
    ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ("AWS_CONFIG_FILE", "config"),
];
