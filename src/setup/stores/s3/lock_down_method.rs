//! Chooses the *lock-down* of an S3 store for `fencegate init`: how the store is closed to direct writes of the job (the
//! user's program). It adds the instructions to the draft, which has all that `init` will write and print. The method
//! depends on the S3 product, and on whether the job has permanent keys.

use std::io;

use super::keys::{KeyFiles, copied_user};
use super::lock_down::{by_bucket_policy, by_own_user, by_secret, is_by_network};
use super::own_signature::sts_of;
use super::policy::PolicyResources;
use super::{S3Product, minio};
use crate::base::lock_down::LockDown;
use crate::clients::aws::S3Keys;
use crate::clients::http::HttpStoreLogin;
use crate::setup::draft::ConfigDraft;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::stores::drafting::{read_secret_file, source_address_for_store};
use crate::setup::stores::firewall::Firewall;
use crate::setup::stores::location::HttpLocation;
use crate::setup::stores::lock_down_options::DEFAULT_MC_ALIAS;

pub(super) enum S3LockDownMethod {
    /// A policy denies each write of the job that lacks the secret in this file. Only the gate sends that secret.
    Secret {
        file: String,
    },
    /// A policy denies all writes of the job's user, and the gate gets another user. `of_gate` is `None` for a role.
    OwnUser {
        of_gate: Option<KeyFiles>,
    },
    Network,
}

impl S3LockDownMethod {
    /// Chooses the method for a new listener. `keys` are the job's permanent keys. Without them, a policy would
    /// have to go to a role that `init` doesn't know, so the default is a lock-down by network.
    pub(crate) fn of_new(
        draft: &mut ConfigDraft,
        listener: &str,
        (bucket, product): (&HttpLocation<'_>, S3Product),
        keys: Option<&S3Keys>,
    ) -> io::Result<S3LockDownMethod> {
        Ok(match (draft.options.lock_down, keys) {
            (Some(LockDown::Network), _) | (None, None) => S3LockDownMethod::Network,
            _ if product.supports_referer_condition() => S3LockDownMethod::Secret {
                file: draft.referer_file()?,
            },
            (_, None) => S3LockDownMethod::Network,
            // Such a store may not support a policy for all buckets.
            (None, _) if bucket.path.is_empty() => S3LockDownMethod::Network,
            (_, Some(_)) if draft.options.role.source().is_some() => {
                S3LockDownMethod::OwnUser { of_gate: None }
            }
            (_, Some(keys)) => S3LockDownMethod::OwnUser {
                of_gate: Some(KeyFiles::add(draft, listener, keys)?),
            },
        })
    }

    /// The method of an existing listener. If the listener lacks a secret that its store could demand, this adds one.
    pub(crate) fn of_existing(
        draft: &mut ConfigDraft,
        listener: &ExistingListener,
        product: S3Product,
    ) -> io::Result<S3LockDownMethod> {
        let of_gate = KeyFiles::of_gate(listener);
        if copied_user(listener).is_some() {
            return Err(io::Error::other(format!(
                "the gate's user at the listener {} has a copy of the job's rights, which lacks the new place. First \
                 follow the steps of `fencegate lock-down`",
                listener.name
            )));
        }
        Ok(match listener.referer_file() {
            _ if draft.locks_down_network(is_by_network(listener)) => S3LockDownMethod::Network,
            Some(file) => S3LockDownMethod::Secret { file: file.into() },
            None if product.supports_referer_condition() => S3LockDownMethod::Secret {
                file: draft.add_referer_file(listener)?,
            },
            None => S3LockDownMethod::OwnUser { of_gate },
        })
    }

    pub(crate) fn referer_file(&self) -> Option<&str> {
        match self {
            S3LockDownMethod::Secret { file } => Some(file),
            S3LockDownMethod::OwnUser { .. } | S3LockDownMethod::Network => None,
        }
    }

    pub(crate) async fn add_step(
        &self,
        draft: &mut ConfigDraft,
        listener: &str,
        buckets: &[HttpLocation<'_>],
        product: S3Product,
    ) -> io::Result<()> {
        let first = &buckets[0];
        let paths = Vec::from_iter(
            buckets
                .iter()
                .map(|bucket| format!("/{}/{{*key}}", bucket.path_or("{bucket}"))),
        );
        let places = PolicyResources::of(paths.iter().map(String::as_str));
        let has_keys = matches!(&first.login, HttpStoreLogin::S3(keys) if !keys.are_temporary());
        let step = match self {
            S3LockDownMethod::Secret { file } => {
                draft.steps.add_risk("S3: a job can read the lock-down's secret in its policy. That stops mistakes, not a hostile job.");
                match product == S3Product::Minio && has_keys {
                    true => minio::text(DEFAULT_MC_ALIAS, &draft.run_line(listener)),
                    false => by_secret(
                        &places,
                        product,
                        &draft.secret_in(file).map_or_else(|| read_secret_file(file), Ok)?,
                    ),
                }
            }
            S3LockDownMethod::OwnUser { of_gate } => by_own_user(&places, of_gate.as_ref()),
            S3LockDownMethod::Network => {
                let step = match product {
                    S3Product::Amazon(_) => by_bucket_policy(
                        &places,
                        product,
                        &[source_address_for_store(first.url).await?.into()],
                    ),
                    S3Product::Minio | S3Product::Other => {
                        Firewall::of(first.url).close_from_here(first.url).await?
                    }
                };
                let closes_sts = !product.is_amazon() && !has_keys && may_have_sts(first);
                draft.lock_down_by_address(if closes_sts {
                    format!("{CLOSES_STS_WARNING}\n{step}")
                } else {
                    step
                });
                return Ok(());
            }
        };
        draft.steps.add_lock_down(step);
        Ok(())
    }
}

/// Whether the job may get its temporary keys from the store's own address, as MinIO and Ceph allow.
fn may_have_sts(bucket: &HttpLocation<'_>) -> bool {
    sts_of(bucket).is_none_or(|sts| sts.address() == bucket.url.address())
}

const CLOSES_STS_WARNING: &str = "Warning: if the job gets its keys from STS at this store, the next step closes that too. See docs/hosted-stores.md.";
