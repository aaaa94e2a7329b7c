//! Applies the HTTP rules to a request for an S3 store. One request can touch several objects, or name its bucket in
//! the host. So this file translates it into one access for each object, with the path `/BUCKET/KEY`, and collects the
//! claims (resources with their tokens) of all of them. The reusable buffers in [`RuleScratch`], the *scratch*, hold
//! the claims and the path that is being judged.
//!
//! | the request | what the rules see |
//! | --- | --- |
//! | a copy | a write of its target, and a GET of its source |
//! | a copy that renames | a write of its target, and a DELETE of its source |
//! | a key with a backslash | that key, and the one with a slash in its place |
//! | `DeleteObjects` | a DELETE of each key in its body |
//! | `SelectObjectContent` | a GET |
//! | a listing | a GET of the keys below its prefix, if they all have one resource |
//! | a form, or another write with hidden keys | a PUT of all keys of the bucket, which must have one resource |

mod folder;
mod object;
mod operation;
#[cfg(test)]
mod tests;

use self::operation::{S3PostKind, S3WriteFields, only_creates};
use super::content::RequestContent;
use super::path::BackslashMode;
use super::query::{self, PlusMeaning, QueryField};
use super::request::{HttpRuleInput, RequestView, split_target};
use super::special_fields::SpecialFields;
use super::{HttpRule, HttpRules};
use crate::base::Reason;
use crate::decide::rules::S3Domains;
use crate::decide::rules::verdict::{ObjectionKind, RuleObjection, Verdict};
use crate::decide::rules::{RawFieldValue, RuleAction, RuleMode, RuleScratch, UnmatchedPolicy};

/// What the rules have found out about a request, beside its claims.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct S3Extraction<'r, 'a> {
    /// The rule that decides about the request.
    pub(crate) rule: Option<&'r HttpRule>,
    pub(crate) write: bool,
    /// The bucket, if it is in the host name.
    pub(crate) bucket: Option<&'a str>,
    /// The request is a `DeleteObjects`. Unless it is refused already, it has to be judged again with its keys.
    pub(crate) needs_keys: bool,
    /// If the request is refused because of a key in its body, the index of the first such key.
    pub(crate) key: Option<usize>,
}

/// The state while the claims of one S3 request are extracted.
struct S3Extractor<'r, 'a, 's> {
    rules: &'r HttpRules,
    special: &'s SpecialFields<'a>,
    scratch: &'s mut RuleScratch,
    /// The first enforcing rule that matches an object, or else the first rule that matches one.
    rule: Option<&'r HttpRule>,
    needs_keys: bool,
    /// The index of the last key that was judged before any refusal. After a refusal, this key is its cause.
    key: Option<usize>,
    /// Some written key matches no rule if its backslashes are read as slashes.
    is_unmatched_with_slashes: bool,
}

impl HttpRules {
    /// Puts the claims of a request into the scratch. `keys` are those in the body of a `DeleteObjects`.
    pub(crate) fn extract_s3<'r, 'a>(
        &'r self,
        domains: &S3Domains,
        request: &HttpRuleInput<'a>,
        keys: Option<&[String]>,
        scratch: &mut RuleScratch,
    ) -> S3Extraction<'r, 'a> {
        scratch.claims.clear();
        let address = match domains.read(request.host) {
            Ok(address) => address,
            Err(detail) => {
                scratch.claims.add_objection(bad_request(detail));
                return S3Extraction {
                    write: !self.is_safe(request.method),
                    ..S3Extraction::default()
                };
            }
        };
        let special = SpecialFields::of(request.fields);
        let (path, mut view) = self.request_view(request, &special, RequestContent::Unread);
        view.request.host = address.host;
        let mut extractor = S3Extractor {
            rules: self,
            special: &special,
            scratch,
            rule: None,
            needs_keys: false,
            key: None,
            is_unmatched_with_slashes: false,
        };
        let found = extractor
            .judge_all_readings(&view, (address.bucket, path), keys)
            .map(|()| extractor.rule);
        S3Extraction {
            write: view.write,
            needs_keys: extractor.needs_keys,
            key: extractor.key,
            rule: self.conclude(found, scratch),
            bucket: address.bucket,
        }
    }
}

