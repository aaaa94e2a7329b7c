//! The fast path of admission, and the other checks of a request that never wait.
//!
//! Nearly every request has the current token of each of its resources. It then gets its [`Flight`], the right to be
//! sent, from [`Keeper::try_admit`]. Any other request takes the slow path, [`Keeper::admit`], for example to *raise* a
//! resource to a higher token. A *claim* is one resource of a request, with the token that the request has for it.

use std::slice;
use std::sync::Arc;

use super::Keeper;
use super::claim::{AdmissionError, FenceClaim};
use super::fence_ref::FenceRefs;
use super::flight::Flight;
use crate::decide::fence::Claim;

impl Keeper {
    /// The fast path: admits a request if all its tokens are current. It takes no lock and never waits. `None` means
    /// that the request needs [`Keeper::admit`].
    #[must_use]
    pub fn try_admit<'k>(self: &'k Arc<Self>, claims: &[FenceClaim<'_>], write: bool) -> Option<Flight<'k>> {
        if !self.is_owner() || self.renames.blocks_any(claims) {
            return None;
        }
        if !write {
            return self.try_admit_read(claims);
        }
        let fence_refs: Option<FenceRefs> = claims
            .iter()
            .map(|fence_claim| self.fences.open_ref(fence_claim))
            .collect();
        Some(Flight::new(self, fence_refs?, write))
    }

    /// [`Keeper::try_admit`] for one claim. `before` is an earlier flight with the same resource and token, if there is
    /// one. It saves the lookup of the resource.
    #[must_use]
    pub fn try_admit_one<'k>(
        self: &'k Arc<Self>,
        fence_claim: &FenceClaim<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> Option<Flight<'k>> {
        let mut flight = Flight::unfenced();
        self.try_admit_into(&mut flight, fence_claim, write, before)
            .then_some(flight)
    }

    /// Like [`Keeper::try_admit_one`], but binds an unfenced flight in place, because moving a new flight stalls the processor
    /// (`cargo bench --bench peers -- redis-p16`). After `false`, the request must not be sent with that flight.
    #[inline(always)]
    #[must_use]
    pub(crate) fn try_admit_into<'k>(
        self: &'k Arc<Self>,
        flight: &mut Flight<'k>,
        fence_claim: &FenceClaim<'_>,
        write: bool,
        before: Option<&Flight<'k>>,
    ) -> bool {
        self.is_owner()
            && !self.renames.blocks_any(slice::from_ref(fence_claim))
            && flight.bind(self, fence_claim, write, before)
    }

    /// The fast path for a read. The read is not registered at its fences, because no raise waits for it.
    fn try_admit_read<'k>(self: &'k Arc<Self>, claims: &[FenceClaim<'_>]) -> Option<Flight<'k>> {
        let is_open = |fence_claim: &FenceClaim<'_>| self.fences.open_ref(fence_claim).is_some();
        match claims {
            [] => Some(Flight::unfenced()),
            _ => claims.iter().all(is_open).then(|| Flight::read(self)),
        }
    }

    /// Why a request would be refused at this moment. Nothing is raised, and the call doesn't wait. A stale token counts
    /// as a refusal at its fence. If several gates are active, each only knows the marks of the resources that it uses.
    #[must_use]
    pub(crate) fn check_claims(&self, claims: &[FenceClaim<'_>]) -> Option<AdmissionError> {
        if !self.is_owner() {
            return Some(AdmissionError::NotOwner);
        }
        claims
            .iter()
            .enumerate()
            .find_map(|(index, fence_claim)| self.fences.check_claim(fence_claim, index))
    }

    /// Whether a request with these claims would now start a raise, or a join (the first use of a resource by this
    /// gate). It is false if a lock service has to confirm a token first, because only a waiting request gets that
    /// response. This changes and counts nothing.
    pub(crate) fn would_raise(&self, claims: &[FenceClaim<'_>]) -> bool {
        let is_higher = |fence_claim: &FenceClaim<'_>| matches!(fence_claim.claim, Claim::Token(token) if Some(token) > self.fences.highest_seen(fence_claim.name));
        let raises = claims
            .iter()
            .any(|fence_claim| is_higher(fence_claim) || self.fences.is_unjoined(fence_claim.name))
            && claims
                .iter()
                .all(|fence_claim| self.fences.refusal_now(fence_claim).is_none());
        let must_confirm = || {
            let issuers = self.issuers.get();
            issuers.is_some_and(|issuers| {
                claims
                    .iter()
                    .any(|fence_claim| issuers.must_confirm(fence_claim.name))
            })
        };
        raises && !must_confirm()
    }

    /// Runs `start`. All raises that it starts share one commit of the ledger, unless they have to wait for older writes.
    pub(crate) fn raise_together(&self, mut start: impl FnMut()) {
        self.ledger.together(&mut start);
    }
}
