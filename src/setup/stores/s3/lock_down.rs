//! The job's user loses the right to write. Before that, the gate gets a user with a copy of the job's rights, unless it has
//! a role. The step makes the copy, because the job's keys can't read its policies.
//!
//! If the store gets the job's own signature, only the address tells the gate from the job.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use serde_json::json;

use super::keys::{KeyFiles, Signer};
use super::own_signature::sts_of;
use super::{is_amazon, is_minio};
use crate::clients::aws::Keys;
use crate::setup::draft::{Draft, shell};
use crate::setup::stores::drafting::{firewall, source_for_store};
use crate::setup::stores::location::Location;

/// `keys` are the job's permanent ones.
pub(super) async fn of(
    draft: &mut Draft,
    buckets: &[Location<'_>],
    keys: Option<&Keys>,
    signer: &Signer,
) -> io::Result<String> {
    let first = &buckets[0];
    let is_by_account = !draft.locks_down_network(false) && !first.path.is_empty();
    let job = keys.filter(|_| is_by_account).map(Keys::access_key);
    Ok(match (job, signer) {
        (Some(job), Signer::GateWithKeys(files)) if is_minio(first) => in_minio(buckets, job, Some(files)),
        (Some(job), Signer::GateWithRole) if is_minio(first) => in_minio(buckets, job, None),
        (Some(_), Signer::GateWithKeys(files)) => format!(
            "S3: unless the gate has a user of its own, create one with the same policies, groups and permissions boundary as the \
             job's user, and no others. Name it wherever a bucket's policy names the job. Put its keys into {} and {}.\n\
             Then add this policy to the job's user:\n    {}",
            shell(&files.access),
            shell(&files.secret),
            denying_policy(buckets)
        ),
        (Some(_), Signer::GateWithRole) => format!(
            "S3: when step 3 works, add this policy to the job's user:\n    {}",
            denying_policy(buckets)
        ),
        (None, _) | (_, Signer::Job) => {
            let gate = source_for_store(first.url).await?;
            let steps = match is_amazon(first) {
                true => by_bucket_policy(buckets, gate),
                false => warning_of_sts(first, keys).to_owned() + &firewall(&first.url.address(), &[gate]),
            };
            format!("{steps}{}\n{BY_ACCOUNT}", draft.warning_of_one_host())
        }
    })
}

/// MinIO and Ceph give out keys at the address of S3.
fn warning_of_sts(bucket: &Location<'_>, keys: Option<&Keys>) -> &'static str {
    let may_be_closed = sts_of(bucket).is_none_or(|sts| sts.address() == bucket.url.address());
    match keys.is_none() && may_be_closed {
        true => {
            "Warning: if the job gets its keys from STS at this store, the next step closes that too. First give STS an address of its \
             own, by a proxy that passes only POST /, and add a rule for that proxy's address to the step.\n"
        }
        false => "",
    }
}

/// `files` have the gate's keys. Each command can be repeated, and the job's rights change last.
fn in_minio(buckets: &[Location<'_>], job: &str, files: Option<&KeyFiles>) -> String {
    let deny = shell(&denying_policy(buckets));
    let id = &crate::locks::random_id()[..8];
    let (what, copy) = match files {
        Some(files) => (
            "give the gate a user with the job's policies and groups, and take writes away from the job's. If you change the \
             job's rights later, run this again",
            copy_of_user(job, files, id),
        ),
        None => (
            "when step 3 works, take writes away from the job's user",
            String::new(),
        ),
    };
    let job = shell(job);
    format!(
        r#"MinIO: {what}. On this host, after `mc alias set store URL` with the administrator's keys:
    ( stop() {{ echo "The job's rights are unchanged: $1" >&2; exit 1; }}
    attach() {{ mc admin user info store "$2" --json | grep -q "[\",]$1[\",]" || mc admin policy attach store $1 --user "$2"; }}
    JOB=$(mc admin user info store {job} --json) || stop "$JOB. For root or a service account, use the firewall in docs/lock-down.md"{copy}
    echo {deny} | mc admin policy create store fencegate-{id}-job /dev/stdin &&
    attach fencegate-{id}-job {job} || stop 'see the error above' )"#
    )
}

/// The gate keeps the user that an earlier run has made. The policy of a lock-down is not copied, because the gate could
/// not write then.
fn copy_of_user(job: &str, files: &KeyFiles, id: &str) -> String {
    let (access, secret) = (shell(&files.access), shell(&files.secret));
    let name = job.replace('\\', r"\\").replace('/', r"\/").replace('&', r"\&");
    let with_name = shell(&format!(r"s/\$\{{aws:user(name|id)\}}/{name}/g"));
    let job = shell(job);
    format!(
        r#"
    GATE=$(cat {access}) && KEY=$(cat {secret}) && test -w {access} -a -w {secret} || stop "run this as the owner of the gate's files"
    case $GATE in {job}) GATE=;; fencegate-*) ;; *) stop "the gate has the user $GATE, which this step has not made";; esac
    [ "$GATE" ] || {{ GATE=fencegate-{id}; KEY=$(openssl rand -hex 20); }} || exit
    for P in $(echo "$JOB" | grep -o '"policies":[^]]*' | cut -c 13- | tr '",' '  '); do
      mc admin policy info store $P --json | grep -qv aws:user || stop "$P depends on the user's name, so attach it to the user, and not to a group"
    done
    printf '%s\n' $GATE $KEY | mc admin user add store || stop 'see the error above'
    for P in $(echo "$JOB" | grep -o '"policyName":"[^"]*' | cut -c 15- | tr , '\n' | grep -v '^fencegate-.*-job$'); do
      FILE=$(mktemp) && mc admin policy info store $P -f $FILE > /dev/null && sed -i -E {with_name} $FILE &&
      mc admin policy create store $P-$GATE $FILE && rm $FILE && attach $P-$GATE $GATE || stop 'see the error above'
    done
    echo "$JOB" | tr '{{' '\n' | sed -n 's/^"name":"\([^"]*\).*/\1/p' | xargs -I % mc admin group add store % $GATE &&
    echo $GATE > {access} && echo $KEY > {secret} && sleep 3 || stop 'see the error above'"#
    )
}

