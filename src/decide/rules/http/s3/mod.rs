//! Judges a request to an S3 store as the objects that it touches. Rules see each of them in path style, as
//! `/BUCKET/KEY`.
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

use self::operation::{Fields, Post, only_makes};
use super::content::Content;
use super::path::Backslashes;
use super::query::{self, Field, Plus};
use super::request::{Asked, Request, split_target};
use super::special_fields::SpecialFields;
use super::{Rule, RuleSet};
use crate::base::Reason;
use crate::decide::rules::Domains;
use crate::decide::rules::verdict::{Fault, Objection, Verdict};
use crate::decide::rules::{Action, FieldValue, Mode, Policy, Scratch};

/// What the rules have found out about a request, beside its claims.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Judged<'r, 'a> {
    /// The rule that the verdict belongs to.
    pub(crate) rule: Option<&'r Rule>,
    pub(crate) write: bool,
    /// The bucket, if it is in the host name.
    pub(crate) bucket: Option<&'a str>,
    /// It is a `DeleteObjects`. Unless it is refused already, it has to be judged again with its keys.
    pub(crate) needs_keys: bool,
    /// If it is refused for one of its keys, the index of the first such key.
    pub(crate) key: Option<usize>,
}

/// The judgement of one request, in the making.
struct Judge<'r, 'a, 's> {
    rules: &'r RuleSet,
    special: &'s SpecialFields<'a>,
    scratch: &'s mut Scratch,
    /// The first rule that takes an object, or the first of them that enforces.
    rule: Option<&'r Rule>,
    needs_keys: bool,
    /// The index of the latest key that was judged while nothing refused the request.
    key: Option<usize>,
    /// No rule takes some written key, if its backslashes are slashes.
    is_unmatched_with_slashes: bool,
}

impl RuleSet {
    /// Puts the claims of a request into the scratch. `keys` are those in the body of a `DeleteObjects`.
    pub(crate) fn extract_s3<'r, 'a>(
        &'r self,
        domains: &Domains,
        request: &Request<'a>,
        keys: Option<&[String]>,
        scratch: &mut Scratch,
    ) -> Judged<'r, 'a> {
        scratch.claims.clear();
        let address = match domains.read(request.host) {
            Ok(address) => address,
            Err(detail) => {
                scratch.claims.object(bad(detail));
                return Judged {
                    write: !self.is_safe(request.method),
                    ..Judged::default()
                };
            }
        };
        let special = SpecialFields::of(request.fields);
        let (path, mut asked) = self.ask(request, &special, Content::Unread);
        asked.request.host = address.host;
        let mut judge = Judge {
            rules: self,
            special: &special,
            scratch,
            rule: None,
            needs_keys: false,
            key: None,
            is_unmatched_with_slashes: false,
        };
        let found = judge
            .all_readings(&asked, (address.bucket, path), keys)
            .map(|()| judge.rule);
        Judged {
            write: asked.write,
            needs_keys: judge.needs_keys,
            key: judge.key,
            rule: self.conclude(found, scratch),
            bucket: address.bucket,
        }
    }
}

impl<'r> Judge<'r, '_, '_> {
    /// SeaweedFS reads a backslash as a slash, and most stores don't. The tokens must be good for both keys.
    #[inline]
    fn all_readings(
        &mut self,
        asked: &Asked<'_>,
        place: (Option<&str>, &str),
        keys: Option<&[String]>,
    ) -> Result<(), Objection> {
        self.scratch.segments.backslashes = Backslashes::Unseen;
        self.request(asked, place, keys)?;
        if self.scratch.segments.backslashes == Backslashes::Unseen
            || matches!(self.scratch.claims.verdict(), Verdict::Refuse(_))
        {
            return Ok(());
        }
        self.scratch.segments.backslashes = Backslashes::Slashes;
        self.request(asked, place, keys)?;
        if !self.is_unmatched_with_slashes {
            self.scratch.claims.forget_unmatched();
        }
        Ok(())
    }

    fn request(
        &mut self,
        asked: &Asked<'_>,
        (bucket, path): (Option<&str>, &str),
        keys: Option<&[String]>,
    ) -> Result<(), Objection> {
        let segments = &mut self.scratch.segments;
        segments
            .read_target(bucket, path, self.rules.paths)
            .map_err(ambiguous)?;
        let is_bucket = segments.is_bucket();
        if !asked.write {
            return if is_bucket {
                self.read_bucket(asked)
            } else {
                self.object(asked)
            };
        }
        if segments.count() == 0 {
            return self.object(asked);
        }
        let (mut fields, query) = (Fields::of(asked), asked.query.unwrap_or_default());
        if !query.is_empty() {
            fields.read_query(query).map_err(ambiguous)?;
        }
        let has_source =
            fields.copy_source != FieldValue::Nothing || fields.copy_source_in_query != FieldValue::Nothing;
        let post = match asked.request.method {
            "POST" => fields.post(query, is_bucket).map_err(bad)?,
            _ => Post::Other,
        };
        if post == Post::DeleteObjects {
            return self.delete_objects(asked, &fields, keys);
        }
        if post == Post::Select {
            return self.object(&as_read(asked));
        }
        let is_folder = is_bucket || segments.is_marker();
        if post == Post::Form || fields.hides_keys || fields.moves_source && !has_source {
            let bucket = segments.at(0).to_owned();
            self.refuse_if_denied(asked)?;
            self.read_key(&bucket, "")?;
            self.write_folder(&with_method(asked, "PUT"), HIDDEN_KEYS)?;
        } else if fields.deletes_folder {
            self.object(asked)?;
            self.write_folder(asked, DELETES_FOLDER)?;
        } else if is_bucket && asked.request.method == "DELETE" {
            self.delete_bucket(asked)?;
        } else if is_folder && !has_source && only_makes(asked, is_bucket) {
            self.make_folder(asked)?;
        } else {
            self.object(asked)?;
        }
        if has_source {
            self.sources(asked, &fields)
        } else {
            Ok(())
        }
    }

