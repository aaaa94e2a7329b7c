//! Buckets of S3. The gate checks the job's signature, and signs with keys of its own or with a role. Its keys are the
//! job's at first, and the lock-down replaces them. A URL without a path stands for all buckets.
//!
//! The gate can't check temporary keys. Such a job keeps its own signature, and the gate lends it nothing.

mod keys;
mod lock_down;
mod own_signature;

use std::io;
use std::net::IpAddr;

use self::keys::{KeyFiles, Signer};
use super::drafting::{takes_any_password, upstream_tls};
use super::location::{Location, own_listeners};
use crate::clients::aws::Keys;
use crate::clients::http::{Login, s3_code};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, Position, Yaml, yaml};

/// The listener for some buckets.
struct Entrance {
    name: String,
    /// The `HOST:PORT` at which the jobs reach it.
    address: String,
    signer: Signer,
}

/// The buckets have the same server. A job has one address for all of them.
pub(super) async fn add(draft: &mut Draft, buckets: &[Location<'_>]) -> io::Result<()> {
    let Some(first @ Location { url, .. }) = buckets.first() else {
        return Ok(());
    };
    for bucket in buckets {
        check(bucket).await?;
    }
    let keys = permanent_keys(draft, first)?;
    // The `Host` that the job must sign, if the name of the local port won't do.
    let host = match keys {
        Some(_) => None,
        None => own_signature::needed_host(draft, first).await?,
    };
    let own = own_listeners(draft, buckets)?;
    let entrance = match own.iter().find(|listener| has_login(listener, keys)) {
        Some(listener) => extend(draft, listener, buckets),
        None => add_listener(draft, buckets, keys, host.as_deref())?,
    };
    let via = match &host {
        Some(host) => own_signature::by_proxy(draft, first, host, &entrance.address)?,
        None => by_variable(draft, url, &entrance.address),
    };
    for bucket in buckets {
        draft.ways.push(bucket.way(&entrance.name, &via, host.clone()));
        draft.steps.stores.push(url.for_job("", bucket.path_or("BUCKET")));
    }
    let places: Vec<_> = buckets.iter().map(|bucket| bucket.in_words("bucket")).collect();
    draft.steps.found.push(format!(
        "S3{} at {}, with {}",
        if is_minio(first) { " (MinIO)" } else { "" },
        url.address(),
        places.join(" and ")
    ));
    draft.steps.note(format!(
        "{}: the gate refuses writes outside the named buckets and folders.",
        url.address()
    ));
    let lock_down = lock_down::of(draft, buckets, keys, &entrance.signer).await?;
    draft.steps.lock_down.push(lock_down);
    Ok(())
}

fn add_listener(
    draft: &mut Draft,
    buckets: &[Location<'_>],
    keys: Option<&Keys>,
    host: Option<&str>,
) -> io::Result<Entrance> {
    let url = buckets[0].url;
    let name = draft.unique("s3");
    let client = keys.map(|keys| client(draft, &name, keys, &url.address()));
    let (signer, credentials) = Signer::add(draft, &name, keys, url)?;
    let keys = yaml! {
        s3: yaml! { domains: domains(draft, (keys.is_some() || host.is_some()).then_some(url)) },
        clients: Vec::from_iter(client.transpose()?),
        upstream: yaml! {
            url: url.for_upstream(""),
            host: host.filter(|_| !is_amazon(&buckets[0])),
            tls: upstream_tls(draft, url)?,
            credentials: credentials,
        },
        rules: rules(draft, &name, buckets),
    };
    let address = draft.listener(&name, 8080, keys);
    Ok(Entrance {
        name,
        address,
        signer,
    })
}

fn extend(draft: &mut Draft, listener: &Listener, buckets: &[Location<'_>]) -> Entrance {
    let rules = rules(draft, &listener.name, buckets);
    Entrance {
        name: listener.name.clone(),
        address: draft.extend(listener, rules, Position::Last),
        signer: Signer::of(listener),
    }
}

/// Whether this is a listener for S3 that takes the job as it is now.
fn has_login(listener: &Listener, keys: Option<&Keys>) -> bool {
    let clients = listener.clients.as_array().map(Vec::as_slice).unwrap_or_default();
    let mut files = clients
        .iter()
        .filter_map(|client| client["s3"]["access_key_file"].as_str());
    let has =
        |file, keys: &Keys| std::fs::read_to_string(file).is_ok_and(|key| key.trim() == keys.access_key());
    listener.s3.is_object() && keys.map_or(clients.is_empty(), |keys| files.any(|file| has(file, keys)))
}

/// `AWS_ENDPOINT_URL` would send each other service to the gate too, also STS.
fn by_variable(draft: &mut Draft, url: &Endpoint, listener: &str) -> String {
    draft.steps.note(format!(
        "S3: some tools ignore {VARIABLE}; docs/data-lake.md has their own settings. Only the lock-down of step 4 stops \
         such a tool from writing past the gate."
    ));
    draft.via(VARIABLE, &url.without_path(), listener, "")
}

/// Under `--catch` or a proxy, the job keeps the store's own name. A store other than Amazon's may not look for a bucket in
/// the host. So either the gate signs, and moves such a bucket into the path, or `upstream.host` refuses it.
fn domains(draft: &Draft, store: Option<&Endpoint>) -> Vec<String> {
    let of_store = store.map(|url| url.server_name().to_ascii_lowercase());
    let mut names: Vec<_> = of_store
        .into_iter()
        .chain(draft.host_name().map(str::to_owned))
        .collect();
    names.retain(|name| name != "localhost" && name.parse::<IpAddr>().is_err());
    names.dedup();
    names
}

/// The store must take the job's keys, and no wrong ones.
async fn check(bucket: &Location<'_>) -> io::Result<()> {
    let answer = bucket.read(&bucket.login).await?;
    match s3_code(&answer) {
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
    if let Login::S3(keys) = &bucket.login
        && s3_code(&bucket.read(&Login::S3(keys.with_wrong_secret())).await?) == Some("NoSuchKey")
    {
        return Err(takes_any_password(
            "let it check keys, or run init without the job's",
        ));
    }
    Ok(())
}

fn permanent_keys<'p>(draft: &mut Draft, bucket: &'p Location<'_>) -> io::Result<Option<&'p Keys>> {
    let why = match &bucket.login {
        Login::S3(keys) if !keys.are_temporary() => return Ok(Some(keys)),
        Login::S3(_) => "the job's keys are temporary",
        Login::Anonymous | Login::Password { .. } => {
            "init has found no keys in AWS_ACCESS_KEY_ID or a profile"
        }
    };
    if draft.wishes.role.source().is_some() {
        return Err(io::Error::other(format!(
            "the gate lends its role only to a job whose login it checks, but {why}; give the job permanent keys that may only \
             read, or leave out the gate's role"
        )));
    }
    draft.note_no_login(&bucket.url.address(), why);
    Ok(None)
}

fn client(draft: &mut Draft, listener: &str, keys: &Keys, store: &str) -> io::Result<Yaml> {
    let files = KeyFiles::add(draft, &format!("{listener}-job"), keys)?;
    draft.note_login(store, &format!("{} and {}", files.access, files.secret));
    draft.steps.note(format!(
        "{store}: the gate refuses form uploads, STS, the admin API, x-amz- fields that are not signed, and Signature Version 2 except in presigned URLs of objects."
    ));
    Ok(yaml! { name: "job", s3: files.keys() })
}

/// The holder of a whole bucket may also change its settings, or remove it.
fn rules(draft: &mut Draft, listener: &str, buckets: &[Location<'_>]) -> Vec<Yaml> {
    let mut rules = Vec::new();
    for bucket in buckets {
        let pattern = bucket.path_or("{bucket}");
        let fence = bucket.fence(draft, listener, pattern);
        let mut rule = |name, path: String| {
            yaml! { name: draft.unique(name), match: yaml! { path: path } }.and(fence.clone())
        };
        rules.push(rule("job", format!("/{pattern}/{{*key}}")));
        rules.extend((!pattern.contains('/')).then(|| rule("bucket", format!("/{pattern}"))));
    }
    rules
}

fn is_minio(bucket: &Location<'_>) -> bool {
    bucket.server().starts_with("MinIO")
}

fn is_amazon(bucket: &Location<'_>) -> bool {
    bucket.server() == "AmazonS3"
}

const VARIABLE: &str = "AWS_ENDPOINT_URL_S3";
