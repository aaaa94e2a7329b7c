//! Finds the marks (the stored highest tokens) that a resource has under other spellings of its id. That is needed when
//! a changed rule gives the id in a resource's name a type such as `int`.
//!
//! After such a *rename*, a request is also fenced under the name that the earlier rules give that same request. But
//! this is not enough: the mark of order 7 may be stored as `order/007`, while the request says `7`. So the stored
//! names are searched, and each request for `order/7` is then compared with the marks of those spellings too.

use std::collections::{HashMap, HashSet};

use crate::decide::rules::FenceRename;
use crate::gate::GateConfig;
use crate::marks::ledger::{Ledger, LedgerError};

/// Gives each listener the other spellings of its resources. It reads the ledger only during such a rename.
pub(super) fn load_spellings(config: &GateConfig, ledger: &dyn Ledger) -> Result<(), LedgerError> {
    let confirming = config.locks.iter().filter(|service| service.confirm);
    // Skip resources whose tokens are confirmed with the lock service (`confirm`). The service refuses each old token
    // anyway, and it would refuse the present token for the lock of another spelling.
    let is_confirmed = |name: &str| confirming.clone().any(|service| service.names.guard(name));
    for one in &config.listeners {
        let renames = one.settings.renamed_fences(None).into_iter();
        let mut spellings = HashMap::new();
        for rename in renames.filter(FenceRename::adds_type).collect::<HashSet<_>>() {
            add_spellings(&rename, ledger, &mut spellings)?;
        }
        spellings.retain(|new, _| !is_confirmed(new));
        one.settings.set_spellings(spellings);
    }
    Ok(())
}

fn add_spellings(
    rename: &FenceRename,
    ledger: &dyn Ledger,
    spellings: &mut HashMap<String, Vec<String>>,
) -> Result<(), LedgerError> {
    let mut after = None;
    loop {
        let page = ledger.scan(rename.from.pattern.prefix(), after.as_deref(), PAGE_NAMES)?;
        let Some((last, _)) = page.last() else {
            return Ok(());
        };
        after = Some(last.clone());
        for (old, _) in page {
            if let Some(new) = rename.name_with_types(&old) {
                let known = spellings.entry(new).or_default();
                if !known.contains(&old) {
                    known.push(old);
                }
            }
        }
    }
}

const PAGE_NAMES: usize = 1000;
