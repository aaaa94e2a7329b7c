//! Decides whether this gate can run beside another active one (`store.active: all`). Each gate publishes a
//! *declaration* of its rules in etcd, and this module compares two of them.
//!
//! Rules derive the name of a resource from a request. If both gates enforce tokens for a request, they must derive at
//! least one common name. Otherwise a new lock holder at one gate would not shut out an old holder at the other. An
//! *objection* is a difference that keeps this gate from serving, or from reloading.
//!
//! After a reload that renames resources, a gate also fences under the *earlier names*. Two lists of rules are compared
//! here in the same way as in that reload. So the gate always keeps the earlier names that it needs to agree with the
//! others. The key `s3` counts as a part of the rules.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use super::declaration::{DeclaredListener, DeclaredRules, GateDeclaration, LISTS_BYTES_MAX};
use crate::base::TokenFormat;
use crate::decide::rules::{FenceSummary, LockNames, RenameEffect, TokenKinds};
use crate::gate::{AnySettings, GateConfig, SettingsParser};

/// When the comparison is made. It selects some of the checks, and the hint for the operator.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AgreementOccasion {
    Start,
    /// The gate goes on with rules that have served before.
    Resume,
    Reload,
    ForgetOldNames,
}

impl AgreementOccasion {
    /// What the operator should do if two gates name resources differently.
    fn renaming_hint(self) -> &'static str {
        match self {
            AgreementOccasion::Start | AgreementOccasion::Resume => {
                "give this gate the rules of the running gates; to rename resources, reload each gate with the new rules"
            }
            AgreementOccasion::Reload => {
                "first bring all gates to the same rules, then reload each of them with the new ones"
            }
            AgreementOccasion::ForgetOldNames => {
                "reload every gate, also this one, with the new rules before you use --forget-old-names; a gate that was \
                 killed counts until its owner_ttl is over"
            }
        }
    }
}

/// An objection to running beside another gate. In the texts, "its" refers to that gate.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum AgreementError {
    #[error(
        "this version of fencegate can't read its rules, so it can't tell whether both name resources alike; run the \
         same version on all gates"
    )]
    Unreadable,
    /// Neither declaration has the list of rules of this listener.
    #[error(
        "those of its listener {listener:?} can't be compared with this gate's, because its rules take more than {} KiB; \
         change so many rules by reloading each gate with the same file",
        LISTS_BYTES_MAX >> 10
    )]
    TooManyRules { listener: String },
    #[error(
        "its listener {:?} has {} as tokens for the resource {:?}, and this gate's listener {:?} has {} for {:?}; these \
         can't be compared, so keep the token's format, or give the resource another name",
        .its.listener, .its.kind, .its.resource, .mine.listener, .mine.kind, .mine.resource
    )]
    OtherTokenKind {
        its: Box<ConflictingFence>,
        mine: Box<ConflictingFence>,
    },
    #[error(
        "its key locks has another lock for the resource {resource:?}, so the gates would compare the tokens of two locks; \
         give this gate the locks of the running gates; to change them, reload each gate"
    )]
    OtherLock { resource: String },
    #[error(
        "its listener {listener:?} still fences under earlier names of resources, so a holder from before their change \
         could pass at this gate; start this gate with the earlier rules and reload it, or end the rename with `fencegate \
         reload --forget-old-names` at each running gate"
    )]
    EarlierNames { listener: String },
    #[error(
        "its listener {its:?} names some resources differently from this gate's listener {mine:?}{}, so an old holder could \
         pass at one of the two; {}",
        if *.s3_differs { " (the key s3 differs, which counts as a part of the rules)" } else { "" },
        .occasion.renaming_hint()
    )]
    OtherNames {
        its: String,
        mine: String,
        s3_differs: bool,
        occasion: AgreementOccasion,
    },
}

/// One of two fences whose tokens can't be compared.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct ConflictingFence {
    listener: String,
    resource: String,
    kind: &'static str,
}

/// The rules that this gate runs, or is about to.
pub(super) struct RulesProposal {
    /// This gate's declaration. During a reload it has two states of the listeners, and only the first is compared. The
    /// second just supplies lists of rules that other gates may have left out of their declarations.
    own: GateDeclaration,
    /// A parser of rules for each protocol that this gate has a listener of.
    parsers: HashMap<&'static str, SettingsParser>,
    occasion: AgreementOccasion,
}

