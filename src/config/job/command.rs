//! The key `command` before its variables are replaced. No shell reads it, so this refuses what only a shell would
//! understand.

use std::sync::Arc;

use crate::config::expand::variables_at;
use crate::config::findings::Errors;
use crate::config::tree::{Node, Value};

/// Makes a list of a single text. A value with a problem becomes [`Value::Bad`].
pub(super) fn prepare(command: &mut Node, set_later: &[&str], found: &mut Errors) {
    let is_text = matches!(command.value, Value::Text(_));
    let words = match &mut command.value {
        Value::List(words) => Arc::make_mut(words),
        _ => std::slice::from_mut(command),
    };
    for word in words {
        if let Some(name) = wanted_too_early(word, set_later) {
            let message = format!(
                "command: hold sets {name} only when the command starts, so the file can't put its value here; let a \
                 shell read it, without braces: [sh, -c, 'exec ./job \"${name}\"']"
            );
            found.add(word.at, message);
            word.value = Value::Bad;
        }
    }
    if is_text {
        split(command, found);
    }
}

/// A variable that the word has as `${NAME}`. Or the whole word is `$NAME`, which the program would get as it is.
fn wanted_too_early<'n>(word: &Node, set_later: &[&'n str]) -> Option<&'n str> {
    let Value::Text(text) = &word.value else {
        return None;
    };
    let names = variables_at(word, &[]);
    let is_wanted = |name: &&str| names.iter().any(|one| one == name) || text.strip_prefix('$') == Some(name);
    set_later.iter().copied().find(is_wanted)
}

/// Only plain words are split. They mean the same with and without a shell.
fn split(command: &mut Node, found: &mut Errors) {
    let Value::Text(text) = &command.value else {
        return;
    };
    let is_plain = |sign: char| sign.is_alphanumeric() || " \t-_./:,=+@%".contains(sign);
    if !text.trim().chars().all(is_plain) {
        let message = "command: as one text, it can only have plain words, because hold starts no shell; write a list, \
                       as [./job, \"two words\", \"${NAME}\"], or for a shell [sh, -c, './job > log']";
        found.add(command.at, message.into());
        command.value = Value::Bad;
        return;
    }
    let word = |word: &str| Node {
        at: command.at,
        value: Value::Text(word.into()),
    };
    command.value = Value::List(text.split_whitespace().map(word).collect());
}
