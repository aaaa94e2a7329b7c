//! Makes `fencegate init` refuse an S3 URL that has its bucket in the host name (virtual-hosted style). With such an
//! upstream, the gate would name the bucket a second time, in the path.

use std::io;
use std::net::IpAddr;

use super::super::location::HttpLocation;
use crate::clients::http::{s3_bucket, s3_code};
use crate::locks::random_id;
use crate::setup::draft::shell_quote;

/// Fails if the host name contains the bucket. The error names the URL to use instead.
pub(super) async fn refuse_bucket_in_host(location: &HttpLocation<'_>) -> io::Result<()> {
    let url = location.url;
    let name = url.server_name().to_ascii_lowercase();
    if !name.contains('.') || name.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    let Some((bucket, domain)) = bucket_in(&name, location).await? else {
        return Ok(());
    };
    let path = format!("{bucket}/{}", location.path);
    let own = url.for_job("", path.trim_end_matches('/'));
    let at = own.to_ascii_lowercase().find(&name).unwrap_or_default();
    Err(io::Error::other(format!(
        "the bucket {bucket} is in the host name; give init {} in place of this URL",
        shell_quote(&format!("{}{domain}{}", &own[..at], &own[at + name.len()..]))
    )))
}

/// Splits the host name into a bucket and a domain, if it has a bucket. It reads a file of a bucket that doesn't
/// exist, and the error shows which bucket the store has looked for.
async fn bucket_in<'n>(name: &'n str, location: &HttpLocation<'_>) -> io::Result<Option<(&'n str, &'n str)>> {
    let missing = format!("fencegate-init-{}", random_id()).to_ascii_lowercase();
    let response = location.get(&location.login, &format!("/{missing}/file")).await?;
    Ok(match (s3_bucket(&response), s3_code(&response)) {
        (Some(bucket), _) if bucket == missing => None,
        (Some(bucket), _) if let Some(domain) = name.strip_prefix(&format!("{bucket}.")) => {
            Some((&name[..bucket.len()], domain))
        }
        (_, Some("NoSuchBucket")) => None,
        (_, Some("NoSuchKey")) if lists_files(location).await? => {
            split_amazon_host(name).or(name.split_once('.'))
        }
        _ => split_amazon_host(name),
    })
}

/// Whether the host's root is a bucket, as far as the job may see that.
async fn lists_files(location: &HttpLocation<'_>) -> io::Result<bool> {
    let root = location.get(&location.login, "/?max-keys=1").await?;
    Ok(memchr::memmem::find(root.body(), b"<ListBucketResult").is_some() || root.status() == 403)
}

/// Splits a host name of Amazon's form, `BUCKET.s3.…` or `BUCKET.s3-…`, into the bucket and the domain.
fn split_amazon_host(name: &str) -> Option<(&str, &str)> {
    let at = name.rfind(".s3.").max(name.rfind(".s3-"))?;
    Some((&name[..at], &name[at + 1..]))
}