impl RulesProposal {
    pub(super) fn new(
        own: GateDeclaration,
        config: &GateConfig,
        occasion: AgreementOccasion,
    ) -> RulesProposal {
        let listeners = config.listeners.iter();
        let parsers = listeners.map(|one| (one.listener.protocol, one.settings.parser()));
        RulesProposal {
            own,
            parsers: parsers.collect(),
            occasion,
        }
    }

    /// The objection to running beside the gate that has declared `text`, with a hint. `None` if the gates agree.
    pub(super) fn objection(&self, text: &str) -> Option<AgreementError> {
        let Some(other) = GateDeclaration::read(text) else {
            return Some(AgreementError::Unreadable);
        };
        let comparison = GateComparison {
            proposal: self,
            lists: [&self.own.lists, &other.lists],
            read: RefCell::default(),
        };
        let own = &self.own.states[0];
        let check = |theirs: &Vec<DeclaredListener>| {
            comparison.check_kinds(own, theirs)?;
            if self.occasion == AgreementOccasion::Start {
                check_locks(own, theirs)?;
            }
            comparison.check_names(own, theirs)
        };
        other.states.iter().try_for_each(check).err()
    }

    /// Warnings about differences from the gate that has declared `text`. They don't keep this gate from serving.
    pub(super) fn warnings(&self, text: &str) -> BTreeSet<String> {
        let Some(other) = GateDeclaration::read(text) else {
            return BTreeSet::new();
        };
        let own = &self.own.states[0];
        let theirs = &other.states[0];
        let warning = |mine: &DeclaredListener| {
            let its = counterpart(mine, own, theirs)?;
            let (here, there) = (&mine.parsing, &its.parsing);
            let only_there = there.others.keys().filter(|key| !here.others.contains_key(*key));
            let others = here
                .others
                .keys()
                .chain(only_there)
                .map(|key| (&**key, here.others.get(key) != there.others.get(key)));
            let keys = [
                ("s3", here.s3.first() != there.s3.first()),
                ("locks", here.locks != there.locks),
            ];
            let keys: Vec<_> = keys
                .into_iter()
                .chain(others)
                .filter_map(|(key, differs)| differs.then_some(key))
                .collect();
            let effect = match keys[..] {
                ["forget_after"] => "the oldest gate's value counts for all",
                _ => "a write that one of them refuses can pass at the other",
            };
            (!keys.is_empty()).then(|| format!(
                    "listener {}: another active gate differs in {}, so {effect}; give all gates the same values",
                mine.name, keys.join(", ")))
        };
        let renames = own
            .iter()
            .filter_map(|mine| rename_warning(mine, counterpart(mine, own, theirs)?));
        own.iter().filter_map(warning).chain(renames).collect()
    }
}

/// A warning if the other gate still has the earlier names. It may also be paused or dead, with writes under way.
fn rename_warning(mine: &DeclaredListener, its: &DeclaredListener) -> Option<String> {
    (mine.rules != its.rules && mine.earlier.contains(&its.rules)).then(|| {
        format!(
            "listener {}: another gate has the earlier names, so merged resources don't wait for its writes yet; reload it \
             too. If it has crashed, let their holders wait for its lease and settle_after",
            mine.name
        )
    })
}

/// The digest of a list of rules, and the `s3.domains` of its listener.
type RulesVersion = (String, Option<Vec<String>>);

/// The present rules of a listener, followed by its earlier rules.
fn versions(listener: &DeclaredListener) -> Vec<RulesVersion> {
    let digests = [&listener.rules].into_iter().chain(&listener.earlier).enumerate();
    let domains = |at: usize| listener.parsing.s3.get(at)?.clone();
    digests
        .map(|(at, digest)| (digest.clone(), domains(at)))
        .collect()
}

/// The comparison with one other gate.
struct GateComparison<'c> {
    proposal: &'c RulesProposal,
    /// The lists of rules by their digests: those that this gate has declared, and those of the other gate.
    lists: [&'c BTreeMap<String, DeclaredRules>; 2],
    /// A cache of the rules that have been parsed so far.
    read: RefCell<HashMap<RulesVersion, Rc<dyn AnySettings>>>,
}

