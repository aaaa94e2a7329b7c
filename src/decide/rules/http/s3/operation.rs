//! Reads the header fields and the query of an S3 write, to learn which objects it touches besides the one in its
//! path. Copies, batch deletes, form uploads and vendors' extensions all reach other keys, which need fencing too.
//! MinIO, SeaweedFS, Tigris and Wasabi are stores that offer the S3 API.

use httparse::Header;
use memchr::memmem;

use super::super::query::{self, PlusMeaning, QueryField};
use super::super::request::RequestView;
use crate::base::field::same_variable;
use crate::decide::rules::RawFieldValue;

/// The header fields and query fields of a write that change which objects it touches.
#[derive(Default)]
pub(super) struct S3WriteFields<'a> {
    pub(super) copy_source: RawFieldValue<'a>,
    /// The source of a copy in the query, where it is percent-encoded once more.
    pub(super) copy_source_in_query: RawFieldValue<'a>,
    /// The write asks Tigris to remove the source of the copy.
    pub(super) moves_source: bool,
    /// The write also changes keys that the gate doesn't see: an archive that MinIO unpacks, or the source of
    /// a rename.
    pub(super) hides_keys: bool,
    /// The write asks MinIO to delete all keys below the path.
    pub(super) deletes_folder: bool,
    /// The body of a POST has a `Content-Encoding` or signed chunks, so the gate can't read it directly.
    pub(super) is_encoded: bool,
    is_form: bool,
}

/// What a POST does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum S3PostKind {
    DeleteObjects,
    /// An upload whose key is in its body.
    Form,
    /// A query that only reads the object.
    Select,
    /// The request concerns only the object or the bucket in its path.
    Other,
}

impl<'a> S3WriteFields<'a> {
    #[inline]
    pub(super) fn of(view: &RequestView<'a>) -> S3WriteFields<'a> {
        let mut found = S3WriteFields::default();
        let is_post = view.request.method == "POST";
        for field in view.request.fields {
            let name = field.name;
            let value = field.value;
            let is = |known: &str| name.len() == known.len() && same_variable(name, known);
            match name.as_bytes() {
                [b'x' | b'X', .., b'6'] if is_post && is("x-amz-content-sha256") => {
                    found.is_encoded |= value.starts_with(b"STREAMING-");
                }
                _ if may_be_extension(name) => found.record_extension(name, value, false),
                [b'c' | b'C', ..] if is_post && is("content-type") => {
                    found.is_form |=
                        memmem::find(&value.to_ascii_lowercase(), b"multipart/form-data").is_some();
                }
                [b'c' | b'C', ..] if is_post && is("content-encoding") => {
                    found.is_encoded |= !value.eq_ignore_ascii_case(b"identity");
                }
                _ => {}
            }
        }
        // Wasabi renames a key, or all keys with a prefix.
        found.hides_keys |= view.request.method == "MOVE";
        found
    }

    /// Adds what the query says. A presigned URL can carry in its query what other requests send as header fields.
    pub(super) fn read_query(&mut self, query: &'a str) -> Result<(), &'static str> {
        // Most SDKs send only the name of the operation.
        if query == "x-id=PutObject" {
            return Ok(());
        }
        for pair in query.split('&') {
            for piece in pair.split(';') {
                let (name, value) = piece.split_once('=').unwrap_or((piece, ""));
                let name =
                    query::decode(name, PlusMeaning::Space).ok_or("the query has a bad percent-encoding")?;
                let is = |known: &str| name.eq_ignore_ascii_case(known);
                if is("uploadId") || is("versionId") {
                    check_id(pair)?;
                } else if is("renameObject") || is("rename") {
                    self.hides_keys = true;
                } else if may_be_extension(&name) {
                    self.record_extension(&name, value.as_bytes(), true);
                }
            }
        }
        Ok(())
    }

    /// Records a field `x-VENDOR-…`. Many stores also accept Amazon's fields under their own vendor name.
    fn record_extension(&mut self, name: &str, value: &'a [u8], in_query: bool) {
        let word = name
            .splitn(3, |c: char| !c.is_ascii_alphanumeric())
            .nth(2)
            .unwrap_or_default();
        let is = |known: &str| same_variable(word, known);
        match (is("copy-source"), in_query) {
            (true, true) => self.copy_source_in_query.add(value),
            (true, false) => self.copy_source.add(value),
            (false, _) => {}
        }
        self.moves_source |= is("rename");
        self.deletes_folder |= is("force-delete");
        self.hides_keys |= is("rename-source") || is("move-source") || is("meta-snowball-auto-extract");
    }

    /// Classifies a POST. MinIO runs a bucket's operations even if the path names an object in that bucket.
    pub(super) fn classify_post(&self, query: &str, is_bucket: bool) -> Result<S3PostKind, &'static str> {
        let has = |name| matches!(query::find(query, name), QueryField::Once(_));
        match query::find(query, "delete") {
            // In a multipart upload, `Content-Type` describes the object, so it doesn't indicate a form.
            _ if self.is_form && (is_bucket || !has("uploads") && !has("uploadId")) => Ok(S3PostKind::Form),
            QueryField::Once(_) if is_bucket => Ok(S3PostKind::DeleteObjects),
            QueryField::Once(_) | QueryField::Unclear => {
                Err("stores differ on whether this is a DeleteObjects; send that as POST /BUCKET?delete")
            }
            QueryField::Absent if is_bucket && !has_other_fields(query, &[]) => Ok(S3PostKind::Form),
            QueryField::Absent
                if !is_bucket && has("select") && !has_other_fields(query, &["select", "select-type"]) =>
            {
                Ok(S3PostKind::Select)
            }
            QueryField::Absent => Ok(S3PostKind::Other),
        }
    }
}

/// A quick filter. Most names fail it, but every name that [`S3WriteFields::record_extension`] looks for passes.
#[inline]
fn may_be_extension(name: &str) -> bool {
    name.len() >= 12
        && matches!(
            name.as_bytes(),
            [
                b'x' | b'X',
                ..,
                b'c' | b'C' | b'm' | b'M' | b't' | b'T',
                b'e' | b'E' | b't' | b'T'
            ]
        )
}

/// SeaweedFS makes a path of the ID of an upload or a version, so `ID/../../table` names another folder.
fn check_id(pair: &str) -> Result<(), &'static str> {
    match query::decode(pair, PlusMeaning::Space) {
        Some(pair) if pair.split(['=', '/', '\\']).all(|part| part != "..") => Ok(()),
        _ => Err(
            "an uploadId or a versionId has a .. segment or a bad encoding; send the ID that the store has given",
        ),
    }
}

