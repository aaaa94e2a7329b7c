//! Turns the lock options of `fencegate hold` (`--lock`, `--name`, `--lock-name`) into clients of the lock services,
//! without connecting yet. It also decides the name that is sent to the gate with each lock's token, and sorts the
//! locks into the order in which they are acquired.

use std::collections::HashSet;

use super::presented::encoded;
use super::{HoldError, HoldOptions, LockSpec};
use crate::decide::rules::{LIST_BYTES_MAX, LOCKS_MAX, NAME_BYTES_MAX};
use crate::locks::{
    self, ElectionFollower, IdentityError, IdentityPattern, LockClient, LockRank, LockRequest, OpenLockError,
    OpenedLock,
};

/// One lock with its client, ready to be acquired.
pub(super) struct PreparedLock {
    pub(super) lock: Box<dyn LockClient>,
    /// The lock's name, as it is sent to the gate.
    pub(super) name: Option<String>,
    /// For messages: `the lock`, and its name if there are several.
    pub(super) shown: String,
    pub(super) spec: LockSpec,
    /// The sort key for the order of acquisition. `None` for an `exec:` lock.
    rank: Option<LockRank>,
}

/// The leader election that `--follow` observes.
pub(super) struct FollowedElection {
    pub(super) election: Box<dyn ElectionFollower>,
    /// The election's name, as it is sent to the gate.
    pub(super) name: Option<String>,
}

/// An error in the arguments that name the locks.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockSpecError {
    #[error(transparent)]
    Open(#[from] OpenLockError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error("lock {place} of {count}: {error}")]
    OneOfSeveral {
        place: usize,
        count: usize,
        error: Box<LockSpecError>,
    },
    #[error("--follow has only one --name")]
    SeveralElections,
    #[error("--lease is for a lock in PostgreSQL or MySQL; leave it out, because no other lock needs it")]
    LeaseWithoutDatabase,
    #[error("a barrier has only one --name")]
    SeveralBarriers,
    #[error("{count} locks are too many; hold takes at most {LOCKS_MAX}. One lock can guard many resources")]
    TooMany { count: usize },
    #[error("--no-lock-name is for one lock; the gate tells several locks apart by their names")]
    SeveralWithoutNames,
    #[error("--lock-name must have 1 to {NAME_BYTES_MAX} bytes; to send no name, give --no-lock-name")]
    NameLength,
    #[error(
        "it has no name that hold can send, and the gate tells several locks apart by their names; put \
         --lock-name NAME after it"
    )]
    NoName,
    #[error("{shown} is given twice; leave one out")]
    Twice { shown: String },
    #[error(
        "{shown} has the same name as another one, so the gate can't tell them apart; leave one out, or put \
         --lock-name NAME after it"
    )]
    SameName { shown: String },
    #[error(
        "the names and tokens of these locks can take {list_len} bytes, and a gate reads at most \
         {LIST_BYTES_MAX}; choose shorter names"
    )]
    ListLength { list_len: usize },
    #[error(
        "{before} and {shown} can be the same lock in their service, so hold could wait for itself; leave one \
         out, or choose another name in the service"
    )]
    SameLock { before: String, shown: String },
}

impl From<LockSpecError> for HoldError {
    fn from(error: LockSpecError) -> HoldError {
        HoldError::failed(error.to_string())
    }
}

/// Prepares the election of `--follow`, and returns it with any warnings. `pattern` is the value of `--identity`.
pub(super) fn follow(
    options: &HoldOptions,
    pattern: &str,
) -> Result<(FollowedElection, Vec<String>), LockSpecError> {
    let [spec] = &options.locks[..] else {
        return Err(LockSpecError::SeveralElections);
    };
    let identity = IdentityPattern::read(pattern)?;
    let mut warnings = Vec::new();
    if pattern.chars().all(|sign| sign == '*') {
        warnings
            .push("--identity matches every process, so the command can get another leader's token".into());
    }
    let (election, own_name) = locks::follow(&spec.request(options), identity, &mut warnings)?;
    let name = spec.name_for_gate(options, own_name)?;
    Ok((FollowedElection { election, name }, warnings))
}

