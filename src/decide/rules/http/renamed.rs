//! Finds the names that an HTTP request had under earlier rules. `former.rs` says why.
//!
//! The earlier rules only give names. The present rules decide everything else: which clients may write, which
//! methods are writes, and which paths are accepted.

use std::collections::HashMap;

use super::claims::deny;
use super::content::Content;
use super::ids::Ids;
use super::path::{self, Segments};
use super::request::{Asked, Request};
use super::special_fields::SpecialFields;
use super::{Paths, Rule, RuleSet};
use crate::base::{Reason, Token};
use crate::decide::rules::Scratch;
use crate::decide::rules::verdict::{Fault, FormerClaim, Objection};

impl RuleSet {
    /// Adds the earlier names of the request's own path and of its second paths. The scratch has the claims
    /// that `rule` has made.
    pub(super) fn add_former_names(
        &self,
        rule: &Rule,
        asked: &Asked<'_>,
        scratch: &mut Scratch,
    ) -> Result<(), Objection> {
        let ambiguous = |unknown| match unknown {
            UnknownNames::Ambiguous => deny(Reason::AmbiguousPath, AMBIGUOUS, Some(rule)),
            UnknownNames::NeedsBody => Objection::new(Fault::NeedsBody, Some(rule)),
        };
        for earlier in self.former.iter() {
            let mut then = Vec::new();
            let named = earlier.name_path(asked, &scratch.segments, None, &mut then);
            named.map_err(ambiguous)?;
            let fields = rule.fences.iter().filter_map(|fence| fence.path_from.as_deref());
            for field in fields.chain(["destination"]).filter(|_| asked.write) {
                if let Some(place) = self.read_second_path(asked, field, scratch)? {
                    let named = earlier.name_path(&place, &scratch.destination, Some(field), &mut then);
                    named.map_err(ambiguous)?;
                }
            }
            if asked.locks.has_list() {
                rule.lend_tokens(asked, scratch, &mut then);
            }
            scratch
                .claims
                .add_former(rule, asked.write, &asked.request.from, &then);
        }
        let spelled = self.other_spellings(scratch);
        scratch
            .claims
            .add_former(rule, asked.write, &asked.request.from, &spelled);
        Ok(())
    }