impl<'r> S3Extractor<'r, '_, '_> {
    /// Judges the request, and judges it again with slashes if a key has backslashes. SeaweedFS reads a backslash as a
    /// slash, and most stores don't, so the tokens must be valid for both keys.
    #[inline]
    fn judge_all_readings(
        &mut self,
        view: &RequestView<'_>,
        location: (Option<&str>, &str),
        keys: Option<&[String]>,
    ) -> Result<(), RuleObjection> {
        self.scratch.segments.backslashes = BackslashMode::Unseen;
        self.request(view, location, keys)?;
        if self.scratch.segments.backslashes == BackslashMode::Unseen
            || matches!(self.scratch.claims.verdict(), Verdict::Refuse(_))
        {
            return Ok(());
        }
        self.scratch.segments.backslashes = BackslashMode::Slashes;
        self.request(view, location, keys)?;
        if !self.is_unmatched_with_slashes {
            self.scratch.claims.forget_unmatched();
        }
        Ok(())
    }

    /// Finds out which S3 operation the request is, and judges each object that it touches.
    fn request(
        &mut self,
        view: &RequestView<'_>,
        (bucket, path): (Option<&str>, &str),
        keys: Option<&[String]>,
    ) -> Result<(), RuleObjection> {
        let segments = &mut self.scratch.segments;
        segments
            .read_target(bucket, path, self.rules.paths)
            .map_err(ambiguous)?;
        let is_bucket = segments.is_bucket();
        if !view.write {
            return if is_bucket {
                self.judge_bucket_read(view)
            } else {
                self.object(view)
            };
        }
        if segments.count() == 0 {
            return self.object(view);
        }
        let mut fields = S3WriteFields::of(view);
        let query = view.query.unwrap_or_default();
        if !query.is_empty() {
            fields.read_query(query).map_err(ambiguous)?;
        }
        let has_source = fields.copy_source != RawFieldValue::Nothing
            || fields.copy_source_in_query != RawFieldValue::Nothing;
        let post = match view.request.method {
            "POST" => fields.classify_post(query, is_bucket).map_err(bad_request)?,
            _ => S3PostKind::Other,
        };
        if post == S3PostKind::DeleteObjects {
            return self.delete_objects(view, &fields, keys);
        }
        if post == S3PostKind::Select {
            return self.object(&as_read(view));
        }
        let is_folder = is_bucket || segments.is_folder_marker();
        if post == S3PostKind::Form || fields.hides_keys || fields.moves_source && !has_source {
            let bucket = segments.at(0).to_owned();
            self.refuse_if_denied(view)?;
            self.read_key(&bucket, "")?;
            self.judge_folder_write(&with_method(view, "PUT"), HIDDEN_KEYS)?;
        } else if fields.deletes_folder {
            self.object(view)?;
            self.judge_folder_write(view, DELETES_FOLDER)?;
        } else if is_bucket && view.request.method == "DELETE" {
            self.judge_bucket_deletion(view)?;
        } else if is_folder && !has_source && only_creates(view, is_bucket) {
            self.judge_folder_creation(view)?;
        } else {
            self.object(view)?;
        }
        if has_source {
            self.judge_copy_sources(view, &fields)
        } else {
            Ok(())
        }
    }

    /// Judges the path in the scratch as one object.
    #[inline]
    fn object(&mut self, view: &RequestView<'_>) -> Result<(), RuleObjection> {
        let found = self.find(view)?;
        self.apply_rule(found, view)
    }

