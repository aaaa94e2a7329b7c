//! The gate gets a user with a copy of the job's rights, and the job's user loses the right to write. The step makes the
//! copy, because the job's keys can't read its policies.

use std::collections::BTreeSet;

use serde_json::json;

use super::{KeyFiles, is_minio};
use crate::setup::draft::shell;
use crate::setup::stores::location::Location;

/// `job` is the job's access key. `files` have the gate's keys.
pub(super) fn with_own_user(buckets: &[Location<'_>], job: &str, files: &KeyFiles) -> String {
    let deny = shell(&denying_policy(buckets));
    let access = shell(&files.access);
    let secret = shell(&files.secret);
    if !is_minio(&buckets[0]) {
        return format!(
            "S3: the gate has the job's keys so far. Create a user with the same policies, groups and permissions boundary as the job's \
             user, and no others. Name it wherever a bucket's policy names the job. Put its keys into {access} and {secret}.\n\
             Then add this policy to the job's user:\n    {deny}"
        );
    }
    let gate = format!("fencegate-{}", &crate::locks::random_id()[..8]);
    let name = job.replace('\\', r"\\").replace('/', r"\/").replace('&', r"\&");
    let with_name = shell(&format!(r"s/\$\{{aws:user(name|id)\}}/{name}/g"));
    let job = shell(job);
    // The policy of an earlier lock-down is not copied, because the gate could not write then.
    format!(
        r#"MinIO: the gate has the job's keys so far. Give it a user with the job's policies and groups, and take writes away from the job's. On this host, after `mc alias set store URL` with the administrator's keys:
    ( stop() {{ echo "The job's rights are unchanged: $1" >&2; exit 1; }}
    JOB=$(mc admin user info store {job} --json) || stop "$JOB. For root or a service account, use the firewall in docs/lock-down.md"
    case $JOB in *{gate}-job*) stop 'this step is done already';; esac
    for P in $(echo "$JOB" | grep -o '"policies":[^]]*' | cut -c 13- | tr '",' '  '); do
      mc admin policy info store $P --json | grep -qv aws:user || stop "$P depends on the user's name, so attach it to the user, and not to a group"
    done
    KEY=$(openssl rand -hex 20) && printf '%s\n' {gate} $KEY | mc admin user add store || exit
    for P in $(echo "$JOB" | grep -o '"policyName":"[^"]*' | cut -c 15- | tr , '\n' | grep -v '^fencegate-.*-job$'); do
      FILE=$(mktemp) && mc admin policy info store $P -f $FILE > /dev/null && sed -i -E {with_name} $FILE &&
      mc admin policy create store $P-{gate} $FILE && rm $FILE && mc admin policy attach store $P-{gate} --user {gate} || exit
    done
    echo "$JOB" | tr '{{' '\n' | sed -n 's/^"name":"\([^"]*\).*/\1/p' | xargs -I % mc admin group add store % {gate} &&
    echo {deny} | mc admin policy create store {gate}-job /dev/stdin &&
    echo {gate} > {access} && echo $KEY > {secret} && sleep 3 &&
    mc admin policy attach store {gate}-job --user {job} )
If you change the job's rights later, change those of {gate} too."#
    )
}

fn denying_policy(buckets: &[Location<'_>]) -> String {
    let actions = WRITES
        .split(' ')
        .chain(is_minio(&buckets[0]).then_some("ForceDeleteBucket"));
    let actions = Vec::from_iter(actions.map(|action| format!("s3:{action}")));
    let resources = BTreeSet::from_iter(buckets.iter().flat_map(|Location { path, .. }| {
        let bucket = path.split('/').next().unwrap_or_default();
        [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{path}/*")]
    }));
    let statement = json!({ "Effect": "Deny", "Action": actions, "Resource": resources });
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}

const WRITES: &str = "PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload PutObjectTagging DeleteObjectTagging \
    PutBucketPolicy PutLifecycleConfiguration DeleteBucket";
