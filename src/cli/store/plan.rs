//! Works out what `fencegate store import` will change, before anything is written. It merges an export into the
//! *ledger*, where a gate stores its marks (each resource's highest token). Marks and floors only go up. A *floor* is
//! the lowest accepted token for the resources whose marks were forgotten.

use std::sync::Arc;

use super::marker_text;
use crate::cli::error::CliError;
use crate::cli::text::escape_controls;
use crate::marks::ledger::{AuditEntry, Floors, LedgerContents, Mark, MarkChange, RunMarker};
use crate::observe::ProgressLine;

/// The changes of an import, and what it leaves as it is.
#[derive(Debug, Default)]
pub(super) struct ImportPlan {
    /// All changes, in their order.
    pub(super) changes: Vec<MarkChange>,
    /// The floors that are new or go up.
    pub(super) floors: Floors,
    /// The marker after the import, which says whether the next start must wait for old writes.
    pub(super) marker: RunMarker,
    /// A line for each mark that goes up.
    raised: Vec<String>,
    /// A line for each mark that is higher in the ledger than in the export.
    higher: Vec<String>,
    /// How many marks the ledger lacks, and how many it has with the same token.
    new: usize,
    same: usize,
    resets_added: usize,
    resets_already_present: usize,
}

impl ImportPlan {
    /// `existing` is the ledger's present content, and `imported` is the export.
    ///
    /// # Errors
    /// A resource has tokens of another kind in the ledger. They can't be compared with those of the export.
    pub(super) fn new(existing: &LedgerContents, imported: &LedgerContents) -> Result<ImportPlan, CliError> {
        let held_floors = &existing.floors;
        let offered_floors = &imported.floors;
        let progress = ProgressLine::start("comparing the marks", Some(imported.marks.len()));
        check_formats(existing, imported)?;
        let mut plan = ImportPlan {
            marker: marker(existing.found, imported.found),
            ..ImportPlan::default()
        };
        for (name, mark) in &imported.marks {
            progress.advance();
            match existing.marks.get(name) {
                None => plan.add_mark(
                    name,
                    raised_to_floor(name, mark, held_floors).unwrap_or(*mark),
                    None,
                ),
                existing => plan.add_mark(name, *mark, existing),
            }
        }
        for (name, mark) in &existing.marks {
            let raised_to_floor = raised_to_floor(name, mark, offered_floors);
            if let Some(raised_to_floor) = raised_to_floor.filter(|_| !imported.marks.contains_key(name)) {
                plan.add_mark(name, raised_to_floor, Some(mark));
            }
        }
        let mut floors = held_floors.clone();
        for floor in offered_floors.all().iter().filter(|floor| floors.raise(floor)) {
            plan.floors.raise(floor);
        }
        plan.add_resets(&existing.resets, &imported.resets);
        Ok(plan)
    }

    fn add_mark(&mut self, name: &str, mark: Mark, existing: Option<&Mark>) {
        let shown = |mark: &Mark| mark.format.show(mark.token);
        match existing {
            None => self.new += 1,
            Some(existing) if existing.token == mark.token => {
                self.same += 1;
                return;
            }
            Some(existing) if existing.token > mark.token => {
                let name = escape_controls(name);
                let existing = shown(existing);
                let mark = shown(&mark);
                let line = format!("stays   {name}: {existing}, which is higher than the export's {mark}");
                self.higher.push(line);
                return;
            }
            Some(existing) => {
                let line = format!(
                    "raised  {}: {} -> {}",
                    escape_controls(name),
                    shown(existing),
                    shown(&mark)
                );
                self.raised.push(line);
            }
        }
        let name = Arc::from(name);
        self.changes.push(MarkChange::Raise { name, mark });
    }

    /// Adds the resets that the ledger doesn't have yet, so that a second import adds nothing. Sequence numbers
    /// are not compared, because they differ from ledger to ledger.
    fn add_resets(&mut self, existing: &[AuditEntry], imported: &[AuditEntry]) {
        let mut existing: Vec<&AuditEntry> = existing.iter().collect();
        for entry in imported {
            let is_same = |existing: &&AuditEntry| {
                (&existing.name, existing.mark, &existing.audit) == (&entry.name, entry.mark, &entry.audit)
            };
            if let Some(at) = existing.iter().position(is_same) {
                existing.remove(at);
                self.resets_already_present += 1;
                continue;
            }
            self.resets_added += 1;
            self.changes.push(MarkChange::Note {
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
            self.resets_added, self.resets_already_present
        ));
        for floor in self.floors.all() {
            let token = floor.mark.format.show(floor.mark.token);
            lines.push(format!(
                "floor    {}: {token}",
                escape_controls(floor.pattern.as_str())
            ));
        }
        lines.push(format!("marker   {}", marker_text(self.marker)));
        lines.join("\n")
    }
}

/// For a resource with a mark on only one side (the ledger or the export): that mark, raised to the other side's
/// floor. `None` unless that floor is higher. The other side may have forgotten a higher mark of this resource, and a
/// floor doesn't apply to a resource that has a mark.
fn raised_to_floor(name: &str, mark: &Mark, floors: &Floors) -> Option<Mark> {
    let token = floors.floor_for(name, mark.format)?.mark.token;
    (token > mark.token).then_some(Mark { token, ..*mark })
}

fn check_formats(existing: &LedgerContents, imported: &LedgerContents) -> Result<(), CliError> {
    let mut wrong = imported.marks.iter().filter_map(|(name, mark)| {
        let existing = existing.marks.get(name)?.format;
        let imported = mark.format;
        (!existing.same_kind(imported)).then(|| {
            let existing = existing.as_str();
            let imported = imported.as_str();
            format!(
                "{}: {existing} here, {imported} in the export",
                escape_controls(name)
            )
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
    Err(CliError::runtime(format!(
        "nothing was changed: the tokens of these resources have formats that can't be compared:\n{}",
        lines.join("\n")
    )))
}

/// Merges the two sides' records of their last stop. The result is clean only if both are. After an unclean stop,
/// writes in flight can still take effect during `settle_after`, so the longest such time of an unclean side counts.
fn marker(existing: RunMarker, imported: RunMarker) -> RunMarker {
    match (existing.clean, imported.clean) {
        (true, false) => imported,
        (false, true) => existing,
        (clean, _) => RunMarker {
            clean,
            settle_after: existing.settle_after.max(imported.settle_after),
        },
    }
}

const SHOWN_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{RunMarker, marker};

    fn found(clean: bool, seconds: u64) -> RunMarker {
        RunMarker {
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
