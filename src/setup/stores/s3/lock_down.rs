//! The *lock-down* of S3, which `init` and `lock-down` print: the instructions that close buckets to direct writes of
//! the job (the user's program). There are three methods:
//!
//! - By secret, at MinIO and Amazon, whose policies have conditions. One policy denies the job's writes unless
//!   they have the gate's secret in `Referer`.
//! - By a second user, at any other store. The job's user loses its writes, and the gate gets a user of its own.
//! - By address. This is the default if the job has no permanent keys.

use std::io;

use ipnet::IpNet;
use serde_json::json;

use super::keys::KeyFiles;
use super::policy::PolicyResources;
use super::{S3Product, minio};
use crate::base::lock_down::LockDown;
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::shell_quote;
use crate::setup::stores::drafting::{grouped, read_secret_file};
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::lock_down_options::{LockDownDirection, LockDownOptions, format_network};
use crate::setup::stores::step::LockDownStep;

pub(in crate::setup::stores) async fn of_listener(
    listener: &ExistingListener,
    url: &Endpoint,
    options: &LockDownOptions,
) -> io::Result<LockDownStep> {
    let region = listener.upstream["credentials"]["s3"]["region"].as_str();
    let product = S3Product::at(url, region.unwrap_or_default()).await;
    if is_by_network(listener) {
        // An unknown product is no error here, because a new gate's host may not reach the store yet.
        return match (product, options.direction) {
            (Ok(product @ S3Product::Amazon(_)), LockDownDirection::Close) => Ok(by_bucket_policy(
                &PolicyResources::of_listener(listener),
                product,
                &options.gate_addresses_for(url, None).await?,
            )
            .into()),
            (Ok(S3Product::Amazon(_)), LockDownDirection::Open) => Ok(LockDownStep::from(
                "Amazon S3: remove the lock-down's statements from each bucket's policy.".to_owned(),
            )),
            _ => Firewall::of(url).step(url, options).await,
        };
    }
    let product = product?;
    let has_keys = KeyFiles::of_clients(listener).next().is_some();
    let places = PolicyResources::of_listener(listener);
    Ok(LockDownStep::from(
        match (options.direction, listener.referer_file()) {
            (LockDownDirection::Close, None) if product.supports_referer_condition() => {
                return Err(io::Error::other(MISSING_SECRET));
            }
            _ if product == S3Product::Minio && has_keys => return minio::step(listener, url, options),
            (LockDownDirection::Close, Some(file)) => {
                by_secret(&places, product, &read_secret_file(file)?) + &gate_user_removal_steps(listener)
            }
            (LockDownDirection::Close, None) => by_own_user(&places, KeyFiles::of_gate(listener).as_ref()),
            (LockDownDirection::Open, _) => {
                "S3: remove the lock-down's policy from the job's user or role.".to_owned()
            }
        },
    ))
}

pub(super) fn is_by_network(listener: &ExistingListener) -> bool {
    let has_account = listener.referer_file().is_some() || KeyFiles::of_clients(listener).next().is_some();
    listener
        .lock_down
        .map_or(!has_account, |kind| kind == LockDown::Network)
}

pub(super) fn by_secret(places: &PolicyResources, product: S3Product, secret: &str) -> String {
    format!(
        "S3: give the job's user or role this policy, and then remove an earlier one for the same places. Keep it secret:\n    {}{}",
        places.denial(product, Some(secret)),
        if product.is_amazon() {
            UNTESTED_AT_AMAZON_NOTE
        } else {
            ""
        }
    )
}

/// The instructions for a lock-down by a second user. `files` have the gate's keys, unless the gate has a role.
pub(super) fn by_own_user(places: &PolicyResources, files: Option<&KeyFiles>) -> String {
    let start = files.map_or("S3:".into(), |files| {
        format!(
            "S3: give the gate a user with the job's rights and no others, and put its keys into {} and {}.\n\
             Make each later change of the job's rights for both users. Then",
            shell_quote(&files.access),
            shell_quote(&files.secret)
        )
    });
    format!(
        "{start} add this policy to the job's user:\n    {}",
        places.denial(S3Product::Other, None)
    )
}

/// The instructions for a lock-down by address at Amazon. A request has `aws:VpcSourceIp` if it comes through a VPC
/// endpoint, and `aws:SourceIp` otherwise, so the condition names both.
pub(super) fn by_bucket_policy(places: &PolicyResources, product: S3Product, gates: &[IpNet]) -> String {
    let gates = match gates {
        [one] => json!(format_network(one)),
        all => all.iter().map(format_network).collect(),
    };
    let statement = |place: &str| {
        let statement = json!({
            "Effect": "Deny",
            "Principal": "*",
            "Action": ["s3:PutObject*", "s3:DeleteObject*", "s3:AbortMultipartUpload"],
            "Resource": product.arn(place),
            "Condition": { "NotIpAddressIfExists": { "aws:SourceIp": gates, "aws:VpcSourceIp": gates } },
        });
        format!("\n    {statement}")
    };
    // A bucket's policy can name only its own objects.
    let each = grouped(places.of_objects(), |place| bucket_of(place))
        .into_iter()
        .map(|own| {
            let (bucket, which) = match bucket_of(own[0]) {
                pattern if pattern.contains('*') => (
                    "BUCKET",
                    format!("each bucket {pattern}, with its name in place of BUCKET"),
                ),
                bucket => (bucket, format!("the bucket {bucket}")),
            };
            let in_bucket =
                |place: &&str| statement(&format!("{bucket}{}", &place[bucket_of(place).len()..]));
            format!(
                "\nAdd this to the statements of the policy of {which}:{}",
                String::from_iter(own.iter().map(in_bucket))
            )
        });
    format!(
        "Amazon S3: these statements stop all writers but the gate, and the job must not be able to change them.\n\
         Without a VPC endpoint, write the gate's public address, which the job must not share.{}",
        String::from_iter(each)
    )
}

fn bucket_of(place: &str) -> &str {
    place.split('/').next().unwrap_or_default()
}

/// If the gate has a user of its own: the instructions that remove it, because a lock-down by secret needs none.
fn gate_user_removal_steps(listener: &ExistingListener) -> String {
    match KeyFiles::of_gate(listener).filter(|files| !files.are_shared_with_client(listener)) {
        Some(_) => {
            "\nThen name the job's own key files in upstream.credentials, reload, and delete the gate's user."
                .into()
        }
        None => String::new(),
    }
}

const MISSING_SECRET: &str = "it has no upstream.referer_file, so the gate needs a copy of the job's rights, which no later change reaches. \
    Put the output of `openssl rand -hex 20` into a file that only the gate's user can read, name that file in \
    upstream.referer_file, reload each gate, and run this again.\n\
    If a firewall closes this store, write `lock_down: network` in the listener";
const UNTESTED_AT_AMAZON_NOTE: &str = "\nThis policy is untried at Amazon, whose guide says that programmatic requests have no aws:Referer. If so, it denies the\n\
    gate's writes too, and verify fails. Then remove it, write `lock_down: network` in the listener, and run `fencegate lock-down`.";
