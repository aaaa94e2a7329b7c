//! Finds the resource names that an HTTP request had under the rules of earlier configurations. After a reload that
//! renames a resource, the new name has no mark (stored highest token) yet. So the token is also compared with the
//! marks of the old names (see `rules/former.rs`). Each old name, with its token, becomes a [`FormerClaim`].
//!
//! The earlier rules only supply names. The current rules decide everything else: which clients may write, which
//! methods are writes, and which paths are accepted.

use std::collections::HashMap;

use super::claims::deny;
use super::content::RequestContent;
use super::ids::CapturedIds;
use super::path::{self, PathSegments};
use super::path_from::{DESTINATION, PathFrom};
use super::request::{HttpRuleInput, RequestView};
use super::special_fields::SpecialFields;
use super::{HttpRule, HttpRules, PathStrictness};
use crate::base::{Reason, Token};
use crate::decide::rules::RuleScratch;
use crate::decide::rules::verdict::{FormerClaim, ObjectionKind, RuleObjection};

impl HttpRules {
    /// Adds the earlier names of the request's own path, and of its second paths such as the target of a copy.
    /// `scratch` must already have the current names that `rule` has given.
    pub(super) fn add_former_names(
        &self,
        rule: &HttpRule,
        view: &RequestView<'_>,
        scratch: &mut RuleScratch,
    ) -> Result<(), RuleObjection> {
        let ambiguous = |unknown| match unknown {
            FormerNamesError::Ambiguous => deny(Reason::AmbiguousPath, AMBIGUOUS, Some(rule)),
            FormerNamesError::NeedsBody => RuleObjection::new(ObjectionKind::NeedsBody, Some(rule)),
        };
        for earlier in self.former.iter() {
            let mut former_claims = Vec::new();
            let named = earlier.add_names_for_path(view, &scratch.segments, None, &mut former_claims);
            named.map_err(ambiguous)?;
            let fields = rule.fences.iter().filter_map(|fence| fence.path_from.as_ref());
            for field in fields.chain([&*DESTINATION]).filter(|_| view.write) {
                if let Some(second) = self.read_second_path(view, field, scratch)? {
                    let named = earlier.add_names_for_path(
                        &second,
                        &scratch.destination,
                        Some(field),
                        &mut former_claims,
                    );
                    named.map_err(ambiguous)?;
                }
            }
            if view.locks.has_list() {
                rule.assign_tokens_to_former_names(view, scratch, &mut former_claims);
            }
            scratch
                .claims
                .add_former(rule, view.write, &view.request.from, &former_claims);
        }
        let spelled = self.claims_for_untyped_ids(scratch);
        scratch
            .claims
            .add_former(rule, view.write, &view.request.from, &spelled);
        Ok(())
    }

    /// Claims for marks that were stored before the ids had a type, under another form of the id: `007` for `7`.
    fn claims_for_untyped_ids(&self, scratch: &RuleScratch) -> Vec<FormerClaim> {
        let spellings = self.former.spellings.read();
        let mut claims = Vec::new();
        for claim in scratch.claims.enforced() {
            let names = spellings.get(claim.resource).into_iter().flatten();
            claims.extend(names.map(|name| FormerClaim {
                resource: name.clone(),
                token: claim.token,
                fence: claim.fence,
                format: claim.format,
                max_step: claim.max_step,
            }));
        }
        claims
    }

    /// Adds the names from earlier rules that had another `s3` setting, and so saw another path in the request.
    /// `scratch` must have all other claims already. `rule` is the rule that decides about the request.
    #[cold]
    pub(crate) fn add_names_of_other_s3(
        &self,
        rule: Option<&HttpRule>,
        request: &HttpRuleInput<'_>,
        scratch: &mut RuleScratch,
    ) {
        let mut segments = PathSegments::default();
        for earlier in self
            .former
            .iter()
            .filter(|earlier| !earlier.sees_same_paths(self))
        {
            let (path, mut view) = self.request_view(
                request,
                &SpecialFields::of(request.fields),
                RequestContent::Unread,
            );
            let located = match &earlier.s3 {
                Some(domains) => domains.locate(request.host, path, &mut segments),
                None => path::read(path, PathStrictness::Lenient, &mut segments)
                    .ok()
                    .map(|()| (request.host, false)),
            };
            // The earlier rules would have refused this request, so it had no name.
            let Some((host, is_bucket)) = located else {
                continue;
            };
            view.request.host = host;
            let mut former_claims = Vec::new();
            if earlier
                .add_names_for_path(&view, &segments, None, &mut former_claims)
                .is_err()
            {
                continue;
            }
            let has_unread_keys = is_bucket && request.method == "POST" && self.s3.is_none();
            let loses_its_fence =
                view.write && rule.is_none() && !former_claims.is_empty() && earlier.s3.is_some();
            if has_unread_keys || loses_its_fence {
                scratch
                    .claims
                    .add_objection(deny(Reason::AmbiguousPath, OTHER_S3, None));
            } else if let Some(rule) = rule.filter(|rule| scratch.claims.wants_former_names(rule)) {
                scratch
                    .claims
                    .add_former(rule, view.write, &request.from, &former_claims);
            }
        }
    }

