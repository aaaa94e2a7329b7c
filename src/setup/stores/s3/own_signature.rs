//! The part of `fencegate init` for a job (the user's program) that has no permanent keys for S3. The gate can't sign
//! for such a job, so the job's own signature reaches the store. That signature covers `Host`, so nothing on the way
//! can change this field.
//!
//! `fencegate hold` runs the job, and with `--via` gives it a local port as the store's address. The job then signs
//! that address. Some stores, such as Amazon's, need their own name. The job then keeps that name, and uses the local
//! port as its HTTP proxy.

use std::io;
use std::net::IpAddr;

use super::ENDPOINT_VARIABLE;
use crate::clients::aws::{RoleSource, StsUrl};
use crate::clients::http::{HttpStoreLogin, field};
use crate::setup::draft::{ConfigDraft, ProxySetup};
use crate::setup::stores::location::{HttpLocation, summarize_response};

/// The `Host` that the job must sign. `None` if the store is shown to accept a local port's address as `Host`.
pub(super) async fn needed_host(bucket: &HttpLocation<'_>) -> io::Result<Option<String>> {
    Ok((!accepts_any_host(bucket).await?).then(|| bucket.url.host().to_owned()))
}

/// Whether the same store answers under another `Host`. Equal responses don't show that: two empty stores look alike.
async fn accepts_any_host(bucket: &HttpLocation<'_>) -> io::Result<bool> {
    const LOCAL: &str = "127.0.0.1:49152";
    let named = bucket.read(&bucket.login).await?;
    let local = match bucket.read_with_host(LOCAL, &bucket.login).await {
        Ok(local) if summarize_response(&local) == summarize_response(&named) => local,
        Ok(_) | Err(_) => return Ok(false),
    };
    // Each node of MinIO has its own value in this field. Amazon's values are random.
    let [own_node, node] = [&named, &local].map(|response| field(response, "x-amz-id-2"));
    let name = bucket.url.server_name();
    if node.is_some() && node == own_node || name == "localhost" || name.parse::<IpAddr>().is_ok() {
        return Ok(true);
    }
    // Only the store that has issued temporary keys can tell them from wrong ones.
    let HttpStoreLogin::S3(keys) = &bucket.login else {
        return Ok(false);
    };
    let wrong = bucket
        .read_with_host(LOCAL, &HttpStoreLogin::S3(keys.with_wrong_secret()))
        .await?;
    Ok(summarize_response(&wrong) != summarize_response(&local))
}

/// Sets the job up to use `hold`'s local port as its HTTP proxy. Returns the gate's URL.
pub(super) fn by_proxy(
    draft: &mut ConfigDraft,
    bucket: &HttpLocation<'_>,
    host: &str,
    listener: &str,
) -> io::Result<String> {
    let url = bucket.url;
    if draft.steps.proxy.is_some() {
        return Err(io::Error::other(
            "two stores need their own names in the job's signature, but a job has only one proxy; give it permanent keys, so \
             that the gate can sign",
        ));
    }
    let gate = draft.url_at(listener, &url.without_path(), "");
    let sts = sts_of(bucket).filter(|sts| !sts.has_tls()).map(StsUrl::address);
    if sts == Some(url.address()) {
        return Err(io::Error::other(
            "the store needs its own name in the job's signature, so the job must take hold's port as its proxy. But that would \
             also get the requests for STS; give STS another name or port, or https",
        ));
    }
    let direct: Vec<_> = [NO_PROXY_HOSTS].into_iter().chain(sts.as_deref()).collect();
    let has_port = url.address().eq_ignore_ascii_case(host);
    draft.steps.proxy = Some(ProxySetup {
        variables: vec![
            format!("{ENDPOINT_VARIABLE}=http://{host}"),
            format!("no_proxy={}", direct.join(",")),
        ],
        store: if has_port {
            host.into()
        } else {
            format!("{host}:80")
        },
        gate: gate.clone(),
    });
    draft.steps.add_note(format!(
        "{}: hold's port is the job's HTTP proxy, so add its other hosts without TLS to no_proxy.",
        url.address()
    ));
    Ok(gate)
}

/// The STS endpoint from which the job gets its keys, if that is known.
pub(super) fn sts_of<'b>(bucket: &'b HttpLocation<'_>) -> Option<&'b StsUrl> {
    let HttpStoreLogin::S3(keys) = &bucket.login else {
        return None;
    };
    match keys.source.as_deref()? {
        RoleSource::WebIdentity(identity) => Some(&identity.sts_url),
        RoleSource::Process(_) => None,
    }
}

/// The hosts that the job must reach without the proxy: the other local ports, and the metadata services from which
/// machines and containers get the keys of their roles.
const NO_PROXY_HOSTS: &str = "127.0.0.1,169.254.169.254,169.254.170.2,169.254.170.23";
