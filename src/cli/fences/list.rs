//! `fencegate fences list`: prints a running gate's fences, which are its states of the resources. It prints each page
//! before it asks for the next one, so its memory doesn't grow with their number (`benches/peers/run list` measures it).

use super::{AdminSession, FENCES, array};
use crate::base::percent::encoded;
use crate::cli::admin_client::AdminResponse;
use crate::cli::error::{CliError, print_notice, print_part};
use crate::cli::text::{TextTable, cell, escape_controls};

/// The arguments of `fencegate fences list`.
#[derive(clap::Args)]
pub(super) struct ListArgs {
    /// Only names that start with this.
    #[arg(long, default_value = "")]
    prefix: String,
    /// Only names that come after this one.
    #[arg(long)]
    after: Option<String>,
    /// At most this many.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=PAGE_MAX))]
    limit: u64,
    /// List all fences.
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

/// Prints the first page, or all pages: as one table, or as a line of JSON for each page.
pub(super) fn run(arguments: &ListArgs, session: &AdminSession) -> Result<(), CliError> {
    let mut table = TextTable::new(&COLUMNS);
    let mut page = arguments.page(session, arguments.after.as_deref())?;
    loop {
        let fences = array(&page, "fences")?;
        let text = if session.json {
            page.text.clone()
        } else {
            table.lines(fences)
        };
        // A page can be empty, because the gate leaves out fences that were removed while it built the page.
        if !text.is_empty() && print_part(&text)?.is_break() {
            return Ok(());
        }
        for fence in fences.iter().filter(|_| !session.json) {
            if let Some(why) = fence["waits_for"].as_str() {
                print_notice!("{} waits: {}", cell(&fence["resource"]), escape_controls(why));
            }
        }
        let Some(last) = page.value["next"].as_str().map(String::from) else {
            return Ok(());
        };
        if !arguments.all {
            print_notice!(
                "there are more after {}; --all lists all of them",
                escape_controls(&last)
            );
            return Ok(());
        }
        drop(page);
        let next = arguments.page(session, Some(&last));
        page = next.map_err(|error| incomplete(&error, &last))?;
    }
}

impl ListArgs {
    fn page(&self, session: &AdminSession, after: Option<&str>) -> Result<AdminResponse, CliError> {
        let limit = if self.all { PAGE_MAX } else { self.limit };
        let mut path = format!("{FENCES}?prefix={}&limit={limit}", encoded(&self.prefix));
        if let Some(after) = after {
            path += &format!("&after={}", encoded(after));
        }
        session.get(&path)
    }
}

/// The error for a failed later page. The output so far looks like a whole list, so the error says that it isn't.
fn incomplete(error: &CliError, last: &str) -> CliError {
    CliError::runtime(format!(
        "{}\nthe list is incomplete: it ends with {}; give this name to --after to list the rest",
        error.message,
        escape_controls(last)
    ))
}

const COLUMNS: [&str; 7] = [
    "resource",
    "highest",
    "in_flight",
    "in_doubt",
    "waiting",
    "refused",
    "raised_at",
];
/// The largest number of fences that the gate puts into one page.
const PAGE_MAX: u64 = 1000;
