//! Buckets of S3. The gate checks the job's signature, and signs with keys of its own. These are the job's at first, and
//! the lock-down replaces them. A URL without a path gets a fence for each bucket.

mod lock_down;

use std::io;
use std::net::IpAddr;

use super::drafting::{firewall, source_for_store, takes_any_password, upstream_tls};
use super::location::{Location, fence};
use crate::clients::aws::Keys;
use crate::clients::http::{Login, s3_code};
use crate::endpoint::Endpoint;
use crate::setup::draft::{Draft, Yaml, yaml};

/// The paths of two files with keys.
struct KeyFiles {
    access: String,
    secret: String,
}

/// The buckets have the same server. A job has one address for all of them.
pub(super) async fn add(draft: &mut Draft, buckets: &[Location<'_>]) -> io::Result<()> {
    let Some(first @ Location { url, .. }) = buckets.first() else {
        return Ok(());
    };
    for bucket in buckets {
        check(bucket).await?;
    }
    let name = draft.unique("s3");
    let keys = permanent_keys(draft, first);
    let client = keys
        .map(|keys| client(draft, &name, keys, &url.address()))
        .transpose()?;
    let mut upstream = yaml! { url: url.for_upstream(""), tls: upstream_tls(draft, url)? };
    let lent = keys.filter(|_| !first.path.is_empty());
    let lock_down = match lent {
        Some(keys) => {
            let files = KeyFiles::add(draft, &name, keys)?;
            let own = yaml! { region: &*keys.region, host: url.host() }.and(files.keys());
            upstream = upstream.with("credentials", yaml! { s3: own });
            lock_down::with_own_user(buckets, keys.access_key(), &files)
        }
        None => format!(
            "{}{}\nThis also closes STS, if that has the same port. With a bucket in the URL and permanent keys in the environment, init gives a lock-down that spares other users.",
            firewall(&url.address(), &[source_for_store(url).await?]),
            draft.warning_of_one_host()
        ),
    };
    let keys = yaml! {
        s3: yaml! { domains: domains(draft, lent.and(Some(url))) },
        clients: Vec::from_iter(client),
        upstream: upstream,
        rules: Vec::from_iter(buckets.iter().flat_map(|bucket| rules(draft, &name, bucket.path_or("{bucket}")))),
    };
    let listener = draft.listener(&name, 8080, keys);
    draft.via("AWS_ENDPOINT_URL", &url.without_path(), &listener, "");
    let steps = &mut draft.steps;
    steps.found.push(format!(
        "S3{} at {}, with {}",
        if is_minio(first) { " (MinIO)" } else { "" },
        url.address(),
        Vec::from_iter(buckets.iter().map(|bucket| bucket.in_words("bucket"))).join(" and ")
    ));
    steps.note(format!(
        "{}: the gate refuses writes outside the named buckets and folders.",
        url.address()
    ));
    steps.stores.extend(
        buckets
            .iter()
            .map(|bucket| url.for_job("", bucket.path_or("BUCKET"))),
    );
    steps.lock_down.push(lock_down);
    Ok(())
}

/// Under `--catch`, the job keeps the store's own name. That is safe only if the gate signs, because it then moves a
/// bucket from the host into the path. The store itself may not look for one in the host.
fn domains(draft: &Draft, store: Option<&Endpoint>) -> Vec<String> {
    let of_store = store.map(|url| url.server_name().to_ascii_lowercase());
    let mut names = Vec::from_iter(of_store.into_iter().chain(draft.host_name().map(str::to_owned)));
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

fn permanent_keys<'p>(draft: &mut Draft, bucket: &'p Location<'_>) -> Option<&'p Keys> {
    let why = match &bucket.login {
        Login::S3(keys) if !keys.are_temporary() => return Some(keys),
        Login::S3(_) => "the job's keys are temporary",
        Login::Anonymous | Login::Password { .. } => {
            "init has found no keys in AWS_ACCESS_KEY_ID or a profile"
        }
    };
    draft.note_no_login(&bucket.url.address(), why);
    None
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
fn rules(draft: &mut Draft, listener: &str, pattern: &str) -> Vec<Yaml> {
    let fence = fence(draft, listener, pattern);
    let mut rule = |name, path: String| {
        yaml! { name: draft.unique(name), match: yaml! { path: path } }.and(fence.clone())
    };
    let mut rules = vec![rule("job", format!("/{pattern}/{{*key}}"))];
    rules.extend((!pattern.contains('/')).then(|| rule("bucket", format!("/{pattern}"))));
    rules
}

fn is_minio(bucket: &Location<'_>) -> bool {
    bucket.server().starts_with("MinIO")
}

impl KeyFiles {
    fn add(draft: &mut Draft, name: &str, keys: &Keys) -> io::Result<KeyFiles> {
        Ok(KeyFiles {
            access: draft.secret(&format!("{name}-access-key"), keys.access_key())?,
            secret: draft.secret(&format!("{name}-secret-key"), keys.secret_key())?,
        })
    }

    fn keys(&self) -> Yaml {
        yaml! { access_key_file: &*self.access, secret_key_file: &*self.secret }
    }
}
