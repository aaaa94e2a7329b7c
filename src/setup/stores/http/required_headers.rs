//! The header fields that an S3 policy can require on a write, for example for server-side encryption.
//!
//! S3 answers `AccessDenied` both if such a field is missing and if the store is closed to direct writes. So
//! `fencegate bypass` and `fencegate verify` believe a denial only after they have retried the write with each likely
//! set of fields.

use bytes::Bytes;
use hyper::Response;
use serde_json::Value;

use crate::clients::http::s3_code;

/// One set of header fields to try a write with.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct RequiredHeaders(Vec<(String, String)>);

impl RequiredHeaders {
    /// The sets of fields to try, in their order. `policies` are those of the bucket and of the job's user, as far as
    /// the job may read them.
    pub(crate) fn all(policies: &[Value], has_tls: bool) -> Vec<RequiredHeaders> {
        let named = fields_required_by(policies);
        let usual: [&[_]; 3] = [&[], &[(ENCRYPTION, "AES256")], &[(ENCRYPTION, "aws:kms")]];
        // Stores accept a client's own encryption key only over TLS.
        let usual = usual
            .into_iter()
            .chain(has_tls.then_some(&CUSTOMER_KEY_FIELDS[..]));
        let mut all = Vec::new();
        // A policy's statement may be about other objects, so each set is also tried without the policy's fields.
        let plain = usual.clone().map(|fields| RequiredHeaders::default().and(fields));
        for required_headers in usual.map(|fields| named.and(fields)).chain(plain) {
            if !required_headers.0.is_empty() && !all.contains(&required_headers) {
                all.push(required_headers);
            }
        }
        all
    }

    /// The fields for a request with this method. A PUT needs all, and a GET only those of the client's encryption
    /// key.
    pub(crate) fn fields(&self, method: &str) -> impl Iterator<Item = (&str, &str)> {
        let all = self.0.iter().map(|(name, value)| (&**name, &**value));
        let writes = method == "PUT";
        let reads = method == "GET";
        all.filter(move |(name, _)| writes || reads && CUSTOMER_KEY_FIELDS.iter().any(|(own, _)| own == name))
    }

    /// The names of the fields as " and NAME, NAME", for a sentence about a PUT. Empty if there are no fields.
    pub(crate) fn in_words(&self) -> String {
        let names = Vec::from_iter(self.0.iter().map(|(name, _)| &**name));
        String::from_iter(names.first().map(|_| format!(" and {}", names.join(", "))))
    }

    /// This set with `fields` added. They replace any fields with the same names.
    fn and(&self, fields: &[(&str, &str)]) -> RequiredHeaders {
        let mut all = self.0.clone();
        all.retain(|(name, _)| fields.iter().all(|(other, _)| other != name));
        all.extend(
            fields
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into())),
        );
        RequiredHeaders(all)
    }
}

pub(super) fn is_denied(response: &Response<Bytes>) -> bool {
    s3_code(response) == Some("AccessDenied")
}

/// The request target that reads the policy of this path's bucket.
pub(super) fn policy_target(encoded_path: &str) -> String {
    format!("/{}?policy", encoded_path.split('/').nth(1).unwrap_or_default())
}

/// The policy in the response's body. Null after an error, or if the body is not JSON.
pub(super) fn policy_in<E>(response: Result<Response<Bytes>, E>) -> Value {
    let policy = response
        .ok()
        .and_then(|response| serde_json::from_slice(response.body()).ok());
    policy.unwrap_or_default()
}

/// The fields that the policies restrict to certain values, each with the first of these values. A statement
/// restricts a field if it denies all other values, or allows only these.
fn fields_required_by(policies: &[Value]) -> RequiredHeaders {
    let mut found = RequiredHeaders::default();
    for statement in policies
        .iter()
        .flat_map(|policy| one_or_more(&policy["Statement"]))
    {
        let wanted = if statement["Effect"] == "Deny" {
            "NotEquals"
        } else {
            "StringEquals"
        };
        let operators = statement["Condition"].as_object().into_iter().flatten();
        let conditions = operators.filter(|(operator, _)| operator.contains(wanted));
        for (key, values) in conditions.filter_map(|(_, keys)| keys.as_object()).flatten() {
            let key = key.to_ascii_lowercase();
            let name = key
                .strip_prefix("s3:")
                .filter(|name| POLICY_FIELDS.contains(name));
            if let Some(field) = name.zip(one_or_more(values).first().and_then(Value::as_str)) {
                found = found.and(&[field]);
            }
        }
    }
    found
}

fn one_or_more(value: &Value) -> &[Value] {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
}

const ENCRYPTION: &str = "x-amz-server-side-encryption";
/// The fields that may be taken from a policy. None of them makes a write touch another object.
const POLICY_FIELDS: [&str; 4] = [
    ENCRYPTION,
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-acl",
    "x-amz-storage-class",
];
/// The fields for a client's own encryption key. The key is 32 zero bytes, because it protects only a test file.
const CUSTOMER_KEY_FIELDS: [(&str, &str); 3] = [
    ("x-amz-server-side-encryption-customer-algorithm", "AES256"),
    (
        "x-amz-server-side-encryption-customer-key",
        "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=",
    ),
    (
        "x-amz-server-side-encryption-customer-key-md5",
        "cLyPS3KoaSFGi/joRB3OUQ==",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_try_has_what_a_readable_policy_demands() {
        let policy = r#"{"Statement": [
            {"Effect": "Deny", "Condition": {"StringNotEquals": {"s3:x-amz-server-side-encryption": ["aws:kms"], "aws:Referer": "a"}}},
            {"Effect": "Deny", "Condition": {"ArnNotEqualsIfExists": {"s3:x-amz-server-side-encryption-aws-kms-key-id": "arn:1"}}},
            {"Effect": "Deny", "Condition": {"StringEquals": {"s3:x-amz-acl": "public-read"}}},
            {"Effect": "Allow", "Condition": {"StringEquals": {"s3:x-amz-copy-source": "a/b"}}}]}"#;
        let all = RequiredHeaders::all(&[serde_json::from_str(policy).unwrap()], false);
        let first = Vec::from_iter(all[0].fields("PUT"));
        assert_eq!(first, [(ENCRYPTION, "aws:kms"), (POLICY_FIELDS[1], "arn:1")]);
        assert_eq!(all[0].fields("GET").count(), 0);
        assert_eq!(
            [false, true].map(|tls| RequiredHeaders::all(&[], tls).len()),
            [2, 3]
        );
    }
}