    /// Adds to `claims` the resources that these (earlier) rules name for one path. If it is a second path, `field` is
    /// the field that holds it.
    fn add_names_for_path(
        &self,
        view: &RequestView<'_>,
        segments: &PathSegments,
        field: Option<&PathFrom>,
        claims: &mut Vec<FormerClaim>,
    ) -> Result<(), FormerNamesError> {
        let found = self.find(view, segments);
        let found = match found.map_err(|detailed| (detailed.objection.kind, detailed.objection.rule)) {
            Ok(found) => found,
            Err((ObjectionKind::NeedsBody, _)) => return Err(FormerNamesError::NeedsBody),
            // That rule would have refused the request. But the valid ids still have marks under that rule's names.
            Err((ObjectionKind::Invalid(..), Some(index)))
                if !matches!(view.content, RequestContent::OverLimit) =>
            {
                self.rules.get(index)
            }
            // A listing of S3 can span several of the earlier resources.
            Err(_) if !view.write && segments.tail.is_some() => None,
            Err(_) => return Err(FormerNamesError::Ambiguous),
        };
        let Some(rule) = found.filter(|rule| rule.enforces()) else {
            return Ok(());
        };
        // If the rule has no fence for this field, use the fences that the rule applies to a request's main path.
        let mut known = rule.fences.iter().filter_map(|fence| fence.path_from.as_ref());
        let field = field.and_then(|field| known.find(|known| known.is_same_field(field)));
        let fences = rule.fences.iter().enumerate();
        let fences = fences.filter(|(_, fence)| fence.path_from.as_ref() == field);
        for (index, fence) in fences {
            let template = &fence.resource;
            let ids = CapturedIds::of_valid_values(template.captures(), view)
                .map_err(|_| FormerNamesError::Ambiguous)?;
            let names = match template.names(&ids, view, segments, rule.fold_case) {
                Ok(names) => names,
                Err((Reason::AmbiguousPath, _)) if view.write || segments.tail.is_none() => {
                    return Err(FormerNamesError::Ambiguous);
                }
                // The name needs a field that clients don't have to send any more.
                Err(_) => continue,
            };
            let token = fence.token.find_token(&view.request).token(fence.format);
            claims.extend(names.into_iter().map(|resource| FormerClaim {
                resource,
                token,
                fence: index,
                format: fence.format,
                max_step: fence.max_step,
            }));
        }
        Ok(())
    }
}

impl HttpRule {
    /// Gives the earlier names their tokens, if the client has sent a list with the tokens of several locks. An earlier
    /// name gets the token that was chosen for the current name, so in a batch each id keeps its token. If the old and
    /// the new ids don't correspond, the lowest token counts for all.
    fn assign_tokens_to_former_names(
        &self,
        view: &RequestView<'_>,
        scratch: &RuleScratch,
        earlier: &mut [FormerClaim],
    ) {
        let tokens = self.tokens_by_name(view, scratch).unwrap_or_default();
        let lowest = tokens.iter().copied().min().flatten();
        for of_fence in earlier.chunk_by_mut(|one, next| one.fence == next.fence) {
            let corresponds = of_fence.len() == tokens.len();
            for (index, old) in of_fence.iter_mut().enumerate() {
                old.token = if corresponds { tokens[index] } else { lowest };
            }
        }
    }

    /// The token that was chosen for each resource name of the rule's first fence. These tokens can differ.
    fn tokens_by_name(&self, view: &RequestView<'_>, scratch: &RuleScratch) -> Option<Vec<Option<Token>>> {
        let template = &self.fences.first()?.resource;
        let ids = CapturedIds::of(template.captures(), view).ok()?;
        let names = template
            .names(&ids, view, &scratch.segments, self.fold_case)
            .ok()?;
        let chosen: HashMap<_, _> = scratch
            .claims
            .all()
            .map(|claim| (claim.resource, claim.token))
            .collect();
        Some(names.iter().map(|name| *chosen.get(&**name)?).collect())
    }
}

/// Why the earlier names of a request can't be determined.
enum FormerNamesError {
    /// The earlier rules could read the request in more than one way.
    Ambiguous,
    NeedsBody,
}

const AMBIGUOUS: &str = "the rules from before the reload can read this request in two ways; it is refused until \
    `fencegate reload --forget-old-names`";
const OTHER_S3: &str = "only the earlier key s3 finds the objects of this write; it is refused until `fencegate reload \
    --forget-old-names`";
