//! Which lock-down `init` gives a listener for S3, and its step.

use std::io;

use super::keys::KeyFiles;
use super::lock_down::{by_bucket_policy, by_own_user, by_secret, is_by_network};
use super::own_signature::sts_of;
use super::policy::Places;
use super::{Product, minio};
use crate::base::lock_down::LockDown;
use crate::clients::aws::Keys;
use crate::clients::http::Login;
use crate::report::is_copied_user;
use crate::setup::draft::Draft;
use crate::setup::draft::existing::Listener;
use crate::setup::stores::drafting::{secret_in, source_for_store};
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::location::Location;
use crate::setup::stores::request::ALIAS;

pub(super) enum Closing {
    /// The store denies each write of the job that lacks the secret in this file.
    Secret {
        file: String,
    },
    /// The job's user loses its writes, and the gate gets another user. It has no files if it has a role.
    OwnUser {
        of_gate: Option<KeyFiles>,
    },
    Network,
}

impl Closing {
    /// `keys` are the job's permanent ones. Without them, the policy must go to a role that we don't know.
    pub fn of_new(
        draft: &mut Draft,
        listener: &str,
        (bucket, product): (&Location<'_>, Product),
        keys: Option<&Keys>,
    ) -> io::Result<Closing> {
        Ok(match (draft.wishes.lock_down, keys) {
            (Some(LockDown::Network), _) | (None, None) => Closing::Network,
            _ if product.has_conditions() => Closing::Secret {
                file: draft.referer_file()?,
            },
            (_, None) => Closing::Network,
            // Such a store may have no policy for all buckets.
            (None, _) if bucket.path.is_empty() => Closing::Network,
            (_, Some(_)) if draft.wishes.role.source().is_some() => Closing::OwnUser { of_gate: None },
            (_, Some(keys)) => Closing::OwnUser {
                of_gate: Some(KeyFiles::add(draft, listener, keys)?),
            },
        })
    }

    /// A listener of an earlier version gets the secret that it lacks.
    pub fn of_existing(draft: &mut Draft, listener: &Listener, product: Product) -> io::Result<Closing> {
        let of_gate = KeyFiles::of_gate(listener);
        if of_gate
            .iter()
            .any(|files| secret_in(&files.access).is_ok_and(|user| is_copied_user(&user)))
        {
            draft.steps.note("S3: until step 4, the gate has the rights that its first lock-down has copied. So step 3 may fail.");
        }
        Ok(match listener.referer_file() {
            _ if draft.locks_down_network(is_by_network(listener)) => Closing::Network,
            Some(file) => Closing::Secret { file: file.into() },
            None if product.has_conditions() => Closing::Secret {
                file: draft.add_referer_file(listener)?,
            },
            None => Closing::OwnUser { of_gate },
        })
    }

    pub fn referer_file(&self) -> Option<&str> {
        match self {
            Closing::Secret { file } => Some(file),
            Closing::OwnUser { .. } | Closing::Network => None,
        }
    }

    pub async fn add_step(
        &self,
        draft: &mut Draft,
        listener: &str,
        buckets: &[Location<'_>],
        product: Product,
    ) -> io::Result<()> {
        let first = &buckets[0];
        let paths = Vec::from_iter(
            buckets
                .iter()
                .map(|bucket| format!("/{}/{{*key}}", bucket.path_or("{bucket}"))),
        );
        let places = Places::of(paths.iter().map(String::as_str));
        let has_keys = matches!(&first.login, Login::S3(keys) if !keys.are_temporary());
        let step = match self {
            Closing::Secret { file } => {
                draft.steps.risk("S3: a job can read the lock-down's secret in its policy. That stops mistakes, not a hostile job.");
                match product == Product::Minio && has_keys {
                    true => minio::text(ALIAS, &draft.run_line(listener)),
                    false => by_secret(
                        &places,
                        product,
                        &draft.secret_in(file).map_or_else(|| secret_in(file), Ok)?,
                    ),
                }
            }
            Closing::OwnUser { of_gate } => by_own_user(&places, of_gate.as_ref()),
            Closing::Network => {
                let step = match product {
                    Product::Amazon(_) => {
                        by_bucket_policy(&places, product, &[source_for_store(first.url).await?.into()])
                    }
                    Product::Minio | Product::Other => {
                        Firewall::of(first.url).close_from_here(first.url).await?
                    }
                };
                let closes_sts = !product.is_amazon() && !has_keys && may_have_sts(first);
                draft.lock_down_by_address(if closes_sts {
                    format!("{CLOSES_STS}\n{step}")
                } else {
                    step
                });
                return Ok(());
            }
        };
        draft.steps.lock_down(step);
        Ok(())
    }
}

/// MinIO and Ceph give out keys at the address of S3.
fn may_have_sts(bucket: &Location<'_>) -> bool {
    sts_of(bucket).is_none_or(|sts| sts.address() == bucket.url.address())
}

const CLOSES_STS: &str = "Warning: if the job gets its keys from STS at this store, the next step closes that too. See docs/hosted-stores.md.";
