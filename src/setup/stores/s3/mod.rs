//! The part of `fencegate init` for buckets of S3. It adds to the draft (the configuration that `init` will write) a
//! listener, its rules, and the *lock-down*: the steps that close the buckets to direct writes of the job (the user's
//! program). A URL without a path stands for all buckets.
//!
//! The gate checks the job's signature, and signs the request again for the store's own host name. It signs with
//! the job's keys, unless it has a role, or the store's lock-down needs a second user.
//!
//! The gate can't check temporary keys. A job with such keys keeps its own signature, and gets no rights from the
//! gate.

mod host;
mod keys;
pub(super) mod lock_down;
mod lock_down_method;
mod minio;
mod own_signature;
mod policy;
mod product;

use std::io;
use std::net::IpAddr;

use self::keys::KeyFiles;
use self::lock_down_method::S3LockDownMethod;
pub(super) use self::product::S3Product;
use super::drafting::{any_password_error, read_secret_file, upstream_tls};
use super::location::{HttpLocation, own_listeners};
use crate::clients::aws::S3Keys;
use crate::clients::http::{HttpStoreLogin, s3_code};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, RulePosition, Yaml, yaml};

/// The new or extended listener for some buckets.
struct S3Listener {
    name: String,
    /// The `HOST:PORT` at which the jobs reach the listener.
    address: String,
    lock_down_method: S3LockDownMethod,
}

