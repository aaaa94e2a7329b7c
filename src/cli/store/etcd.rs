//! Access to a ledger in etcd for `fencegate store`. The ledger is the prefix under which the gates keep their marks
//! (each resource's highest token). A read needs no ownership. An import first becomes the *owner*, the only instance
//! that may change the marks, so that no gate runs meanwhile.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::LedgerDump;
use super::plan::ImportPlan;
use crate::base::backoff::Backoff;
use crate::cli::error::CliError;
use crate::config::ActiveMode;
use crate::marks::ledger::etcd::{
    self, EtcdAgent, EtcdLedger, EtcdLedgerSettings, EtcdOpenError, FORMAT, FORMAT_ALL, FORMAT_FLOORS,
    NAME_BYTES_MAX, OwnershipEvent, PrefixReader,
};
use crate::marks::ledger::{
    FloorChange, Ledger, LedgerContents, LedgerError, MarkChange, MetadataEntries, SettleAfter,
    change_floors_blocking,
};
use crate::observe::ProgressLine;

/// Reads everything at one revision. `None` if the prefix was never used.
pub(super) fn read(settings: &EtcdLedgerSettings) -> Result<Option<LedgerDump>, CliError> {
    let _progress = ProgressLine::start("reading the marks from etcd", None);
    let reader = PrefixReader::open(settings.clone())?;
    let view = reader.view().clone();
    let Some(found) = view.found else { return Ok(None) };
    let mut resets = reader.audit_trail(usize::MAX)?;
    resets.reverse();
    let contents = LedgerContents {
        marks: reader.scan("", None, usize::MAX)?.into_iter().collect(),
        resets,
        found,
        floors: reader.floors()?,
    };
    let mut details = vec![
        ("owner", view.owner.clone().unwrap_or_else(|| "none".into())),
        ("cluster", view.cluster.clone()),
        ("revision", view.revision.to_string()),
    ];
    if let Some(made_in) = view.made_in.filter(|made_in| *made_in != view.cluster) {
        details.push(("made_in", made_in));
        details.push(("restored", "no gate serves before `fencegate store adopt`".into()));
    }
    if reader.are_all_active() {
        details.push(("active", "all".into()));
    }
    Ok(Some(LedgerDump {
        format: match (reader.are_all_active(), contents.floors.is_empty()) {
            (true, _) => FORMAT_ALL,
            (false, true) => FORMAT,
            (false, false) => FORMAT_FLOORS,
        },
        contents,
        metadata_lists: reader.metadata_entries()?,
        owner: view.owner,
        details,
    }))
}

/// Imports as the owner of the prefix, so that no gate runs meanwhile, and gives up the ownership at the end. This
/// switches a prefix with `store.active: all` back to a single owner. The next gate that starts switches it to `all`.
pub(super) fn import(
    settings: &EtcdLedgerSettings,
    imported: &LedgerContents,
    metadata_lists: &MetadataEntries,
) -> Result<ImportPlan, CliError> {
    check_names(imported)?;
    let dump = read(settings)?;
    if let Some(owner) = dump.as_ref().and_then(|dump| dump.owner.as_ref()) {
        return Err(owned_error(owner));
    }
    // Check the export before becoming the owner. A refused import then doesn't change the marker, the ledger's record
    // of whether the last owner has stopped cleanly.
    let existing = dump.map(|dump| dump.contents).unwrap_or_default();
    let marker = ImportPlan::new(&existing, imported)?.marker;
    let settings = EtcdLedgerSettings {
        // If this process is killed, the next owner must wait for old writes as long as after a complete import.
        settle_after: SettleAfter::new(marker.settle_after),
        instance: format!("fencegate store import, {}", settings.instance),
        // An import needs the prefix for itself, and may be the first to give it an id.
        active: ActiveMode::One,
        marks_id: None,
        ..settings.clone()
    };
    let (sender, events) = unbounded_channel();
    let agent = EtcdAgent::start(settings, Arc::new(|_| ()), sender)?;
    let (ledger, existing) = wait_for_ownership(&agent, events)?;
    let plan = ImportPlan::new(&existing, imported)?;
    // The floors come last. A floor is the lowest accepted token for resources without a mark. If the floors came
    // first and the import failed, a second import would raise each mark that is still missing to its floor.
    let written = write(&ledger, &plan.changes).and_then(|()| match plan.floors.is_empty() {
        true => Ok(()),
        false => change_floors_blocking(&*ledger, FloorChange::raising(plan.floors.clone())),
    });
    let add_metadata_lists = |()| {
        agent
            .metadata()
            .add(metadata_lists)
            .map_err(|error| LedgerError::Failed(error.to_string()))
    };
    if let Err(error) = written.and_then(add_metadata_lists) {
        let _unclean_anyway = ledger.close(false);
        return Err(CliError::runtime(format!(
            "not everything was imported: {error}; start no gate before a new import has succeeded"
        )));
    }
    ledger.close(plan.marker.clean).map_err(|error| {
        CliError::runtime(format!(
            "all marks were imported, but the ownership could not be given up, so the next start waits: {error}"
        ))
    })?;
    Ok(plan)
}

