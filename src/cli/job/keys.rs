//! The keys of a job's file (`-f FILE`), which holds the options of `fencegate hold` and the command to run. The keys
//! and their reference table are derived from the flags of [`JobDefinition`].

use std::sync::LazyLock;

use clap::builder::Resettable::Reset;
use clap::{Arg, ArgAction, Args, Command};

use super::definition::JobDefinition;

/// All keys, in the order of the definition.
pub(super) static KEYS: LazyLock<Vec<JobKey>> = LazyLock::new(|| {
    let parser = parser();
    let key = |flag: &Arg| JobKey {
        name: name_of(flag),
        conflicts: parser
            .get_arg_conflicts_with(flag)
            .into_iter()
            .map(name_of)
            .collect(),
        flag: flag.clone(),
    };
    parser.get_arguments().map(key).collect()
});

/// A flag, and the key of the same name.
pub(super) struct JobKey {
    pub(super) name: String,
    flag: Arg,
    /// The names of the keys that this key excludes. A conflict is listed at only one of its two keys.
    conflicts: Vec<String>,
}

/// The kind of value that a key has.
#[derive(PartialEq, Eq)]
pub(super) enum KeyShape {
    Switch,
    Word(Vec<String>),
    One,
    Several,
    /// `NAME=URL`, several times.
    Pairs,
    Locks,
    Command,
}

/// A parser for the flags of a job. It expects no program name before them.
pub(super) fn parser() -> Command {
    JobDefinition::augment_args(Command::new("fencegate").no_binary_name(true))
}

impl JobKey {
    pub(super) fn named(name: &str) -> &'static JobKey {
        let key = KEYS.iter().find(|key| key.name == name);
        key.expect("the definition has this flag")
    }

    /// The key's id in clap's matches.
    pub(super) fn id(&self) -> &str {
        self.flag.get_id().as_str()
    }

    /// The flag, such as `--at-most`. For the key `command` it is only `--`.
    pub(super) fn flag_name(&self) -> String {
        format!("--{}", self.flag.get_long().unwrap_or_default())
    }

    /// The flag without clap's requirements and conflicts, because the job's file may have the other keys.
    pub(super) fn flag_without_constraints(&self) -> Arg {
        let flag = self.flag.clone().required(false).required_unless_present(Reset);
        flag.requires(Reset).conflicts_with(Reset)
    }

    pub(super) fn excludes(&self, other: &JobKey) -> bool {
        self.conflicts.contains(&other.name) || other.conflicts.contains(&self.name)
    }

    /// Whether the key's value is the URL of a lock, or of a barrier or an election that replaces the lock.
    pub(super) fn is_lock_url(&self) -> bool {
        ["lock", "barrier", "follow"].contains(&&*self.name)
    }

    pub(super) fn shape(&self) -> KeyShape {
        let words = self.flag.get_possible_values();
        match self.flag.get_action() {
            ArgAction::SetTrue => KeyShape::Switch,
            ArgAction::Append if self.flag.is_positional() => KeyShape::Command,
            ArgAction::Append if self.name == "lock" => KeyShape::Locks,
            ArgAction::Append if self.value_name().contains('=') => KeyShape::Pairs,
            ArgAction::Append => KeyShape::Several,
            _ if words.is_empty() => KeyShape::One,
            _ => KeyShape::Word(words.iter().map(|word| word.get_name().to_owned()).collect()),
        }
    }

    fn value_name(&self) -> &str {
        let names = self.flag.get_value_names().unwrap_or_default();
        names.first().map_or("", |name| name.as_str())
    }

    fn row(&self) -> String {
        let value = self.value_name();
        let value = match self.shape() {
            KeyShape::Switch => "`true`, `false`".to_owned(),
            KeyShape::Word(words) => format!("`{}`", words.join("`, `")),
            KeyShape::One => format!("`{value}`"),
            KeyShape::Several | KeyShape::Locks => format!("`{value}`, or a list"),
            KeyShape::Pairs => format!("`{{ {} }}`", value.replace('=', ": ")),
            KeyShape::Command => "a list".to_owned(),
        };
        let help = self.flag.get_help().unwrap_or_default().to_string();
        let meaning = Vec::from_iter(help.trim_end_matches('.').split(' ').map(in_reference)).join(" ");
        let default = self.flag.get_default_values().first();
        let default = default.map(|value| format!(" The flag's default is `{}`.", value.display()));
        format!(
            "| `{}` | {value} | {meaning}.{} |\n",
            self.name,
            default.unwrap_or_default()
        )
    }
}

/// A table of all keys, in Markdown.
pub(in crate::cli) fn reference() -> String {
    let rows: String = KEYS.iter().map(JobKey::row).collect();
    format!("| key | value | meaning |\n| --- | --- | --- |\n{rows}")
}

/// Converts a word of the help for the reference. A flag becomes its key, and a URL or an address becomes code.
fn in_reference(word: &str) -> String {
    let bare = word.trim_end_matches([',', '.', ';', ':']);
    let end = &word[bare.len()..];
    match bare.strip_prefix("--") {
        Some(flag) => format!("`{}`{end}", flag.replace('-', "_")),
        None if bare.contains([':', '=']) => format!("`{bare}`{end}"),
        None => word.to_owned(),
    }
}

fn name_of(flag: &Arg) -> String {
    flag.get_long()
        .unwrap_or(flag.get_id().as_str())
        .replace('-', "_")
}