    /// Claims for the marks that the ids in the scratch have got before they had a type.
    fn other_spellings(&self, scratch: &Scratch) -> Vec<FormerClaim> {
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

    /// Adds the names from earlier rules with another `s3`, which saw another path in the request. The scratch has all
    /// other claims, and `rule` is the one that the verdict belongs to.
    #[cold]
    pub(crate) fn add_names_of_other_s3(
        &self,
        rule: Option<&Rule>,
        request: &Request<'_>,
        scratch: &mut Scratch,
    ) {
        let mut segments = Segments::default();
        for earlier in self
            .former
            .iter()
            .filter(|earlier| !earlier.former.reads_like(&self.former))
        {
            let (path, mut asked) = self.ask(request, &SpecialFields::of(request.fields), Content::Unread);
            let located = match &earlier.former.s3 {
                Some(domains) => domains.locate(request.host, path, &mut segments),
                None => path::read(path, Paths::Lenient, &mut segments)
                    .ok()
                    .map(|()| (request.host, false)),
            };
            // The earlier rules have refused such a request.
            let Some((host, is_bucket)) = located else {
                continue;
            };
            asked.request.host = host;
            let mut then = Vec::new();
            if earlier.name_path(&asked, &segments, None, &mut then).is_err() {
                continue;
            }
            let has_unread_keys = is_bucket && request.method == "POST" && self.former.s3.is_none();
            let loses_its_fence =
                asked.write && rule.is_none() && !then.is_empty() && earlier.former.s3.is_some();
            if has_unread_keys || loses_its_fence {
                scratch.claims.object(deny(Reason::AmbiguousPath, OTHER_S3, None));
            } else if let Some(rule) = rule.filter(|rule| scratch.claims.wants_former_names(rule)) {
                scratch.claims.add_former(rule, asked.write, &request.from, &then);
            }
        }
    }

    /// Claims the resources of one path. `field` is the header field that has it, if it is a second path.
    fn name_path(
        &self,
        asked: &Asked<'_>,
        segments: &Segments,
        field: Option<&str>,
        claims: &mut Vec<FormerClaim>,
    ) -> Result<(), UnknownNames> {
        let found = self.find(asked, segments);
        let found = match found.map_err(|worded| (worded.objection.fault, worded.objection.rule)) {
            Ok(found) => found,
            Err((Fault::NeedsBody, _)) => return Err(UnknownNames::NeedsBody),
            // That rule has refused such a request. The ids that it can read still have their marks under its names.
            Err((Fault::Invalid(..), Some(index))) if !matches!(asked.content, Content::OverLimit) => {
                self.rules.get(index)
            }
            // A listing of S3 can span several of the earlier resources.
            Err(_) if !asked.write && segments.tail.is_some() => None,
            Err(_) => return Err(UnknownNames::Ambiguous),
        };
        let Some(rule) = found.filter(|rule| rule.enforces()) else {
            return Ok(());
        };
        // If the rule has no fence for this field, the path belongs to the fences of a request's own path.
        let mut known = rule.fences.iter().filter_map(|fence| fence.path_from.as_deref());
        let field = field.and_then(|field| known.find(|known| known.eq_ignore_ascii_case(field)));
        let fences = rule.fences.iter().enumerate();
        let fences = fences.filter(|(_, fence)| fence.path_from.as_deref() == field);
        for (index, fence) in fences {
            let template = &fence.resource;
            let ids = Ids::valid(template.captures(), asked).map_err(|_| UnknownNames::Ambiguous)?;
            let names = match template.names(&ids, asked, segments, rule.fold_case) {
                Ok(names) => names,
                Err((Reason::AmbiguousPath, _)) if asked.write || segments.tail.is_none() => {
                    return Err(UnknownNames::Ambiguous);
                }
                // The name needs a field that clients don't have to send any more.
                Err(_) => continue,
            };
            let token = fence.token.look(&asked.request).token(fence.format);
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

impl Rule {
    /// Gives the earlier names the tokens that were chosen from a list for the path in the scratch. In a batch, each id
    /// keeps its token. If the ids don't correspond, the lowest token counts for all.
    fn lend_tokens(&self, asked: &Asked<'_>, scratch: &Scratch, earlier: &mut [FormerClaim]) {
        let tokens = self.tokens_by_name(asked, scratch).unwrap_or_default();
        let lowest = tokens.iter().copied().min().flatten();
        for of_fence in earlier.chunk_by_mut(|one, next| one.fence == next.fence) {
            let corresponds = of_fence.len() == tokens.len();
            for (index, old) in of_fence.iter_mut().enumerate() {
                old.token = if corresponds { tokens[index] } else { lowest };
            }
        }
    }

    /// The token for each name of the first fence. Other objects of the request can have others.
    fn tokens_by_name(&self, asked: &Asked<'_>, scratch: &Scratch) -> Option<Vec<Option<Token>>> {
        let template = &self.fences.first()?.resource;
        let ids = Ids::of(template.captures(), asked).ok()?;
        let names = template
            .names(&ids, asked, &scratch.segments, self.fold_case)
            .ok()?;
        let chosen: HashMap<_, _> = scratch
            .claims()
            .map(|claim| (claim.resource, claim.token))
            .collect();
        Some(names.iter().map(|name| *chosen.get(&**name)?).collect())
    }
}

/// Why nobody can tell the earlier names of a request.
enum UnknownNames {
    /// It could have had more than one.
    Ambiguous,
    NeedsBody,
}

const AMBIGUOUS: &str = "the rules from before the reload can read this request in two ways; it is refused until \
    `fencegate reload --forget-old-names`";
const OTHER_S3: &str = "only the earlier key s3 finds the objects of this write; it is refused until `fencegate reload \
    --forget-old-names`";