/// Records that the prefix belongs to the etcd cluster that answers now.
pub(super) fn adopt(settings: &EtcdLedgerSettings, reason: &str) -> Result<String, CliError> {
    let adopted = etcd::adopt(settings.clone(), reason, &settings.instance)?;
    let before = adopted
        .from
        .map(|from| format!(" (before: {from})"))
        .unwrap_or_default();
    Ok(format!(
        "belongs to the cluster {}{before} from revision {} on; the next owner waits as after an unclean stop",
        adopted.cluster, adopted.revision
    ))
}

/// Refuses a resource name that is too long for etcd, before anything is written.
fn check_names(imported: &LedgerContents) -> Result<(), CliError> {
    let resets = imported.resets.iter().map(|entry| &entry.name);
    match imported.marks.keys().chain(resets).map(String::len).max() {
        Some(longest) if longest > NAME_BYTES_MAX => Err(CliError::runtime(format!(
            "nothing was changed: a resource's name has {longest} bytes, and etcd takes {NAME_BYTES_MAX} at most"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Waits until this process owns the prefix, and returns what the prefix holds at that time.
fn wait_for_ownership(
    agent: &EtcdAgent,
    mut events: UnboundedReceiver<OwnershipEvent>,
) -> Result<(Arc<EtcdLedger>, LedgerContents), CliError> {
    let _progress = ProgressLine::start("taking over the marks in etcd", None);
    let event = async { tokio::time::timeout(ELECTION_TIMEOUT, events.recv()).await };
    let why = match crate::cli::runtime()?.block_on(event) {
        Ok(Some(OwnershipEvent::Elected {
            ledger, marks, found, ..
        })) => {
            let resets = ledger.audit_trail(usize::MAX);
            let mut resets = resets.map_err(|error| CliError::runtime(error.to_string()))?;
            resets.reverse();
            let contents = LedgerContents {
                marks: marks.into_iter().collect(),
                resets,
                found,
                floors: ledger.floors(),
            };
            return Ok((ledger, contents));
        }
        Ok(Some(OwnershipEvent::Fatal(error))) => return Err(error.into()),
        Ok(Some(OwnershipEvent::Ended(why))) => why,
        Ok(Some(OwnershipEvent::Lapsed | OwnershipEvent::Regained) | None) | Err(_) => {
            let status = agent.status();
            let why = status.history.or(status.unreachable);
            match (why.or_else(|| agent.why_standing_by()), status.owner) {
                (Some(why), _) => why,
                (None, Some(owner)) => return Err(owned_error(&owner)),
                (None, None) => "etcd doesn't let this process own the prefix".into(),
            }
        }
    };
    Err(CliError::runtime(format!("nothing was changed: {why}")))
}

/// Makes all changes durable. If etcd doesn't answer, raises are retried for a while, as a gate does. Entries for
/// the audit trail are sent only once, because nothing shows whether the first attempt has succeeded. The next
/// import adds those that are missing.
fn write(ledger: &EtcdLedger, changes: &[MarkChange]) -> Result<(), LedgerError> {
    let is_raise = |change: &MarkChange| matches!(change, MarkChange::Raise { .. });
    let (raises, notes): (Vec<MarkChange>, Vec<MarkChange>) = changes.iter().cloned().partition(is_raise);
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let progress = ProgressLine::start("saving the marks", Some(raises.len()));
    for part in raises.chunks(BATCH_MAX) {
        while let Err(error) = submit(ledger, part) {
            if ledger.end_reason().is_some() || Instant::now() > deadline {
                return Err(error);
            }
            std::thread::sleep(Backoff::jittered(RETRY_PAUSE));
        }
        progress.advance_by(part.len());
    }
    notes.chunks(BATCH_MAX).try_for_each(|part| submit(ledger, part))
}

/// Submits the changes together, and waits until all of them are durable.
fn submit(ledger: &EtcdLedger, changes: &[MarkChange]) -> Result<(), LedgerError> {
    let submitted = changes.iter().map(|change| {
        let (sender, receiver) = channel();
        ledger.submit(change.clone(), Box::new(move |result| drop(sender.send(result))));
        receiver
    });
    let receivers: Vec<_> = submitted.collect();
    receivers
        .iter()
        .try_for_each(|receiver| receiver.recv().unwrap_or(Err(LedgerError::Closed)))
}

fn owned_error(owner: &str) -> CliError {
    CliError::runtime(format!(
        "nothing was changed: {owner} owns the prefix; stop every gate. If that one is gone already, wait until its \
         lease has run out (owner_ttl)"
    ))
}

impl From<EtcdOpenError> for CliError {
    fn from(error: EtcdOpenError) -> CliError {
        match error {
            EtcdOpenError::Settings(_) => CliError::usage(error.to_string()),
            other => CliError::runtime(other.to_string()),
        }
    }
}

/// The timeout for becoming the owner. That usually takes less than a second, but many marks take longer to read.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long raises are retried, for all of them together.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many changes are submitted at a time: enough to fill transactions, and few enough to limit the memory.
const BATCH_MAX: usize = 4096;