    /// Judges the path in the scratch as one object.
    #[inline]
    fn object(&mut self, asked: &Asked<'_>) -> Result<(), Objection> {
        let found = self.find(asked)?;
        self.take(found, asked)
    }

    #[inline]
    fn find(&mut self, asked: &Asked<'_>) -> Result<Option<&'r Rule>, Objection> {
        let segments = &mut self.scratch.segments;
        match segments.is_marker() {
            true => self.rules.find_for_marker(asked, segments),
            false => Ok(self.rules.find(asked, segments)?),
        }
    }

    #[inline]
    fn take(&mut self, found: Option<&'r Rule>, asked: &Asked<'_>) -> Result<(), Objection> {
        // `unmatched` has had its say about the key as it is written, and this reading reaches no fence.
        if found.is_none() && self.scratch.segments.backslashes == Backslashes::Slashes {
            self.is_unmatched_with_slashes |= asked.write;
            return Ok(());
        }
        let enforces = |rule: Option<&Rule>| rule.is_some_and(|rule| rule.mode == Mode::Enforce);
        if self.rule.is_none() || enforces(found) && !enforces(self.rule) {
            self.rule = found;
        }
        self.rules.take(found, asked, self.special, self.scratch)
    }

    fn take_all(&mut self, rules: &[&'r Rule], asked: &Asked<'_>) -> Result<(), Objection> {
        rules.iter().try_for_each(|rule| self.take(Some(rule), asked))
    }

    fn read_key(&mut self, bucket: &str, key: &str) -> Result<(), Objection> {
        let segments = &mut self.scratch.segments;
        segments
            .read_key(bucket, key, self.rules.paths)
            .map_err(ambiguous)
    }

    /// A rule for the request's own path can deny it, also if its objects are elsewhere.
    fn refuse_if_denied(&mut self, asked: &Asked<'_>) -> Result<(), Objection> {
        match self.find(asked)? {
            Some(rule) if rule.action == Action::Deny => self.take(Some(rule), asked),
            _ => Ok(()),
        }
    }

    fn sources(&mut self, asked: &Asked<'_>, fields: &Fields<'_>) -> Result<(), Objection> {
        let asked = match fields.moves_source {
            true => with_method(asked, "DELETE"),
            false => as_read(asked),
        };
        let text = |source| match source {
            FieldValue::Nothing => Ok(None),
            FieldValue::Once(source) => std::str::from_utf8(source)
                .map(Some)
                .map_err(|_| ambiguous(ODD_SOURCE)),
            FieldValue::Twice => Err(ambiguous("x-amz-copy-source was sent twice")),
        };
        if let Some(source) = text(fields.copy_source_in_query)? {
            let source = query::decode(source, Plus::Space).ok_or_else(|| ambiguous(ODD_SOURCE))?;
            self.source(&asked, &source)?;
        }
        text(fields.copy_source)?.map_or(Ok(()), |source| self.source(&asked, source))
    }

    fn source(&mut self, asked: &Asked<'_>, source: &str) -> Result<(), Objection> {
        let (path, segments) = (split_target(source).0, &mut self.scratch.segments);
        if segments.read_source(path, self.rules.paths).is_err() || segments.count() == 0 {
            return Err(ambiguous(ODD_SOURCE));
        }
        let moves_folder = asked.write && (segments.is_bucket() || segments.is_marker());
        self.object(asked)?;
        if moves_folder {
            self.write_folder(asked, HIDDEN_KEYS)
        } else {
            Ok(())
        }
    }

    /// SeaweedFS deletes a bucket with all its keys, also if the query asks for something that it doesn't know.
    /// A rule for the bucket says who may do that.
    fn delete_bucket(&mut self, asked: &Asked<'_>) -> Result<(), Objection> {
        match self.find(asked)? {
            None if self.rules.unmatched.writes == Policy::Pass => self.write_folder(asked, DELETES_BUCKET),
            found => self.take(found, asked),
        }
    }

    fn delete_objects(
        &mut self,
        asked: &Asked<'_>,
        fields: &Fields<'_>,
        keys: Option<&[String]>,
    ) -> Result<(), Objection> {
        if fields.is_encoded || fields.deletes_folder {
            return Err(bad(ENCODED_KEYS));
        }
        let bucket = self.scratch.segments.at(0).to_owned();
        self.refuse_if_denied(asked)?;
        let Some(keys) = keys else {
            self.needs_keys = true;
            return Ok(());
        };
        let asked = with_method(asked, "DELETE");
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
                let mut found = self.find(&asked)?;
                // s3fs deletes a folder's own name together with the keys in it.
                if found.is_none() && is_folder(key) {
                    found = self.rules.find_for_marker(&asked, &mut self.scratch.segments)?;
                }
                self.take(found, &asked)?;
            }
        }
        Ok(())
    }

