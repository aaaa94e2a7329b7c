//! Publishes this gate's *declaration* in etcd, if several gates serve at once (`store.active: all`). A declaration has
//! the rules that decide the names of resources. Publishing fails if another active gate's declaration conflicts with
//! it (`agreement.rs`).
//!
//! A reload declares twice. Before it changes anything, it declares the old and the new rules together, and this
//! fails if another gate doesn't agree with the new ones. Afterwards it declares the new rules alone. So other gates
//! always agree with the rules that this gate really runs, even if one of the two transactions gets no response.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::agreement::{AgreementOccasion, RulesProposal};
use super::declaration::{GateDeclaration, digest_of};
use crate::gate::GateConfig;
use crate::marks::ledger::etcd::{EtcdAgent, RulesCheck};
use crate::server::admin::ReloadError;

/// The state of this gate's declaration.
pub(super) struct DeclarationPublisher {
    /// This gate's connection to the other gates, through etcd.
    agent: Arc<EtcdAgent>,
    /// The declaration of the rules that this gate runs.
    running: GateDeclaration,
    /// False if the declaration in etcd may have more rules than `running`.
    is_declared: bool,
}

/// A reload that the other gates agree with.
pub(super) struct AgreedReload {
    next: GateDeclaration,
    /// The comparison with other gates, for the second declaration. `None` if there is nothing new to declare.
    objection: Option<RulesCheck>,
    warnings: BTreeSet<String>,
}

/// Collects the warnings of comparisons for the response to a reload. With `None`, they go to the log.
type WarningCollector = Arc<Mutex<Option<BTreeSet<String>>>>;

impl DeclarationPublisher {
    /// Declares nothing yet. The gate is on standby until its first declaration. `shown` is the configuration as JSON.
    pub(super) fn new(agent: Arc<EtcdAgent>, config: &GateConfig, shown: &Value) -> DeclarationPublisher {
        DeclarationPublisher {
            agent,
            running: GateDeclaration::of(config, shown),
            is_declared: false,
        }
    }

    /// Declares the gate's present rules. The gate can't become active while another gate doesn't agree with them.
    pub(super) fn declare(&mut self, config: &GateConfig, shown: &Value, occasion: AgreementOccasion) {
        self.running = GateDeclaration::of(config, shown);
        let objection = objection(
            self.running.clone(),
            config,
            occasion,
            WarningCollector::default(),
        );
        self.is_declared = self.agent.declare(self.running.text(), objection).is_ok();
    }

    /// The first step of a reload. It waits for etcd, unless the names and the kinds of tokens stay as they are.
    pub(super) fn propose(
        &mut self,
        after: &GateConfig,
        shown: &Value,
        forget_old_names: bool,
    ) -> Result<AgreedReload, ReloadError> {
        let occasion = match forget_old_names {
            true => AgreementOccasion::ForgetOldNames,
            false => AgreementOccasion::Reload,
        };
        let next = GateDeclaration::of(after, shown);
        if self.is_declared && next.states == self.running.states {
            return Ok(AgreedReload {
                next,
                objection: None,
                warnings: BTreeSet::new(),
            });
        }
        let both = next.after(&self.running);
        let warnings = Arc::new(Mutex::new(Some(BTreeSet::new())));
        let text = both.text();
        let objection = objection(both, after, occasion, Arc::clone(&warnings));
        self.is_declared = false;
        let declared = self.agent.declare(text, Arc::clone(&objection));
        declared.map_err(|error| ReloadError(error.to_string()))?;
        let warnings = warnings.lock().take().unwrap_or_default();
        Ok(AgreedReload {
            next,
            objection: Some(objection),
            warnings,
        })
    }

    /// The last step of a reload, when no new request falls under the old rules any more. Returns warnings.
    pub(super) fn conclude(&mut self, agreed: AgreedReload) -> Vec<String> {
        self.running = agreed.next;
        let Some(objection) = agreed.objection else {
            return Vec::new();
        };
        let declared = self.agent.declare(self.running.text(), objection);
        self.is_declared = declared.is_ok();
        let failure = declared.err().map(|why| {
            format!("the other gates still count with this gate's earlier rules too: {why}; reload again")
        });
        agreed.warnings.into_iter().chain(failure).collect()
    }
}

/// Builds the function that compares another gate's declaration with `own`. It caches its results, because most
/// gates have the same text, and comparing many rules takes long.
fn objection(
    own: GateDeclaration,
    config: &GateConfig,
    occasion: AgreementOccasion,
    warnings: WarningCollector,
) -> RulesCheck {
    const CACHED_MAX: usize = 64;
    let proposal = RulesProposal::new(own, config, occasion);
    let cache = Mutex::new(HashMap::<String, Option<String>>::new());
    Arc::new(move |text| {
        let mut cache = cache.lock();
        if cache.len() >= CACHED_MAX {
            cache.clear();
        }
        let cached = cache.entry(digest_of(text)).or_insert_with(|| {
            if let Some(objection) = proposal.objection(text) {
                return Some(objection.to_string());
            }
            for warning in proposal.warnings(text) {
                match &mut *warnings.lock() {
                    Some(collected) => collected.extend([warning]),
                    None => tracing::warn!("{warning}"),
                }
            }
            None
        });
        cached.clone()
    })
}
