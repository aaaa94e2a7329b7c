//! One step of a *lock-down*, which closes a store to writes that don't pass the gate. `fencegate lock-down` prints or
//! runs such steps. This file also assembles their shell scripts.
//!
//! A step that runs on the gate's host is a script, which can run again after each change. Any other step is a text,
//! whose indented lines are for the store's administrator.

use crate::setup::draft::shell_quote;

#[derive(PartialEq)]
pub(crate) struct LockDownStep {
    /// The instructions for the user. If there is a script, they include the indented command line that runs it.
    pub(crate) text: String,
    pub(crate) script: Option<String>,
}

impl From<String> for LockDownStep {
    fn from(text: String) -> LockDownStep {
        LockDownStep { text, script: None }
    }
}

/// Assembles a script: the comment `about`, the variables, a function `steps` with these lines, and `functions`.
pub(super) fn script(about: &str, variables: &[(&str, &str)], steps: &[String], functions: &str) -> String {
    let mut lines = vec!["#!/bin/sh".to_owned()];
    lines.extend(about.lines().map(|line| format!("# {line}")));
    lines.push(String::new());
    lines.extend(
        variables
            .iter()
            .map(|(name, value)| format!("{name}={}", word(value))),
    );
    lines.push("\nsteps() {".into());
    lines.extend(steps.iter().map(|step| format!("    {step}")));
    lines.push("}\n".into());
    let is_for_linter = |line: &&str| line.starts_with("# shellcheck shell");
    lines.extend(functions.lines().skip_while(is_for_linter).map(str::to_owned));
    lines.join("\n")
}

/// A line of a script that calls `function` with these arguments, quoted for the shell.
pub(super) fn call<'w>(function: &str, arguments: impl IntoIterator<Item = &'w str>) -> String {
    arguments
        .into_iter()
        .fold(function.into(), |line, argument| line + " " + &word(argument))
}

fn word(text: &str) -> String {
    if text.is_empty() {
        "''".into()
    } else {
        shell_quote(text)
    }
}