impl GateComparison<'_> {
    /// Objects if a resource's tokens are pairs at one gate, and single numbers at the other.
    fn check_kinds(
        &self,
        own: &[DeclaredListener],
        theirs: &[DeclaredListener],
    ) -> Result<(), AgreementError> {
        let fences = |listeners: &[DeclaredListener]| -> Result<Vec<_>, AgreementError> {
            let mut all = Vec::new();
            for listener in listeners {
                all.extend(self.list(listener, &listener.rules)?.fences(&listener.name));
            }
            Ok(all)
        };
        let kinds = TokenKinds::of(fences(own)?);
        let theirs = fences(theirs)?;
        let mut conflicts = theirs
            .iter()
            .filter_map(|its| Some((its, kinds.conflicting_fence(its)?)));
        let Some((its, mine)) = conflicts.next() else {
            return Ok(());
        };
        let (its_kind, my_kind) = match its.format {
            TokenFormat::Pair => ("pairs", "single numbers"),
            TokenFormat::Integer | TokenFormat::Hex => ("single numbers", "pairs"),
        };
        let describe = |fence: &FenceSummary, kind| {
            Box::new(ConflictingFence {
                listener: fence.rule.to_string(),
                resource: fence.shape.as_str().to_owned(),
                kind,
            })
        };
        Err(AgreementError::OtherTokenKind {
            its: describe(its, its_kind),
            mine: describe(mine, my_kind),
        })
    }

    /// Compares the listeners that may get the same requests: each [`counterpart`], and those with the same backend.
    fn check_names(
        &self,
        own: &[DeclaredListener],
        theirs: &[DeclaredListener],
    ) -> Result<(), AgreementError> {
        for mine in own {
            let its_counterpart = counterpart(mine, own, theirs);
            for its in theirs.iter().filter(|its| its.protocol == mine.protocol) {
                let are_counterparts = its_counterpart == Some(its);
                let begins = matches!(
                    self.proposal.occasion,
                    AgreementOccasion::Start | AgreementOccasion::Resume
                );
                if are_counterparts && begins && self.lacks_names_of(mine, its) {
                    return Err(AgreementError::EarlierNames {
                        listener: its.name.clone(),
                    });
                }
                if !are_counterparts && its.upstream != mine.upstream || self.share_names(mine, its)? {
                    continue;
                }
                // If one gate's own listeners already name resources in both ways, the difference is intended.
                let is_meant = !are_counterparts
                    && (self.differ(its_counterpart, its)?
                        || self.differ(counterpart(its, theirs, own), mine)?);
                if !is_meant {
                    return Err(naming_conflict_error(mine, its, self.proposal.occasion));
                }
            }
        }
        Ok(())
    }

    /// Whether the other gate's listener `its` keeps earlier names that this gate would lack at its start. A holder from
    /// before the rename is known only under those names. A starting gate normally reads them from etcd
    /// (`naming_entries.rs`). But very large rules may not be saved there.
    fn lacks_names_of(&self, mine: &DeclaredListener, its: &DeclaredListener) -> bool {
        let are_stored = its.earlier.iter().all(|digest| self.list(its, digest).is_ok());
        !its.earlier.is_empty() && mine.earlier.is_empty() && !are_stored && !self.keeps_names_of(its, mine)
    }

    /// Whether each request that both listeners fence has a resource name that both use.
    fn share_names(&self, one: &DeclaredListener, other: &DeclaredListener) -> Result<bool, AgreementError> {
        Ok(!self.differ(Some(one), other)?
            || self.keeps_names_of(one, other)
            || self.keeps_names_of(other, one))
    }

    /// Whether one of the earlier lists of rules of `keeper` names resources as the present rules of `other` do.
    fn keeps_names_of(&self, keeper: &DeclaredListener, other: &DeclaredListener) -> bool {
        (1..=keeper.earlier.len()).any(|at| self.renaming((keeper, at), other) == Ok(RenameEffect::Same))
    }

    /// Whether the present rules of two listeners may give a request different names.
    fn differ(
        &self,
        one: Option<&DeclaredListener>,
        other: &DeclaredListener,
    ) -> Result<bool, AgreementError> {
        let renaming = one.map(|one| self.renaming((one, 0), other)).transpose()?;
        Ok(renaming == Some(RenameEffect::Renamed))
    }

    /// Compares the resource names under the entry `at` of a listener's [`versions`] with those of `other` at present.
    fn renaming(
        &self,
        (one, at): (&DeclaredListener, usize),
        other: &DeclaredListener,
    ) -> Result<RenameEffect, AgreementError> {
        let after = &versions(one)[at];
        let before = &versions(other)[0];
        if after == before {
            return Ok(RenameEffect::Same);
        }
        let before = self.settings(other, before)?;
        let renaming = self.settings(other, after)?.renaming(&*before);
        renaming.ok_or(AgreementError::Unreadable)
    }

    /// Parses this version of a listener's rules, or takes it from the cache.
    fn settings(
        &self,
        listener: &DeclaredListener,
        version: &RulesVersion,
    ) -> Result<Rc<dyn AnySettings>, AgreementError> {
        if let Some(settings) = self.read.borrow().get(version) {
            return Ok(Rc::clone(settings));
        }
        let text = self
            .list(listener, &version.0)?
            .configuration(version.1.as_deref());
        let reader = self.proposal.parsers.get(&*listener.protocol);
        let settings: Rc<dyn AnySettings> = reader
            .and_then(|read| read(&text))
            .ok_or(AgreementError::Unreadable)?
            .into();
        self.read
            .borrow_mut()
            .insert(version.clone(), Rc::clone(&settings));
        Ok(settings)
    }

    fn list(&self, listener: &DeclaredListener, digest: &str) -> Result<&DeclaredRules, AgreementError> {
        let list = self.lists.iter().find_map(|lists| lists.get(digest));
        list.ok_or_else(|| AgreementError::TooManyRules {
            listener: listener.name.clone(),
        })
    }
}