    #[inline]
    fn find(&mut self, view: &RequestView<'_>) -> Result<Option<&'r HttpRule>, RuleObjection> {
        let segments = &mut self.scratch.segments;
        match segments.is_folder_marker() {
            true => self.rules.find_for_marker(view, segments),
            false => Ok(self.rules.find(view, segments)?),
        }
    }

    #[inline]
    fn apply_rule(
        &mut self,
        found: Option<&'r HttpRule>,
        view: &RequestView<'_>,
    ) -> Result<(), RuleObjection> {
        // The first pass has applied `unmatched` to the key as written. With slashes, the key reaches no fence.
        if found.is_none() && self.scratch.segments.backslashes == BackslashMode::Slashes {
            self.is_unmatched_with_slashes |= view.write;
            return Ok(());
        }
        let enforces = |rule: Option<&HttpRule>| rule.is_some_and(|rule| rule.mode == RuleMode::Enforce);
        if self.rule.is_none() || enforces(found) && !enforces(self.rule) {
            self.rule = found;
        }
        self.rules.apply_rule(found, view, self.special, self.scratch)
    }

    fn apply_rules(&mut self, rules: &[&'r HttpRule], view: &RequestView<'_>) -> Result<(), RuleObjection> {
        rules
            .iter()
            .try_for_each(|rule| self.apply_rule(Some(rule), view))
    }

    fn read_key(&mut self, bucket: &str, key: &str) -> Result<(), RuleObjection> {
        let segments = &mut self.scratch.segments;
        segments
            .read_key(bucket, key, self.rules.paths)
            .map_err(ambiguous)
    }

    /// Applies the rule for the request's own path if that rule denies, even if the affected objects have other paths.
    fn refuse_if_denied(&mut self, view: &RequestView<'_>) -> Result<(), RuleObjection> {
        match self.find(view)? {
            Some(rule) if rule.action == RuleAction::Deny => self.apply_rule(Some(rule), view),
            _ => Ok(()),
        }
    }

    /// Judges the source of a copy, which can be in the query, in a header field, or in both.
    fn judge_copy_sources(
        &mut self,
        view: &RequestView<'_>,
        fields: &S3WriteFields<'_>,
    ) -> Result<(), RuleObjection> {
        let view = match fields.moves_source {
            true => with_method(view, "DELETE"),
            false => as_read(view),
        };
        let text = |source| match source {
            RawFieldValue::Nothing => Ok(None),
            RawFieldValue::Once(source) => std::str::from_utf8(source)
                .map(Some)
                .map_err(|_| ambiguous(INVALID_COPY_SOURCE)),
            RawFieldValue::Twice => Err(ambiguous("x-amz-copy-source was sent twice")),
        };
        if let Some(source) = text(fields.copy_source_in_query)? {
            let source =
                query::decode(source, PlusMeaning::Space).ok_or_else(|| ambiguous(INVALID_COPY_SOURCE))?;
            self.source(&view, &source)?;
        }
        text(fields.copy_source)?.map_or(Ok(()), |source| self.source(&view, source))
    }

    fn source(&mut self, view: &RequestView<'_>, source: &str) -> Result<(), RuleObjection> {
        let path = split_target(source).0;
        let segments = &mut self.scratch.segments;
        if segments.read_source(path, self.rules.paths).is_err() || segments.count() == 0 {
            return Err(ambiguous(INVALID_COPY_SOURCE));
        }
        let moves_folder = view.write && (segments.is_bucket() || segments.is_folder_marker());
        self.object(view)?;
        if moves_folder {
            self.judge_folder_write(view, HIDDEN_KEYS)
        } else {
            Ok(())
        }
    }

    /// SeaweedFS deletes a bucket with all its keys, even if the query asks for an operation that it doesn't know. So
    /// without a rule for the bucket itself, the request counts as a write to all of its keys.
    fn judge_bucket_deletion(&mut self, view: &RequestView<'_>) -> Result<(), RuleObjection> {
        match self.find(view)? {
            None if self.rules.unmatched.writes == UnmatchedPolicy::Pass => {
                self.judge_folder_write(view, DELETES_BUCKET)
            }
            found => self.apply_rule(found, view),
        }
    }

    fn delete_objects(
        &mut self,
        view: &RequestView<'_>,
        fields: &S3WriteFields<'_>,
        keys: Option<&[String]>,
    ) -> Result<(), RuleObjection> {
        if fields.is_encoded || fields.deletes_folder {
            return Err(bad_request(ENCODED_KEYS));
        }
        let bucket = self.scratch.segments.at(0).to_owned();
        self.refuse_if_denied(view)?;
        let Some(keys) = keys else {
            self.needs_keys = true;
            return Ok(());
        };
        let view = with_method(view, "DELETE");
        let is_folder = |name: &str| {
            keys.iter()
                .filter_map(|key| key.strip_prefix(name))
                .any(|rest| rest.starts_with('/'))
        };
        for (index, key) in keys.iter().enumerate() {
            if !matches!(self.scratch.claims.verdict(), Verdict::Refuse(_)) {
                self.key = Some(index);
            }
            // Some XML parsers drop the spaces at the ends of a text.
            let trimmed = Some(key.trim()).filter(|trimmed| trimmed != key && !trimmed.is_empty());
            for key in [&**key].into_iter().chain(trimmed) {
                self.read_key(&bucket, key)?;
                let mut found = self.find(&view)?;
                // s3fs deletes a folder's own name together with the keys in it.
                if found.is_none() && is_folder(key) {
                    found = self.rules.find_for_marker(&view, &mut self.scratch.segments)?;
                }
                self.apply_rule(found, &view)?;
            }
        }
        Ok(())
    }

    /// Judges a write that can change any key below the folder in the scratch.
    fn judge_folder_write(
        &mut self,
        view: &RequestView<'_>,
        refusal: &'static str,
    ) -> Result<(), RuleObjection> {
        let below = self.rules.rules_below(view, &mut self.scratch.segments);
        if !below.cover_all_keys
            && !below.rules.is_empty()
            && self.rules.unmatched.writes == UnmatchedPolicy::Deny
        {
            return Err(RuleObjection::new(ObjectionKind::Denied(refusal), None));
        }
        if !below.cover_all_keys {
            self.apply_rule(None, view)?;
        }
        if below.share_resources {
            return self.apply_rules(&below.rules, view);
        }
        for rule in below.rules {
            self.rule.get_or_insert(rule);
            let claims = &mut self.scratch.claims;
            claims.add_objection(RuleObjection::new(ObjectionKind::Denied(refusal), Some(rule)));
            claims.refuse_excluded(rule, &view.request.from);
        }
        Ok(())
    }

    /// Judges the creation of a bucket or a folder. Tools do that before they upload objects. It changes no data, so it
    /// needs no rule of its own.
    fn judge_folder_creation(&mut self, view: &RequestView<'_>) -> Result<(), RuleObjection> {
        if let Some(rule) = self.find(view)? {
            return self.apply_rule(Some(rule), view);
        }
        let below = self.rules.rules_below(view, &mut self.scratch.segments);
        if below.share_resources && below.cover_all_keys {
            return self.apply_rules(&below.rules, view);
        }
        let Some(rule) = below.rules.iter().find(|rule| rule.action == RuleAction::Fence) else {
            return self.apply_rule(None, view);
        };
        self.rules
            .check_fields(view, self.special, None, &mut self.scratch.claims)?;
        self.scratch.claims.refuse_excluded(rule, &view.request.from);
        Ok(())
    }

    /// Judges a read of a bucket, such as a listing.
    fn judge_bucket_read(&mut self, view: &RequestView<'_>) -> Result<(), RuleObjection> {
        let own = self.find(view)?;
        let prefix = match query::find(view.query.unwrap_or_default(), "prefix") {
            QueryField::Absent => Some("".into()),
            QueryField::Once(text) => query::decode(text, PlusMeaning::Space),
            QueryField::Unclear => None,
        };
        let prefix =
            prefix.ok_or_else(|| bad_request("the prefix was sent twice, or can be read in two ways"))?;
        // MinIO drops the slashes at the start.
        let folder = prefix
            .trim_start_matches('/')
            .rsplit_once('/')
            .map(|(folder, _)| folder);
        if folder.is_none() && own.is_some() {
            return self.apply_rule(own, view);
        }
        let bucket = self.scratch.segments.at(0).to_owned();
        self.read_key(&bucket, folder.unwrap_or_default())?;
        let below = self.rules.rules_below(view, &mut self.scratch.segments);
        if below.share_resources && (below.cover_all_keys || folder.is_some()) {
            return self.apply_rules(&below.rules, view);
        }
        self.read_key(&bucket, "")?;
        self.apply_rule(own, view)
    }
}

fn with_method<'a>(view: &RequestView<'a>, method: &'a str) -> RequestView<'a> {
    RequestView {
        request: HttpRuleInput {
            method,
            ..view.request
        },
        ..*view
    }
}

fn as_read<'a>(view: &RequestView<'a>) -> RequestView<'a> {
    RequestView {
        is_listeners_write: false,
        write: false,
        ..with_method(view, "GET")
    }
}

fn bad_request(detail: &'static str) -> RuleObjection {
    RuleObjection::new(ObjectionKind::Uncertain(Reason::BadRequest, detail), None)
}

fn ambiguous(detail: &'static str) -> RuleObjection {
    RuleObjection::new(ObjectionKind::Uncertain(Reason::AmbiguousPath, detail), None)
}

const HIDDEN_KEYS: &str = "the gate can't see the keys of a form upload, an archive or a rename, and not all keys of this \
    bucket belong to one resource; upload each object with PUT, or with a presigned PUT";
const DELETES_FOLDER: &str = "x-minio-force-delete removes all keys below the path, and they don't all belong to one \
    resource; delete the objects by their keys";
const DELETES_BUCKET: &str = "some stores delete a bucket with all its keys, and these don't all belong to one resource; \
    add a rule for the bucket itself";
const ENCODED_KEYS: &str = "the gate reads the keys of a DeleteObjects; send it without Content-Encoding, signed chunks and x-minio-force-delete";
const INVALID_COPY_SOURCE: &str =
    "x-amz-copy-source must be BUCKET/KEY, percent-encoded, without . and .. segments";
