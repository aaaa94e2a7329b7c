//! What an import changes in a store. It is worked out before anything is written.

use std::sync::Arc;

use super::marker_text;
use crate::cli::failed::Failed;
use crate::cli::text::plain;
use crate::marks::ledger::{AuditEntry, Change, Contents, Floors, Found, Mark, Whole};
use crate::observe::Progress;

/// The changes of an import, and what it leaves as it is.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// All changes, in their order.
    pub(super) changes: Vec<Change>,
    /// The floors that are new or go up.
    pub(super) floors: Floors,
    /// The marker after the import.
    pub(super) marker: Found,
    /// A line for each mark that goes up.
    raised: Vec<String>,
    /// A line for each mark that is higher here.
    higher: Vec<String>,
    new: usize,
    same: usize,
    resets_added: usize,
    resets_there: usize,
}

impl Plan {
    /// `held` is what the store holds, and `offered` is the export.
    ///
    /// # Errors
    /// A resource has tokens of another kind in the store. They can't be compared with those of the export.
    pub(super) fn new(held: &Whole, offered: &Whole) -> Result<Plan, Failed> {
        let (held_floors, offered_floors) = (&held.floors, &offered.floors);
        let (held, offered) = (&held.contents, &offered.contents);
        let progress = Progress::start("comparing the marks", Some(offered.marks.len()));
        check_formats(held, offered)?;
        let mut plan = Plan {
            marker: marker(held.found, offered.found),
            ..Plan::default()
        };
        for (name, mark) in &offered.marks {
            progress.advance();
            match held.marks.get(name) {
                None => plan.add_mark(name, lifted(name, mark, held_floors).unwrap_or(*mark), None),
                held => plan.add_mark(name, *mark, held),
            }
        }
        for (name, mark) in &held.marks {
            let lifted = lifted(name, mark, offered_floors);
            if let Some(lifted) = lifted.filter(|_| !offered.marks.contains_key(name)) {
                plan.add_mark(name, lifted, Some(mark));
            }
        }
        let mut floors = held_floors.clone();
        for floor in offered_floors.all().iter().filter(|floor| floors.raise(floor)) {
            plan.floors.raise(floor);
        }
        plan.add_resets(&held.resets, &offered.resets);
        Ok(plan)
    }

    fn add_mark(&mut self, name: &str, mark: Mark, held: Option<&Mark>) {
        let shown = |mark: &Mark| mark.format.show(mark.token);
        match held {
            None => self.new += 1,
            Some(held) if held.token == mark.token => {
                self.same += 1;
                return;
            }
            Some(held) if held.token > mark.token => {
                let (name, held, mark) = (plain(name), shown(held), shown(&mark));
                let line = format!("stays   {name}: {held}, which is higher than the export's {mark}");
                self.higher.push(line);
                return;
            }
            Some(held) => {
                let line = format!("raised  {}: {} -> {}", plain(name), shown(held), shown(&mark));
                self.raised.push(line);
            }
        }
        let name = Arc::from(name);
        self.changes.push(Change::Raise { name, mark });
    }

    /// Adds the resets that the store doesn't have yet, so that a second import adds nothing. Their numbers
    /// differ from store to store.
    fn add_resets(&mut self, held: &[AuditEntry], offered: &[AuditEntry]) {
        let mut held: Vec<&AuditEntry> = held.iter().collect();
        for entry in offered {
            let is_same = |held: &&AuditEntry| {
                (&held.name, held.mark, &held.audit) == (&entry.name, entry.mark, &entry.audit)
            };
            if let Some(at) = held.iter().position(is_same) {
                held.remove(at);
                self.resets_there += 1;
                continue;
            }
            self.resets_added += 1;
            self.changes.push(Change::Note {
                name: Arc::from(&*entry.name),
                mark: entry.mark,
                audit: entry.audit.clone(),
            });
        }
    }

    /// The plan as text.
    pub(super) fn text(&self) -> String {
        let mut lines = [&*self.raised, &*self.higher].concat();
        lines.push(format!(
            "marks    {} new, {} raised, {} there already, {} higher here",
            self.new,
            self.raised.len(),
            self.same,
            self.higher.len()
        ));
        lines.push(format!(
            "resets   {} added, {} there already",
            self.resets_added, self.resets_there
        ));
        for floor in self.floors.all() {
            let token = floor.mark.format.show(floor.mark.token);
            lines.push(format!("floor    {}: {token}", plain(floor.pattern.as_str())));
        }
        lines.push(format!("marker   {}", marker_text(self.marker)));
        lines.join("\n")
    }
}

/// A mark that only one side has, if the other side's floor is higher. That side may have forgotten a higher
/// mark of the resource, and a floor doesn't count where there is a mark.
fn lifted(name: &str, mark: &Mark, floors: &Floors) -> Option<Mark> {
    let token = floors.over(name, mark.format)?.mark.token;
    (token > mark.token).then_some(Mark { token, ..*mark })
}

fn check_formats(held: &Contents, offered: &Contents) -> Result<(), Failed> {
    let mut wrong = offered.marks.iter().filter_map(|(name, mark)| {
        let (held, offered) = (held.marks.get(name)?.format, mark.format);
        (!held.same_kind(offered)).then(|| {
            let (held, offered) = (held.as_str(), offered.as_str());
            format!("{}: {held} here, {offered} in the export", plain(name))
        })
    });
    let mut lines: Vec<String> = wrong.by_ref().take(SHOWN_MAX).collect();
    if lines.is_empty() {
        return Ok(());
    }
    match wrong.count() {
        0 => {}
        more => lines.push(format!("and {more} more")),
    }
    Err(Failed::now(format!(
        "nothing was changed: the tokens of these resources have formats that can't be compared:\n{}",
        lines.join("\n")
    )))
}

/// The marker is clean only if both were. After an unclean end, writes that were in flight can still take
/// effect during `settle_after`, so the longest one of an unclean end counts.
fn marker(held: Found, offered: Found) -> Found {
    match (held.clean, offered.clean) {
        (true, false) => offered,
        (false, true) => held,
        (clean, _) => Found {
            clean,
            settle_after: held.settle_after.max(offered.settle_after),
        },
    }
}

const SHOWN_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{Found, marker};

    fn found(clean: bool, seconds: u64) -> Found {
        Found {
            clean,
            settle_after: Duration::from_secs(seconds),
        }
    }

    #[test]
    fn the_marker_is_clean_only_if_both_are_and_has_the_longest_wait_that_counts() {
        assert_eq!(marker(found(true, 60), found(true, 5)), found(true, 60));
        assert_eq!(marker(found(true, 60), found(false, 5)), found(false, 5));
        assert_eq!(marker(found(false, 60), found(true, 90)), found(false, 60));
        assert_eq!(marker(found(false, 60), found(false, 90)), found(false, 90));
    }
}
