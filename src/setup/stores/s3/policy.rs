//! The policy that denies writes to the places of some rules.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::S3Product;
use crate::setup::draft::existing::ExistingListener;

/// Buckets and folders, as a policy names them behind the start of an ARN.
pub(super) struct PolicyResources(BTreeSet<String>);

impl PolicyResources {
    /// Each path is the `match.path` of a rule. A wildcard stands for each capture, so no fenced object is left out.
    pub fn of<'p>(paths: impl IntoIterator<Item = &'p str>) -> PolicyResources {
        let mut names = BTreeSet::new();
        for path in paths {
            let name = with_wildcards(path.trim_matches('/'));
            // A change of the bucket can change each object. With a wildcard, this name would stand for all objects too.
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

    pub fn of_listener(listener: &ExistingListener) -> PolicyResources {
        PolicyResources::of(
            listener
                .fenced_rules()
                .map(|rule| rule.condition("path").unwrap_or(ALL)),
        )
    }

    /// Without the buckets themselves.
    pub fn of_objects(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .map(String::as_str)
            .filter(|name| name.contains('/'))
    }

    /// The policy for the job's user or role. With a secret, it lets the gate's writes pass. It allows nothing.
    pub fn denial(&self, product: S3Product, secret: Option<&str>) -> Value {
        let actions = WRITES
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

/// `{{` and `}}` are braces. A dollar sign could begin a variable of the policy, and `?` stands for any one character.
fn with_wildcards(path: &str) -> String {
    let mut name = String::new();
    let mut signs = path.chars().peekable();
    while let Some(character) = signs.next() {
        match character {
            '{' | '}' if signs.next_if_eq(&character).is_some() => name.push(character),
            '{' => name.extend(signs.find(|character| *character == '}').map(|_| '*')),
            '$' => name.push('?'),
            other => name.push(other),
        }
    }
    name
}

/// The pattern of a rule that has no path.
const ALL: &str = "/{bucket}/{*key}";
const WRITES: &str = "PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload PutObjectTagging DeleteObjectTagging \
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