/// Prepares all locks, and returns them in the order of acquisition, with any warnings. Nothing is connected yet.
pub(super) fn open(options: &HoldOptions) -> Result<(Vec<PreparedLock>, Vec<String>), LockSpecError> {
    let count = options.locks.len();
    if count > LOCKS_MAX {
        return Err(LockSpecError::TooMany { count });
    }
    if count > 1 && options.parties.is_some() {
        return Err(LockSpecError::SeveralBarriers);
    }
    if count > 1 && options.no_lock_name {
        return Err(LockSpecError::SeveralWithoutNames);
    }
    let mut all = Vec::new();
    let mut warnings = Vec::new();
    for (at, spec) in options.locks.iter().enumerate() {
        all.push(spec.open(options, &mut warnings).map_err(|error| match count {
            1 => error,
            _ => LockSpecError::OneOfSeveral {
                place: at + 1,
                count,
                error: Box::new(error),
            },
        })?);
    }
    if options.uses_leases
        && !options
            .locks
            .iter()
            .any(|spec| spec.request(options).can_be_lease())
    {
        return Err(LockSpecError::LeaseWithoutDatabase);
    }
    // An `exec:` election has no rank, and comes first. A machine that doesn't lead must not keep a lock from the
    // leader.
    all.sort_by(|one, other| (&one.rank, &one.name).cmp(&(&other.rank, &other.name)));
    check_together(&all)?;
    let mut seen = HashSet::new();
    warnings.retain(|warning| seen.insert(warning.clone()));
    Ok((all, warnings))
}

impl PreparedLock {
    /// Whether this is an `exec:` lock, where a command says whether this machine leads.
    pub(super) fn is_command(&self) -> bool {
        self.rank.is_none()
    }
}

impl LockSpec {
    /// The lock's name for messages: its name in the service, or else the `--lock-name`. `None` if it has neither.
    pub(super) fn display_name(&self, options: &HoldOptions) -> Option<String> {
        let own = match &options.identity {
            Some(pattern) => follow(options, pattern)
                .ok()
                .and_then(|(followed, _)| followed.name),
            None => self.open_named(options).ok().and_then(|opened| opened.name),
        };
        self.name.clone().or(own).or_else(|| self.lock_name.clone())
    }

    fn name_for_gate(
        &self,
        options: &HoldOptions,
        own: Option<String>,
    ) -> Result<Option<String>, LockSpecError> {
        let fits = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
        match &self.lock_name {
            Some(name) if fits(name) => Ok(Some(name.clone())),
            Some(_) => Err(LockSpecError::NameLength),
            None if options.no_lock_name => Ok(None),
            // A name that is too long is not sent, because no gate can have a lock with that name.
            None => Ok(own.filter(fits)),
        }
    }

    fn open(&self, options: &HoldOptions, warnings: &mut Vec<String>) -> Result<PreparedLock, LockSpecError> {
        let opened = self.open_named(options)?;
        warnings.extend(opened.warnings);
        let name = self.name_for_gate(options, opened.name)?;
        let shown = match (&name, options.locks.len()) {
            (_, 1) => "the lock".to_owned(),
            (Some(name), _) => format!("the lock {name:?}"),
            (None, _) => {
                return Err(LockSpecError::NoName);
            }
        };
        Ok(PreparedLock {
            lock: opened.lock,
            name,
            shown,
            spec: self.clone(),
            rank: opened.rank,
        })
    }

    /// Creates a new client for this lock.
    pub(super) fn open_named(&self, options: &HoldOptions) -> Result<OpenedLock, OpenLockError> {
        locks::open_named(&self.request(options))
    }

    fn request(&self, options: &HoldOptions) -> LockRequest<'_> {
        LockRequest {
            url: &self.url,
            is_in_arguments: self.is_in_arguments,
            name: self.name.as_deref(),
            parties: options.parties,
            wants_lease: options.uses_leases,
            ttl: options.ttl,
            command_ttl_max: options.command_ttl_max,
        }
    }
}

/// Checks that the locks and their names differ, and that their token list fits a gate's limit. `all` must be sorted.
fn check_together(all: &[PreparedLock]) -> Result<(), LockSpecError> {
    let mut names = HashSet::new();
    let mut list_len = 0;
    for (at, prepared) in all.iter().enumerate() {
        let shown = prepared.shown.clone();
        let before = all[..at]
            .last()
            .filter(|before| prepared.rank.is_some() && before.rank == prepared.rank);
        match (before, names.insert(&prepared.name)) {
            (None, true) => {}
            (Some(_), false) => return Err(LockSpecError::Twice { shown }),
            (Some(before), true) => {
                return Err(LockSpecError::SameLock {
                    before: before.shown.clone(),
                    shown,
                });
            }
            (None, false) => {
                return Err(LockSpecError::SameName { shown });
            }
        }
        list_len +=
            encoded(prepared.name.as_deref().unwrap_or_default().as_bytes()).len() + ENTRY_OVERHEAD_BYTES;
    }
    if list_len > LIST_BYTES_MAX {
        return Err(LockSpecError::ListLength { list_len });
    }
    Ok(())
}

/// The bytes of a token list's entry besides the name: `=`, the longest integer, and a comma.
const ENTRY_OVERHEAD_BYTES: usize = 22;
