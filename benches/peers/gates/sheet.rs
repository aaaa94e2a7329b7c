//! Collects the figures and the failures of a group of cases, and prints them as a Markdown table.

use std::fmt;
use std::panic::{self, AssertUnwindSafe};

use crate::table::cell;

/// A result, or why there is none.
pub type Outcome<T = f64> = Result<T, String>;

/// Rows and columns appear in the order of their first figure.
#[derive(Default)]
pub struct Sheet(Vec<Entry>);

struct Entry {
    row: String,
    column: String,
    outcome: Outcome,
}

impl Sheet {
    /// A cell with several figures shows their median and their spread.
    pub fn add(&mut self, row: &str, column: &str, outcome: Outcome) {
        self.0.push(Entry {
            row: row.into(),
            column: column.into(),
            outcome,
        });
    }

    /// Adds the figure that `part` takes from a result.
    pub fn add_part<T>(&mut self, row: &str, column: &str, whole: &Outcome<T>, part: impl Fn(&T) -> f64) {
        self.add(row, column, whole.as_ref().map(part).map_err(String::clone));
    }

    fn text_of(&self, row: &str, column: &str) -> String {
        let entries = self
            .0
            .iter()
            .filter(|entry| entry.row == row && entry.column == column);
        let figures: Vec<f64> = entries.clone().flat_map(|entry| entry.outcome.clone()).collect();
        let text = match figures[..] {
            [] => String::new(),
            _ => cell(&figures),
        };
        match entries.count() - figures.len() {
            0 => text,
            _ if figures.is_empty() => "failed".into(),
            failures => format!("{text}, and {failures} failed"),
        }
    }
}

impl fmt::Display for Sheet {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns = distinct(self.0.iter().map(|entry| entry.column.as_str()));
        writeln!(out, "| | {} |", columns.join(" | "))?;
        writeln!(out, "|{}", " --- |".repeat(columns.len() + 1))?;
        for row in distinct(self.0.iter().map(|entry| entry.row.as_str())) {
            let cells: Vec<_> = columns.iter().map(|column| self.text_of(row, column)).collect();
            writeln!(out, "| {row} | {} |", cells.join(" | "))?;
        }
        let failures = self.0.iter().filter_map(|entry| {
            let why = entry.outcome.as_ref().err()?;
            Some((&entry.column, why.lines().next().unwrap_or_default()))
        });
        distinct(failures)
            .iter()
            .try_for_each(|(column, why)| write!(out, "\nFailed with {column}: {why}"))
    }
}

fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut found = Vec::new();
    for item in items {
        if !found.contains(&item) {
            found.push(item);
        }
    }
    found
}

/// Turns a panic into its message.
pub fn attempt<T>(work: impl FnOnce() -> T) -> Outcome<T> {
    panic::catch_unwind(AssertUnwindSafe(work)).map_err(|panic| match panic.downcast::<String>() {
        Ok(text) => *text,
        Err(panic) => (*panic.downcast_ref::<&str>().unwrap_or(&"a panic")).into(),
    })
}

/// Works on each subject once in each round, in a changing order. A subject that fails drops out.
pub fn alternate<S>(subjects: &mut [Outcome<S>], rounds: usize, work: impl Fn(&mut S)) {
    for round in 0..rounds {
        for at in 0..subjects.len() {
            // Also backwards, because a subject can suffer from what the one before has left to do.
            let at = if round % 2 == 0 {
                at
            } else {
                subjects.len() - 1 - at
            };
            let slot = &mut subjects[(at + round / 2) % subjects.len()];
            if let Ok(subject) = slot
                && let Err(why) = attempt(|| work(subject))
            {
                *slot = Err(why);
            }
        }
    }
}

pub fn ratio(figure: &Outcome, base: &Outcome) -> Outcome {
    Ok(figure.clone()? / base.clone()?)
}