/// Objects if the gates have different locks for a resource, because the tokens of two locks would then be compared
/// with each other. A reload only warns of this. No gate can serve both locks at once, so an objection there would
/// make it impossible to change a lock one gate at a time.
fn check_locks(own: &[DeclaredListener], theirs: &[DeclaredListener]) -> Result<(), AgreementError> {
    let entries = |listeners: &[DeclaredListener]| -> Vec<LockNames> {
        let locks = listeners
            .iter()
            .take(1)
            .flat_map(|listener| &listener.parsing.locks);
        locks
            .filter_map(|[resource, lock]| LockNames::parse(resource, lock).ok())
            .collect()
    };
    let conflict = |one: &LockNames, other: &LockNames| {
        // Each resource template is tried as a sample name. The narrower template stands for the resources that
        // both entries guard.
        let mut samples = [one, other].into_iter().map(|names| names.shape.as_str());
        one.shape.overlaps(&other.shape, false)
            && !samples.any(|sample| one.lock_of(sample) == other.lock_of(sample))
    };
    let theirs = entries(theirs);
    match entries(own)
        .iter()
        .find(|mine| theirs.iter().any(|its| conflict(mine, its)))
    {
        None => Ok(()),
        Some(mine) => Err(AgreementError::OtherLock {
            resource: mine.shape.as_str().to_owned(),
        }),
    }
}

/// The other gate's listener (in `others`) that corresponds to `listener`. `all` are the listeners of the same gate as
/// `listener`. The counterpart has the same name, or else the same port and a name that is not in `all`.
fn counterpart<'d>(
    listener: &DeclaredListener,
    all: &[DeclaredListener],
    others: &'d [DeclaredListener],
) -> Option<&'d DeclaredListener> {
    let mut others = others.iter().filter(|other| other.protocol == listener.protocol);
    let same_name = others.clone().find(|other| other.name == listener.name);
    same_name.or_else(|| {
        others.find(|other| other.port == listener.port && all.iter().all(|one| one.name != other.name))
    })
}

fn naming_conflict_error(
    mine: &DeclaredListener,
    its: &DeclaredListener,
    occasion: AgreementOccasion,
) -> AgreementError {
    AgreementError::OtherNames {
        its: its.name.clone(),
        mine: mine.name.clone(),
        s3_differs: versions(mine)[0].1 != versions(its)[0].1,
        occasion,
    }
}

#[cfg(test)]
mod tests;
