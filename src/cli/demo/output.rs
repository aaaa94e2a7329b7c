//! The output of `fencegate demo`. It is wrapped at 80 columns, and has colours only on a terminal.

use std::io::{IsTerminal, Write};

use crate::config::wrapped;

/// The widest line that is readable everywhere.
const COLUMNS: usize = 80;

/// A heading, with an empty line before it.
pub(crate) fn heading(text: &str) {
    print("");
    for line in wrapped(text, COLUMNS) {
        print(&paint("1", &line));
    }
}

/// A paragraph of explanation.
pub(crate) fn explain(text: &str) {
    for line in wrapped(text, COLUMNS - 3) {
        print(&format!("   {line}"));
    }
}

/// Prints one step of the story. `subject` stands in the margin: a worker's name, `store`, `--` for an action of the
/// demo, `>>>` for a bad outcome, or `ok` for a good one.
pub(crate) fn step(subject: &str, text: &str) {
    let (subject_colour, text_colour) = match subject {
        "A" => ("1;33", ""),
        "B" => ("1;36", ""),
        "--" => ("2", "2"),
        ">>>" => ("1;31", "1;31"),
        "ok" => ("32", "32"),
        _ => ("1", ""),
    };
    let mut margin = subject;
    for line in wrapped(text, COLUMNS - 10) {
        let margin = paint(subject_colour, &format!("   {:<7}", std::mem::take(&mut margin)));
        print(&format!("{margin}{}", paint(text_colour, &line)));
    }
}

/// Prints a line without wrapping, for text that the user may copy.
pub(crate) fn print(line: &str) {
    // `fencegate demo | head` closes the pipe early. The demo goes on, so that its exit code still says whether
    // every step had its expected result.
    let mut out = std::io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

fn paint(colour: &str, text: &str) -> String {
    let unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    match colour.is_empty() || unwanted || !std::io::stdout().is_terminal() {
        true => text.to_owned(),
        false => format!("\x1b[{colour}m{text}\x1b[0m"),
    }
}
