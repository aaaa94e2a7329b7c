//! The output of `fencegate store inspect`, as JSON and as a text that is made from that JSON. It shows the content of
//! a *ledger*, where a gate stores its marks (each resource's highest token).

use serde_json::{Value, json};

use super::location::LedgerLocation;
use super::{LedgerDump, marker_text};
use crate::base::time::rfc3339;
use crate::cli::text::{escape_controls, table};
use crate::marks::ledger::{AuditEntry, Mark, MarksId};
use crate::server::admin::floors;

/// The ledger as JSON, with at most `limit` marks whose names start with `prefix`, and the latest `limit` resets.
pub(super) fn json(location: &LedgerLocation, dump: &LedgerDump, prefix: &str, limit: usize) -> Value {
    let contents = &dump.contents;
    let mut matching = contents.marks.iter().filter(|(name, _)| name.starts_with(prefix));
    let marks: Vec<Value> = matching.by_ref().take(limit).map(mark).collect();
    let resets: Vec<Value> = contents.resets.iter().rev().take(limit).map(reset).collect();
    let mut value = json!({
        "kind": location.kind(),
        "place": location.place(),
        "id": MarksId::find_in(&dump.metadata_lists).map(|id| id.to_string()),
        "format": dump.format,
        "clean": contents.found.clean,
        "settle_after_ms": u64::try_from(contents.found.settle_after.as_millis()).unwrap_or(u64::MAX),
        "mark_count": contents.marks.len(),
        "reset_count": contents.resets.len(),
        "marks": marks,
        "more": matching.next().is_some(),
        "resets": resets,
        "memos": dump.metadata_lists,
        "floors": dump.contents.floors.all().iter().map(floors::floor_json).collect::<Value>(),
    });
    for (name, text) in &dump.details {
        value[name] = text.as_str().into();
    }
    value
}

fn mark((name, mark): (&String, &Mark)) -> Value {
    json!({
        "resource": name,
        "token": mark.format.show(mark.token).to_string(),
        "format": mark.format.as_str(),
        "raised_at": rfc3339(mark.raised_at_ms),
    })
}

fn reset(entry: &AuditEntry) -> Value {
    let AuditEntry { mark, audit, .. } = entry;
    json!({
        "sequence": entry.sequence,
        "at": rfc3339(mark.raised_at_ms),
        "resource": entry.name,
        "from": (!audit.from.is_empty()).then_some(&audit.from),
        "to": mark.format.show(mark.token).to_string(),
        "format": mark.format.as_str(),
        "by": audit.by,
        "reason": audit.reason,
    })
}

/// The ledger as text for people. `shown` is the result of [`json()`].
pub(super) fn text(location: &LedgerLocation, dump: &LedgerDump, shown: &Value) -> String {
    let contents = &dump.contents;
    let format = dump.format;
    let marker = marker_text(contents.found);
    let mut text = format!("store    {location}\nformat   {format}\nmarker   {marker}\n");
    if let Some(id) = MarksId::find_in(&dump.metadata_lists) {
        text += &format!("id       {id}\n");
    }
    for (name, value) in &dump.details {
        text += &format!("{name:<8} {}\n", escape_controls(value));
    }
    text += &format!("marks    {}\n", contents.marks.len());
    text += &format!("resets   {}\n", contents.resets.len());
    for (metadata_list, entries) in &dump.metadata_lists {
        for entry in entries.iter().filter(|entry| entry["in_effect"] == true) {
            let listener = escape_controls(entry["listener"].as_str().unwrap_or_default());
            text += &format!(
                "memo     earlier {} of the listener {listener}\n",
                metadata_list.as_str()
            );
        }
    }
    let tables: [(&str, &[&str]); 3] = [
        ("floors", &["pattern", "token", "format", "raised_at"]),
        ("marks", &["resource", "token", "format", "raised_at"]),
        (
            "resets",
            &["sequence", "at", "resource", "from", "to", "by", "reason"],
        ),
    ];
    for (name, members) in tables {
        if let Some(objects) = shown[name].as_array().filter(|objects| !objects.is_empty()) {
            text += &format!("\n{}\n", table(members, objects));
        }
    }
    if shown["more"] == true {
        text += "\nthere are more marks; choose them with --prefix, or raise --limit";
    }
    text
}
