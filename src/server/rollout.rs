//! Keeps this gate's declaration in etcd up to date, if all gates are active.
//!
//! A reload declares twice. Before it changes anything, it declares the old and the new rules together, and this
//! fails if another gate doesn't agree with the new ones. Afterwards it declares the new rules alone. So other gates
//! always agree with the rules that this gate really runs, also if one of the two transactions gets no answer.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use super::agreement::{Occasion, Proposal};
use super::declaration::{Declaration, digest_of};
use super::succession::inherit;
use crate::admin::NotReloaded;
use crate::gate::Config;
use crate::ledger::etcd::{Agent, Objection};

/// What this gate has declared.
pub(super) struct Rollout {
    agent: Arc<Agent>,
    running: Declaration,
    /// False if etcd may have more than `running`.
    is_declared: bool,
}

/// A reload that the other gates agree with.
pub(super) struct Agreed {
    next: Declaration,
    /// `None` if there is nothing new to declare.
    objection: Option<Objection>,
}

impl Rollout {
    /// Declares the rules of the start. The gate stands by while another gate doesn't agree with them. `shown` is the
    /// configuration as JSON.
    pub(super) fn start(agent: Arc<Agent>, config: &Config, shown: &Value) -> Rollout {
        let running = Declaration::of(config, shown);
        let objection = objection(running.clone(), config, Occasion::Start);
        let is_declared = agent.declare(running.text(), objection).is_ok();
        Rollout {
            agent,
            running,
            is_declared,
        }
    }

    /// The first step of a reload. It waits for etcd, unless the names and the kinds of tokens stay as they are.
    pub(super) fn propose(
        &mut self,
        (before, after): (&Config, &Config),
        shown: &Value,
        forget_old_names: bool,
    ) -> Result<Agreed, NotReloaded> {
        let occasion = match forget_old_names {
            true => Occasion::ForgetOldNames,
            false => {
                inherit(&after.listeners, &before.listeners);
                Occasion::Reload
            }
        };
        let next = Declaration::of(after, shown);
        if self.is_declared && next.states == self.running.states {
            let objection = None;
            return Ok(Agreed { next, objection });
        }
        let both = next.after(&self.running);
        let (text, objection) = (both.text(), objection(both, after, occasion));
        self.is_declared = false;
        let declared = self.agent.declare(text, Arc::clone(&objection));
        declared.map_err(NotReloaded)?;
        let objection = Some(objection);
        Ok(Agreed { next, objection })
    }

    /// The last step, when no new request falls under the old rules any more. It returns a warning if it fails.
    pub(super) fn conclude(&mut self, agreed: Agreed) -> Option<String> {
        self.running = agreed.next;
        let declared = self.agent.declare(self.running.text(), agreed.objection?);
        self.is_declared = declared.is_ok();
        declared.err().map(|why| {
            format!("the other gates still count with this gate's earlier rules too: {why}; reload again")
        })
    }
}

/// Most gates have the same text, and a comparison of many rules takes long. So the answers are kept.
fn objection(own: Declaration, config: &Config, occasion: Occasion) -> Objection {
    const ANSWERS_MAX: usize = 64;
    let proposal = Proposal::new(own, config, occasion);
    let answers = Mutex::new(HashMap::<String, Option<String>>::new());
    Arc::new(move |text| {
        let mut answers = answers.lock();
        if answers.len() >= ANSWERS_MAX {
            answers.clear();
        }
        let answer = answers
            .entry(digest_of(text))
            .or_insert_with(|| proposal.objection(text));
        answer.clone()
    })
}