/// Whether a request only creates a bucket or a folder, and has no other effect. With `x-minio-force-create`, for
/// example, MinIO also resets the settings of a bucket that exists.
pub(super) fn only_creates(view: &RequestView<'_>, is_bucket: bool) -> bool {
    let is_harmless = |field: &Header<'_>| {
        let name = field.name.to_ascii_lowercase().replace('_', "-");
        match name.strip_prefix("x-amz-") {
            Some("acl") => field.value == b"private",
            Some(rest) => HARMLESS_AMZ_PREFIXES
                .split(' ')
                .any(|start| rest.starts_with(start)),
            // A bucket's body has its region.
            None if name == "content-length" => is_bucket || field.value == b"0",
            None if name == "transfer-encoding" => is_bucket,
            None => !name.starts_with("x-minio-"),
        }
    };
    let request = &view.request;
    request.method == "PUT"
        && request.fields.iter().all(is_harmless)
        && !has_other_fields(view.query.unwrap_or_default(), &[])
}

/// Whether the query has more than these fields, a signature and the SDK's name for the operation.
fn has_other_fields(query: &str, these: &[&str]) -> bool {
    let is_usual = |name: &str| {
        IN_ANY_QUERY
            .split(' ')
            .any(|known| name.eq_ignore_ascii_case(known))
    };
    let mut names = query.split(['&', ';']).filter_map(|pair| pair.split('=').next());
    names.any(|name| !name.is_empty() && !these.contains(&name) && !is_usual(name))
}

/// What can follow `x-amz-` in the name of a field that changes neither rights nor a bucket's settings.
const HARMLESS_AMZ_PREFIXES: &str = "date content-sha256 security-token user-agent api-version expected-bucket-owner request-payer sdk- \
    checksum- meta- storage-class server-side-encryption";
/// The query fields that any request may have: the SDK's name for the operation, and the parts of a signature.
const IN_ANY_QUERY: &str = "x-id awsaccesskeyid signature expires x-amz-algorithm x-amz-credential x-amz-date x-amz-expires \
    x-amz-signedheaders x-amz-signature x-amz-security-token x-amz-content-sha256";
