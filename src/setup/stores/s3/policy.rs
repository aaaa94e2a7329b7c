//! Builds the S3 policy that `init` and `lock-down` give to the user of the job (the program whose writes are fenced).
//! It denies direct writes, past the gate, to the buckets and folders that the gate's rules fence.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::S3Product;
use crate::setup::draft::existing::ExistingListener;

/// Buckets and folders, as a policy names them after `arn:aws:s3:::`.
pub(super) struct PolicyResources(BTreeSet<String>);

impl PolicyResources {
    /// Converts the `match.path` of some rules. Each capture becomes a wildcard, so no fenced object is left out.
    pub(crate) fn of<'p>(paths: impl IntoIterator<Item = &'p str>) -> PolicyResources {
        let mut names = BTreeSet::new();
        for path in paths {
            let name = with_wildcards(path.trim_matches('/'));
            // The bucket itself is included, because a change of the bucket can affect each object. A bucket name with
            // a wildcard is left out, because it would also match all objects.
            names.extend(
                name.split('/')
                    .next()
                    .filter(|bucket| !bucket.contains('*'))
                    .map(str::to_owned),
            );
            names.insert(name);
        }
        PolicyResources(names)
    }

    pub(crate) fn of_listener(listener: &ExistingListener) -> PolicyResources {
        PolicyResources::of(
            listener
                .fenced_rules()
                .map(|rule| rule.condition("path").unwrap_or(ALL_OBJECTS_PATH)),
        )
    }

    /// The patterns for objects, without the buckets themselves.
    pub(crate) fn of_objects(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .map(String::as_str)
            .filter(|name| name.contains('/'))
    }

    /// The policy for the job's user or role. It only denies. With a secret, it exempts writes that have it in
    /// `Referer`.
    pub(crate) fn denial(&self, product: S3Product, secret: Option<&str>) -> Value {
        let actions = WRITE_ACTIONS
            .split(' ')
            .chain((product == S3Product::Minio).then_some("ForceDeleteBucket"));
        let actions = Vec::from_iter(actions.map(|action| format!("s3:{action}")));
        let mut statement = json!({ "Effect": "Deny", "Action": actions });
        if let Some(secret) = secret {
            statement["Condition"] = json!({ "StringNotEquals": { "aws:Referer": secret } });
        }
        statement["Resource"] = self.0.iter().map(|name| product.arn(name)).collect();
        json!({ "Version": "2012-10-17", "Statement": [statement] })
    }
}

/// Replaces each capture in a rule's path with `*`. `{{` and `}}` are literal braces. A dollar sign could begin a
/// policy variable, so it becomes `?`, which matches any one character.
fn with_wildcards(path: &str) -> String {
    let mut name = String::new();
    let mut characters = path.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '{' | '}' if characters.next_if_eq(&character).is_some() => name.push(character),
            '{' => name.extend(characters.find(|character| *character == '}').map(|_| '*')),
            '$' => name.push('?'),
            other => name.push(other),
        }
    }
    name
}

/// The pattern of a rule that has no path.
const ALL_OBJECTS_PATH: &str = "/{bucket}/{*key}";
const WRITE_ACTIONS: &str = "PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload PutObjectTagging DeleteObjectTagging \
    PutBucketPolicy PutLifecycleConfiguration DeleteBucket";

#[cfg(test)]
mod tests {
    use super::PolicyResources;

    #[test]
    fn the_places_cover_each_path_and_its_bucket() {
        for (path, wanted) in [
            ("/lake/{*key}", &["lake", "lake/*"][..]),
            ("/lake", &["lake"]),
            ("/lake/dt={day}/{*key}", &["lake", "lake/dt=*/*"]),
            ("/{bucket}/raw/{*key}", &["*/raw/*"]),
            ("/lake/{{a}}/${{b}}", &["lake", "lake/{a}/?{b}"]),
        ] {
            assert_eq!(
                PolicyResources::of([path]).0,
                wanted.iter().copied().map(str::to_owned).collect(),
                "{path}"
            );
        }
    }
}
