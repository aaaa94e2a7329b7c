//! `fencegate fences list`. It prints each page before it asks for the next one, so its memory doesn't grow
//! with the number of marks (`benches/peers/run list`).

use super::{FENCES, Session, array};
use crate::base::percent::encoded;
use crate::cli::admin_client::Reply;
use crate::cli::failed::{Failed, print_part};
use crate::cli::text::{Table, cell, plain};

/// The arguments of `fencegate fences list`.
#[derive(clap::Args)]
pub(super) struct Arguments {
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
pub(super) fn run(arguments: &Arguments, session: &Session) -> Result<(), Failed> {
    let mut table = Table::new(&COLUMNS);
    let mut page = arguments.page(session, arguments.after.as_deref())?;
    loop {
        let fences = array(&page, "fences")?;
        let text = if session.json {
            page.text.clone()
        } else {
            table.lines(fences)
        };
        // A page can be empty, because the gate leaves out fences that have gone while it read them.
        if !text.is_empty() && print_part(&text)?.is_break() {
            return Ok(());
        }
        for fence in fences.iter().filter(|_| !session.json) {
            if let Some(why) = fence["waits_for"].as_str() {
                eprintln!("{} waits: {}", cell(&fence["resource"]), plain(why));
            }
        }
        let Some(last) = page.value["next"].as_str().map(String::from) else {
            return Ok(());
        };
        if !arguments.all {
            eprintln!("there are more after {}; --all lists all of them", plain(&last));
            return Ok(());
        }
        drop(page);
        let next = arguments.page(session, Some(&last));
        page = next.map_err(|failed| incomplete(&failed, &last))?;
    }
}

impl Arguments {
    fn page(&self, session: &Session, after: Option<&str>) -> Result<Reply, Failed> {
        let limit = if self.all { PAGE_MAX } else { self.limit };
        let mut path = format!("{FENCES}?prefix={}&limit={limit}", encoded(&self.prefix));
        if let Some(after) = after {
            path += &format!("&after={}", encoded(after));
        }
        session.get(&path)
    }
}

/// The output so far looks like a whole list, so the error says that it isn't.
fn incomplete(failed: &Failed, last: &str) -> Failed {
    Failed::now(format!(
        "{}\nthe list is incomplete: it ends with {}; give this name to --after to list the rest",
        failed.message,
        plain(last)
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
/// The most that the gate puts into one page.
const PAGE_MAX: u64 = 1000;