/// Adds the buckets of one server to the draft. The job gets one address for all of them.
pub(super) async fn add(draft: &mut ConfigDraft, buckets: &[HttpLocation<'_>]) -> io::Result<()> {
    let Some(first @ HttpLocation { url, .. }) = buckets.first() else {
        return Ok(());
    };
    for bucket in buckets {
        host::refuse_bucket_in_host(bucket).await?;
        check(bucket).await?;
    }
    let region = match &first.login {
        HttpStoreLogin::S3(keys) => &*keys.region,
        HttpStoreLogin::Anonymous | HttpStoreLogin::Password { .. } => "",
    };
    let product = S3Product::of(first, region).await?;
    let keys = permanent_keys(draft, first)?;
    // The `Host` that the job must sign, if the store doesn't accept the address of `hold`'s local port.
    let host = match keys {
        Some(_) => None,
        None => own_signature::needed_host(first).await?,
    };
    let s3_listener = match listener_to_extend(draft, buckets, keys)? {
        Some(listener) => extend(draft, &listener, buckets, product)?,
        None => add_listener(draft, (buckets, product), keys, host.as_deref())?,
    };
    let via = match &host {
        Some(host) => own_signature::by_proxy(draft, first, host, &s3_listener.address)?,
        // `AWS_ENDPOINT_URL` would send the requests for all other services to the gate too, including STS.
        None => draft.add_via(ENDPOINT_VARIABLE, &url.without_path(), &s3_listener.address, ""),
    };
    for bucket in buckets {
        draft
            .trial_reads
            .push(bucket.trial_read(&s3_listener.name, &via, host.clone()));
        draft.steps.stores.push(url.for_job("", bucket.path_or("BUCKET")));
    }
    let places: Vec<_> = buckets.iter().map(|bucket| bucket.in_words("bucket")).collect();
    draft.steps.found.push(format!(
        "S3{} at {}, with {}",
        if product == S3Product::Minio {
            " (MinIO)"
        } else {
            ""
        },
        url.address(),
        places.join(" and ")
    ));
    draft.steps.add_note(format!(
        "S3: the gate refuses writes outside the named buckets and folders{}.",
        if keys.is_some() {
            ", form uploads, STS and the admin API"
        } else {
            ""
        }
    ));
    s3_listener
        .lock_down_method
        .add_step(draft, &s3_listener.name, buckets, product)
        .await
}

fn add_listener(
    draft: &mut ConfigDraft,
    (buckets, product): (&[HttpLocation<'_>], S3Product),
    keys: Option<&S3Keys>,
    host: Option<&str>,
) -> io::Result<S3Listener> {
    let url = buckets[0].url;
    let name = draft.unique_name("s3");
    let of_job = keys
        .map(|keys| KeyFiles::add(draft, &format!("{name}-job"), keys))
        .transpose()?;
    let lock_down_method = S3LockDownMethod::of_new(draft, &name, (&buckets[0], product), keys)?;
    let of_gate = match &lock_down_method {
        _ if draft.options.role.source().is_some() => None,
        S3LockDownMethod::OwnUser { of_gate } => of_gate.as_ref(),
        S3LockDownMethod::Secret { .. } | S3LockDownMethod::Network => of_job.as_ref(),
    };
    let credentials = keys.map(|keys| keys::credentials(draft, of_gate, keys, url));
    let keys = draft
        .lock_down_key(matches!(lock_down_method, S3LockDownMethod::Network))
        .and(yaml! {
            s3: yaml! { domains: domains(draft, (keys.is_some() || host.is_some()).then_some(url)) },
            clients: Vec::from_iter(of_job.iter().map(|files| yaml! { name: "job", s3: files.keys() })),
            upstream: yaml! {
                url: url.for_upstream(""),
                host: host.filter(|_| !product.is_amazon()),
                tls: upstream_tls(draft, url)?,
                credentials: credentials.transpose()?,
                referer_file: lock_down_method.referer_file(),
            },
            rules: rules(draft, &name, buckets),
        });
    let address = draft.add_listener(&name, 8080, keys);
    Ok(S3Listener {
        name,
        address,
        lock_down_method,
    })
}

fn extend(
    draft: &mut ConfigDraft,
    listener: &ExistingListener,
    buckets: &[HttpLocation<'_>],
    product: S3Product,
) -> io::Result<S3Listener> {
    let rules = rules(draft, &listener.name, buckets);
    Ok(S3Listener {
        name: listener.name.clone(),
        address: draft.extend(listener, rules, RulePosition::Last),
        lock_down_method: S3LockDownMethod::of_existing(draft, listener, product)?,
    })
}

/// The job's existing listener at this server, if it has one. A job has one endpoint for a server, so its further
/// buckets belong to that listener.
fn listener_to_extend(
    draft: &mut ConfigDraft,
    buckets: &[HttpLocation<'_>],
    keys: Option<&S3Keys>,
) -> io::Result<Option<ExistingListener>> {
    let url = buckets[0].url;
    let mut own = own_listeners(draft, buckets)?;
    own.retain(|listener| listener.s3.is_object());
    let has_keys = |listener: &ExistingListener, keys: &S3Keys| {
        let mut known = KeyFiles::of_clients(listener).map(|files| read_secret_file(&files.access));
        known.any(|key| key.is_ok_and(|key| key == keys.access_key()))
    };
    let takes_job = |listener: &&ExistingListener| match keys {
        Some(keys) => has_keys(listener, keys) && listener.store().is_ok_and(|own| is_same_site(&own, url)),
        None => listener.clients.is_null() && listener.has_url_of(url),
    };
    let found = own.iter().find(takes_job);
    match (found, own.iter().find(|listener| listener.has_url_of(url))) {
        (None, Some(other)) if matches!(buckets[0].login, HttpStoreLogin::Anonymous) => {
            return Err(io::Error::other(format!(
                "the listener {:?} takes this job only with its keys; put them into AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
                other.name
            )));
        }
        (None, Some(other)) => draft.steps.add_note(format!(
            "Warning: the listener {} has other keys for this job, so these get a second port. For new keys, see docs/changes.md.",
            other.name
        )),
        (Some(_), _) | (None, None) => {}
    }
    Ok(found.cloned())
}

/// Whether two URLs with the same IP address also select the same site. The first label of a host name with a dot
/// may be a bucket, so such names must be equal.
fn is_same_site(one: &Endpoint, other: &Endpoint) -> bool {
    let names = [one.server_name(), other.server_name()];
    let has_no_bucket = |name: &&str| !name.contains('.') || name.parse::<IpAddr>().is_ok();
    one.family() == other.family()
        && (names[0].eq_ignore_ascii_case(names[1]) || names.iter().all(has_no_bucket))
}

/// The value of `s3.domains`. Under `hold --catch` or a proxy, the job keeps the store's own host name, and may put a
/// bucket into it. A store other than Amazon's may not look for a bucket there. So either the gate signs the request
/// again and moves the bucket into the path, or it refuses the request because of `upstream.host`.
fn domains(draft: &ConfigDraft, store: Option<&Endpoint>) -> Vec<String> {
    let of_store = store.map(|url| url.server_name().to_ascii_lowercase());
    let mut names: Vec<_> = of_store
        .into_iter()
        .chain(draft.host_name().map(str::to_owned))
        .collect();
    names.retain(|name| name != "localhost" && name.parse::<IpAddr>().is_err());
    names.dedup();
    names
}

/// Checks that the store accepts the job's keys, and refuses wrong ones.
async fn check(bucket: &HttpLocation<'_>) -> io::Result<()> {
    let response = bucket.read(&bucket.login).await?;
    match s3_code(&response) {
        None | Some("NoSuchKey" | "AccessDenied") => {}
        Some(code)
            if bucket.path.is_empty() && !matches!(code, "InvalidAccessKeyId" | "SignatureDoesNotMatch") => {}
        Some(code) => {
            return Err(io::Error::other(format!(
                "the store answers {code} for /{}; check the bucket's name, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION",
                bucket.path
            )));
        }
    }
    if let HttpStoreLogin::S3(keys) = &bucket.login
        && s3_code(&bucket.read(&HttpStoreLogin::S3(keys.with_wrong_secret())).await?) == Some("NoSuchKey")
    {
        return Err(any_password_error(
            "let it check keys, or run init without the job's",
        ));
    }
    Ok(())
}

fn permanent_keys<'p>(
    draft: &mut ConfigDraft,
    bucket: &'p HttpLocation<'_>,
) -> io::Result<Option<&'p S3Keys>> {
    let why = match &bucket.login {
        HttpStoreLogin::S3(keys) if !keys.are_temporary() => {
            draft.add_login_risk();
            return Ok(Some(keys));
        }
        HttpStoreLogin::S3(_) => "the job's keys are temporary",
        HttpStoreLogin::Anonymous | HttpStoreLogin::Password { .. } => {
            draft.steps.without_password.push(bucket.url.address());
            "init has found no keys in AWS_ACCESS_KEY_ID or a profile"
        }
    };
    if draft.options.role.source().is_some() {
        return Err(io::Error::other(format!(
            "the gate lends its role only to a job whose login it checks, but {why}; give the job permanent keys that may only \
             read, or leave out the gate's role"
        )));
    }
    draft.add_no_login_risk(&bucket.url.address(), why);
    Ok(None)
}

/// The rules for these buckets. The holder of a whole bucket may also change its settings, or remove it.
fn rules(draft: &mut ConfigDraft, listener: &str, buckets: &[HttpLocation<'_>]) -> Vec<Yaml> {
    let mut rules = Vec::new();
    for bucket in buckets {
        let pattern = bucket.path_or("{bucket}");
        let fence = bucket.fence_keys(draft, listener, pattern);
        let mut rule = |name, path: String| {
            yaml! { name: draft.unique_name(name), match: yaml! { path: path } }.and(fence.clone())
        };
        rules.push(rule("job", format!("/{pattern}/{{*key}}")));
        rules.extend((!pattern.contains('/')).then(|| rule("bucket", format!("/{pattern}"))));
    }
    rules
}

const ENDPOINT_VARIABLE: &str = "AWS_ENDPOINT_URL_S3";