/// A request has one of the two addresses: the second one if it comes through a VPC endpoint.
fn by_bucket_policy(buckets: &[Location<'_>], gate: IpAddr) -> String {
    let each = buckets.iter().map(|bucket| {
        let statement = json!({
            "Effect": "Deny",
            "Principal": "*",
            "Action": ["s3:PutObject*", "s3:DeleteObject*", "s3:AbortMultipartUpload"],
            "Resource": format!("arn:aws:s3:::{}/*", bucket.path_or("BUCKET")),
            "Condition": { "NotIpAddressIfExists": { "aws:SourceIp": gate.to_string(), "aws:VpcSourceIp": gate.to_string() } },
        });
        format!("\n    {statement}")
    });
    format!(
        "Amazon S3: add this to the statements of the bucket's policy. It stops all writers but the gate. Without a VPC endpoint, \
         write the gate's public address, which the job must not share. The job must not be able to change that policy:{}",
        each.collect::<String>()
    )
}

fn denying_policy(buckets: &[Location<'_>]) -> String {
    let actions = WRITES
        .split(' ')
        .chain(is_minio(&buckets[0]).then_some("ForceDeleteBucket"));
    let actions: Vec<_> = actions.map(|action| format!("s3:{action}")).collect();
    let resources = buckets.iter().flat_map(|Location { path, .. }| {
        let bucket = path.split('/').next().unwrap_or_default();
        [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{path}/*")]
    });
    let resources: BTreeSet<_> = resources.collect();
    let statement = json!({ "Effect": "Deny", "Action": actions, "Resource": resources });
    json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()
}

const WRITES: &str = "PutObject DeleteObject DeleteObjectVersion AbortMultipartUpload PutObjectTagging DeleteObjectTagging \
    PutBucketPolicy PutLifecycleConfiguration DeleteBucket";
const BY_ACCOUNT: &str = "With a bucket in the URL and permanent keys in the environment, init can give a lock-down that spares other users.";
