//! Checks the key `command` in the file of `fencegate hold -f`, which names the program that `hold` runs under a lock.
//! The check runs before environment variables are replaced in the value.
//! `hold` starts the command without a shell, so this module refuses syntax that only a shell would understand.

use std::sync::Arc;

use crate::config::diagnostics::ErrorDiagnostics;
use crate::config::expand::variables_at;
use crate::config::tree::{YamlNode, YamlValue};

/// Checks the command, and splits a single text into a list of words. `set_later` names the variables that `hold` sets
/// only when the command starts. A value with a problem becomes [`YamlValue::Bad`].
pub(super) fn prepare(command: &mut YamlNode, set_later: &[&str], found: &mut ErrorDiagnostics) {
    let is_text = matches!(command.value, YamlValue::Text(_));
    let words = match &mut command.value {
        YamlValue::List(words) => Arc::make_mut(words),
        _ => std::slice::from_mut(command),
    };
    for word in words {
        if let Some(name) = variable_used_too_early(word, set_later) {
            let message = format!(
                "command: hold sets {name} only when the command starts, so the file can't put its value here; let a \
                 shell read it, without braces: [sh, -c, 'exec ./job \"${name}\"']"
            );
            found.add(word.at, message);
            word.value = YamlValue::Bad;
        }
    }
    if is_text {
        split(command, found);
    }
}

/// Finds a variable of `set_later` that the word uses as `${NAME}`. A word that is exactly `$NAME` counts too, because
/// the program would get that text unchanged.
fn variable_used_too_early<'n>(word: &YamlNode, set_later: &[&'n str]) -> Option<&'n str> {
    let YamlValue::Text(text) = &word.value else {
        return None;
    };
    let names = variables_at(word, &[]);
    let is_wanted = |name: &&str| names.iter().any(|one| one == name) || text.strip_prefix('$') == Some(name);
    set_later.iter().copied().find(is_wanted)
}

/// Splits a text at white space. Only plain words are accepted, because they mean the same with and without a shell.
fn split(command: &mut YamlNode, found: &mut ErrorDiagnostics) {
    let YamlValue::Text(text) = &command.value else {
        return;
    };
    let is_plain = |sign: char| sign.is_alphanumeric() || " \t-_./:,=+@%".contains(sign);
    if !text.trim().chars().all(is_plain) {
        let message = "command: as one text, it can only have plain words, because hold starts no shell; write a list, \
                       as [./job, \"two words\", \"${NAME}\"], or for a shell [sh, -c, './job > log']";
        found.add(command.at, message.into());
        command.value = YamlValue::Bad;
        return;
    }
    let word = |word: &str| YamlNode {
        at: command.at,
        value: YamlValue::Text(word.into()),
    };
    command.value = YamlValue::List(text.split_whitespace().map(word).collect());
}