    /// Judges a write that can change any key below the folder in the scratch.
    fn write_folder(&mut self, asked: &Asked<'_>, refusal: &'static str) -> Result<(), Objection> {
        let below = self.rules.below(asked, &mut self.scratch.segments);
        if !below.is_whole && !below.rules.is_empty() && self.rules.unmatched.writes == Policy::Deny {
            return Err(Objection::new(Fault::Denied(refusal), None));
        }
        if !below.is_whole {
            self.take(None, asked)?;
        }
        if below.is_one {
            return self.take_all(&below.rules, asked);
        }
        for rule in below.rules {
            self.rule.get_or_insert(rule);
            let claims = &mut self.scratch.claims;
            claims.object(Objection::new(Fault::Denied(refusal), Some(rule)));
            claims.refuse_excluded(rule, &asked.request.from);
        }
        Ok(())
    }

    /// Tools make sure that the bucket and the folders above their objects exist. That changes no data, so it
    /// needs no rule of its own.
    fn make_folder(&mut self, asked: &Asked<'_>) -> Result<(), Objection> {
        if let Some(rule) = self.find(asked)? {
            return self.take(Some(rule), asked);
        }
        let below = self.rules.below(asked, &mut self.scratch.segments);
        if below.is_one && below.is_whole {
            return self.take_all(&below.rules, asked);
        }
        let Some(rule) = below.rules.iter().find(|rule| rule.action == Action::Fence) else {
            return self.take(None, asked);
        };
        self.rules
            .check_fields(asked, self.special, None, &mut self.scratch.claims)?;
        self.scratch.claims.refuse_excluded(rule, &asked.request.from);
        Ok(())
    }

    fn read_bucket(&mut self, asked: &Asked<'_>) -> Result<(), Objection> {
        let own = self.find(asked)?;
        let prefix = match query::find(asked.query.unwrap_or_default(), "prefix") {
            Field::Absent => Some("".into()),
            Field::Once(text) => query::decode(text, Plus::Space),
            Field::Unclear => None,
        };
        let prefix = prefix.ok_or_else(|| bad("the prefix was sent twice, or can be read in two ways"))?;
        // MinIO drops the slashes at the start.
        let folder = prefix
            .trim_start_matches('/')
            .rsplit_once('/')
            .map(|(folder, _)| folder);
        if folder.is_none() && own.is_some() {
            return self.take(own, asked);
        }
        let bucket = self.scratch.segments.at(0).to_owned();
        self.read_key(&bucket, folder.unwrap_or_default())?;
        let below = self.rules.below(asked, &mut self.scratch.segments);
        if below.is_one && (below.is_whole || folder.is_some()) {
            return self.take_all(&below.rules, asked);
        }
        self.read_key(&bucket, "")?;
        self.take(own, asked)
    }
}

fn with_method<'a>(asked: &Asked<'a>, method: &'a str) -> Asked<'a> {
    Asked {
        request: Request {
            method,
            ..asked.request
        },
        ..*asked
    }
}

fn as_read<'a>(asked: &Asked<'a>) -> Asked<'a> {
    Asked {
        is_listeners_write: false,
        write: false,
        ..with_method(asked, "GET")
    }
}

fn bad(detail: &'static str) -> Objection {
    Objection::new(Fault::Uncertain(Reason::BadRequest, detail), None)
}

fn ambiguous(detail: &'static str) -> Objection {
    Objection::new(Fault::Uncertain(Reason::AmbiguousPath, detail), None)
}

const HIDDEN_KEYS: &str = "the gate can't see the keys of a form upload, an archive or a rename, and not all keys of this \
    bucket belong to one resource; upload each object with PUT, or with a presigned PUT";
const DELETES_FOLDER: &str = "x-minio-force-delete removes all keys below the path, and they don't all belong to one \
    resource; delete the objects by their keys";
const DELETES_BUCKET: &str = "some stores delete a bucket with all its keys, and these don't all belong to one resource; \
    add a rule for the bucket itself";
const ENCODED_KEYS: &str = "the gate reads the keys of a DeleteObjects; send it without Content-Encoding, signed chunks and x-minio-force-delete";
const ODD_SOURCE: &str = "x-amz-copy-source must be BUCKET/KEY, percent-encoded, without . and .. segments";
