//! Shows on the user's own store that a late write is refused, and checks what the gate assumes.
//!
//! It first asks each gate what a write would raise (`find.rs`, `gates.rs`), so that the user can confirm that. Only then
//! does it take the lock twice, and writes a scratch object with both tokens (`writes.rs`). Last, it tries the gate without
//! a login (`strangers.rs`), and the store directly (`rights.rs`, `direct.rs`).

mod direct;
mod exact;
mod find;
mod findings;
mod gates;
mod own_resource;
mod rights;
mod strangers;
mod writes;

pub(crate) use self::find::{Search, find};
pub(crate) use self::findings::{Check, Conclusion, Findings};
use self::writes::Writes;
use super::outcome::Outcome;
use super::place::Place;
use super::stores;
use crate::hold::{Stop, Token, Trial};
use crate::report::Resource;

/// One run over all places.
pub(crate) struct Verification<'v> {
    trial: &'v Trial<'v>,
    pub(crate) findings: Vec<Findings<'v>>,
    pub(crate) warnings: Vec<String>,
}

/// Why the checks have not ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Stopped {
    #[error("nothing was written or raised; add --yes to confirm")]
    Unconfirmed,
    /// A lock of the same name in another service has numbers of another size.
    #[error(
        "nothing was written or raised: the token {token} is over a million times the mark of {resource}. If --lock is the \
         job's own service, add --yes"
    )]
    LargeStep { token: u128, resource: String },
    #[error(transparent)]
    Lock(#[from] Stop),
}

/// How a raise could shut out true holders.
#[derive(Clone, Copy)]
pub(crate) enum Risk {
    WritesWithoutToken,
    UnknownLock,
}

impl<'v> Verification<'v> {
    /// Judges the gates' reports. Nothing is sent.
    pub(crate) fn new(trial: &'v Trial<'v>, places: &'v [Place]) -> Verification<'v> {
        let begin = |place| Findings::new(place, gates::check_rules(place, &trial.lock_names));
        Verification {
            trial,
            findings: places.iter().map(begin).collect(),
            warnings: Vec::new(),
        }
    }

    /// The places that [`Verification::with_tokens`] writes to.
    pub(crate) fn places_to_write(&self) -> Vec<&'v Place> {
        let is_written = |one: &&Findings<'_>| self.trial.has_tokens && one.is_shown(Check::Gate);
        self.findings
            .iter()
            .filter(is_written)
            .map(|one| one.place)
            .collect()
    }

    pub(crate) fn risk(&self, resource: &Resource) -> Option<Risk> {
        match &resource.lock {
            _ if own_resource::is_own(resource) => None,
            _ if resource.passes_without_token => Some(Risk::WritesWithoutToken),
            Some(lock) if self.trial.lock_names.contains(lock) => None,
            _ => Some(Risk::UnknownLock),
        }
    }

    /// Runs the checks that need tokens. The scratch object is removed even after a signal.
    pub(crate) async fn with_tokens(&mut self, allows_large_step: bool) -> Result<(), Stopped> {
        let all = &mut self.findings;
        let mut refusal = None;
        let checking = self.trial.with_two_tokens(async |tokens, mut interrupted| {
            let mut resources = all.iter().flat_map(|one| one.place.resources());
            let step = resources.find_map(|resource| large_step(resource, &tokens[1]));
            if step.is_some() && !allows_large_step {
                refusal = step;
                return;
            }
            for findings in all.iter_mut().filter(|one| one.is_shown(Check::Gate)) {
                let mut writes = Writes::new(findings.place, &tokens);
                let is_interrupted = tokio::select! {
                    () = &mut interrupted => true,
                    () = writes.check(findings) => false,
                };
                if is_interrupted {
                    writes.clean_up().await;
                }
                findings.left = writes.left();
                if is_interrupted {
                    return;
                }
            }
        });
        checking.await?;
        refusal.map_or(Ok(()), Err)
    }

    /// Runs the other checks, and gives the reason for each one that has not run.
    pub(crate) async fn without_token(&mut self, is_strict: bool, is_anonymous: bool) {
        for findings in &mut self.findings {
            let place = findings.place;
            let is_fenced = findings.is_shown(Check::Gate);
            if is_fenced {
                findings.note(Check::Stranger, strangers::check(place, is_strict).await);
                findings.note(Check::Proof, gates::check_proof(place).await);
                if let Some(cure) = stores::of(place.url()).scratch(place).gap_in_spellings().await {
                    findings.note(Check::Spellings, Outcome::failure(cure.into()));
                }
            }
            if place.is_s3() && findings.is_shown(Check::LateWrite) {
                findings.note(Check::Rights, rights::check(place, is_strict).await);
            }
            direct::check(findings, is_strict, is_anonymous, &mut self.warnings).await;
            let why = match is_fenced && !self.trial.has_tokens {
                true => "it needs two tokens, and verify takes none with --follow, --barrier or exec:",
                false => "an earlier check must pass first",
            };
            for check in findings.checks() {
                findings.note(check, Outcome::Unknown(why.into()));
            }
        }
    }
}

fn large_step(resource: &Resource, token: &Token) -> Option<Stopped> {
    let token = token.number_of(resource.lock.as_deref())?;
    let is_large = token.checked_ilog10()? > resource.magnitude? + 6;
    is_large.then(|| Stopped::LargeStep {
        token,
        resource: resource.name.clone(),
    })
}
