//! The store in etcd for `fencegate store`: read without owning it, and imported into as its owner.

use std::sync::Arc;
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::Snapshot;
use super::plan::Plan;
use crate::base::pause::Pause;
use crate::cli::failed::Failed;
use crate::marks::ledger::etcd::{
    self, Agent, EtcdLedger, Event, FORMAT, FORMAT_ALL, FORMAT_FLOORS, NAME_BYTES_MAX, OpenError, Reader,
    Settings,
};
use crate::marks::ledger::{
    Change, Contents, FloorChange, Ledger, MemoEntries, SettleAfter, StoreError, Whole, change_floors_now,
};
use crate::observe::Progress;

/// Reads everything at one revision. `None` if the prefix was never used.
pub(super) fn read(settings: &Settings) -> Result<Option<Snapshot>, Failed> {
    let _progress = Progress::start("reading the marks from etcd", None);
    let reader = Reader::open(settings.clone())?;
    let view = reader.view().clone();
    let Some(found) = view.found else { return Ok(None) };
    let mut resets = reader.audit_trail(usize::MAX)?;
    resets.reverse();
    let contents = Contents {
        marks: reader.scan("", None, usize::MAX)?.into_iter().collect(),
        resets,
        found,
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
    let floors = reader.floors()?;
    Ok(Some(Snapshot {
        format: match (reader.are_all_active(), floors.is_empty()) {
            (true, _) => FORMAT_ALL,
            (false, true) => FORMAT,
            (false, false) => FORMAT_FLOORS,
        },
        whole: Whole { contents, floors },
        memos: reader.memos()?,
        owner: view.owner,
        details,
    }))
}

/// Becomes the owner of the prefix like an instance, so that no gate runs meanwhile, and gives the ownership
/// up at the end. That turns a prefix with `store.active: all` back; the next gate turns it again.
pub(super) fn import(settings: &Settings, offered: &Whole, memos: &MemoEntries) -> Result<Plan, Failed> {
    check_names(&offered.contents)?;
    let snapshot = read(settings)?;
    if let Some(owner) = snapshot.as_ref().and_then(|snapshot| snapshot.owner.as_ref()) {
        return Err(owned(owner));
    }
    // A store that can't take the export is refused before it is owned, so its marker stays as it is.
    let held = snapshot.map(|snapshot| snapshot.whole).unwrap_or_default();
    let marker = Plan::new(&held, offered)?.marker;
    let settings = Settings {
        // If this process is killed, the next owner has to wait as long as after the import.
        settle_after: SettleAfter::new(marker.settle_after),
        instance: format!("fencegate store import, {}", settings.instance),
        ..settings.clone()
    };
    let (sender, events) = unbounded_channel();
    let agent = Agent::start(settings, Arc::new(|_| ()), sender)?;
    let (ledger, held) = wait_for_ownership(&agent, events)?;
    let plan = Plan::new(&held, offered)?;
    // The floors come last. A repeated import would otherwise lift the missing marks to them.
    let written = write(&ledger, &plan.changes).and_then(|()| match plan.floors.is_empty() {
        true => Ok(()),
        false => change_floors_now(&*ledger, FloorChange::raising(plan.floors.clone())),
    });
    let add_memos = |()| {
        agent
            .memos()
            .add(memos)
            .map_err(|error| StoreError::Failed(error.to_string()))
    };
    if let Err(error) = written.and_then(add_memos) {
        let _unclean_anyway = ledger.close(false);
        return Err(Failed::now(format!(
            "not everything was imported: {error}; start no gate before a new import has succeeded"
        )));
    }
    ledger.close(plan.marker.clean).map_err(|error| {
        Failed::now(format!(
            "all marks were imported, but the ownership could not be given up, so the next start waits: {error}"
        ))
    })?;
    Ok(plan)
}

/// Makes the prefix belong to the cluster that answers now.
pub(super) fn adopt(settings: &Settings, reason: &str) -> Result<String, Failed> {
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

/// A name that is too long is refused before anything is written.
fn check_names(offered: &Contents) -> Result<(), Failed> {
    let resets = offered.resets.iter().map(|entry| &entry.name);
    match offered.marks.keys().chain(resets).map(String::len).max() {
        Some(longest) if longest > NAME_BYTES_MAX => Err(Failed::now(format!(
            "nothing was changed: a resource's name has {longest} bytes, and etcd takes {NAME_BYTES_MAX} at most"
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Waits until this process owns the prefix, and gives what the prefix holds then.
fn wait_for_ownership(
    agent: &Agent,
    mut events: UnboundedReceiver<Event>,
) -> Result<(Arc<EtcdLedger>, Whole), Failed> {
    let _progress = Progress::start("taking over the marks in etcd", None);
    let event = async { tokio::time::timeout(ELECTION_TIMEOUT, events.recv()).await };
    let why = match crate::cli::runtime()?.block_on(event) {
        Ok(Some(Event::Elected {
            ledger, marks, found, ..
        })) => {
            let resets = ledger.audit_trail(usize::MAX);
            let mut resets = resets.map_err(|error| Failed::now(error.to_string()))?;
            resets.reverse();
            let contents = Contents {
                marks: marks.into_iter().collect(),
                resets,
                found,
            };
            let floors = ledger.floors();
            return Ok((ledger, Whole { contents, floors }));
        }
        Ok(Some(Event::Fatal(error))) => return Err(error.into()),
        Ok(Some(Event::Ended(why))) => why,
        Ok(Some(Event::Lapsed | Event::Regained) | None) | Err(_) => {
            let status = agent.status();
            let why = status.history.or(status.unreachable);
            match (why.or_else(|| agent.why_standing_by()), status.owner) {
                (Some(why), _) => why,
                (None, Some(owner)) => return Err(owned(&owner)),
                (None, None) => "etcd doesn't let this process own the prefix".into(),
            }
        }
    };
    Err(Failed::now(format!("nothing was changed: {why}")))
}

/// Makes all changes durable. Raises are sent again for a while if etcd doesn't answer, as a gate does. Notes
/// for the audit trail are sent once: nothing shows whether the first attempt has succeeded, and the next
/// import looks for them.
fn write(ledger: &EtcdLedger, changes: &[Change]) -> Result<(), StoreError> {
    let is_raise = |change: &Change| matches!(change, Change::Raise { .. });
    let (raises, notes): (Vec<Change>, Vec<Change>) = changes.iter().cloned().partition(is_raise);
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let progress = Progress::start("saving the marks", Some(raises.len()));
    for part in raises.chunks(AT_ONCE) {
        while let Err(error) = submit(ledger, part) {
            if ledger.over().is_some() || Instant::now() > deadline {
                return Err(error);
            }
            std::thread::sleep(Pause::jittered(RETRY_PAUSE));
        }
        progress.advance_by(part.len());
    }
    notes.chunks(AT_ONCE).try_for_each(|part| submit(ledger, part))
}

/// Submits the changes together, and waits until all of them are durable.
fn submit(ledger: &EtcdLedger, changes: &[Change]) -> Result<(), StoreError> {
    let submitted = changes.iter().map(|change| {
        let (sender, answer) = channel();
        ledger.submit(change.clone(), Box::new(move |result| drop(sender.send(result))));
        answer
    });
    let answers: Vec<_> = submitted.collect();
    answers
        .iter()
        .try_for_each(|answer| answer.recv().unwrap_or(Err(StoreError::Closed)))
}

fn owned(owner: &str) -> Failed {
    Failed::now(format!(
        "nothing was changed: {owner} owns the prefix; stop every gate. If that one is gone already, wait until its \
         lease has run out (owner_ttl)"
    ))
}

impl From<OpenError> for Failed {
    fn from(error: OpenError) -> Failed {
        match error {
            OpenError::Settings(_) => Failed::wrong(error.to_string()),
            other => Failed::now(other.to_string()),
        }
    }
}

/// Without another owner this usually takes less than a second. Many marks take longer to read.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// How long raises are sent again, for all of them together.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How many changes wait at the same time: enough to fill transactions, and few enough for the memory.
const AT_ONCE: usize = 4096;
