//! Detects whether an S3 store is MinIO, Amazon S3 or another product. Their policies have different features, so the
//! product decides how `init` and `lock-down` close the store to direct writes.

use std::io;

use super::super::location::HttpLocation;
use crate::clients::http::{HttpStoreLogin, field};
use crate::endpoint::Endpoint;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::setup::stores) enum S3Product {
    Minio,
    /// Amazon S3, with the partition for its ARNs, such as `aws-cn`.
    Amazon(&'static str),
    Other,
}

impl S3Product {
    /// Detects the product at this URL. `region` is the region that requests to the store are signed for, or empty.
    pub(crate) async fn at(url: &Endpoint, region: &str) -> io::Result<S3Product> {
        S3Product::of(&HttpLocation::anonymous(url).await?, region).await
    }

    /// Detects the product by the field `Server`. A proxy may have replaced it, so there are further tests for MinIO.
    pub(super) async fn of(location: &HttpLocation<'_>, region: &str) -> io::Result<S3Product> {
        if location.server() == "AmazonS3" {
            let region = field(&location.anonymous, "x-amz-bucket-region").unwrap_or(region);
            return Ok(S3Product::Amazon(partition(location.url.server_name(), region)));
        }
        let is_minio = location.server().starts_with("MinIO") || answers_as_minio(location).await?;
        Ok(if is_minio {
            S3Product::Minio
        } else {
            S3Product::Other
        })
    }

    /// Whether the product's policies are known to support the condition `aws:Referer`.
    pub(super) fn supports_referer_condition(self) -> bool {
        self != S3Product::Other
    }

    pub(super) fn is_amazon(self) -> bool {
        matches!(self, S3Product::Amazon(_))
    }

    pub(super) fn arn(self, name: &str) -> String {
        let partition = match self {
            S3Product::Amazon(partition) => partition,
            S3Product::Minio | S3Product::Other => "aws",
        };
        format!("arn:{partition}:s3:::{name}")
    }
}

async fn answers_as_minio(location: &HttpLocation<'_>) -> io::Result<bool> {
    let refusal = location
        .request(&HttpStoreLogin::Anonymous, "HEAD", "fencegate-init")
        .await?;
    let mut names = refusal.headers().keys();
    if names.any(|name| name.as_str().starts_with("x-minio-")) {
        return Ok(true);
    }
    // A proxy may itself answer any path with 200, so the response must have a field of S3 too.
    let health = location
        .get(&HttpStoreLogin::Anonymous, "/minio/health/live")
        .await?;
    Ok(health.status() == 200 && health.body().is_empty() && field(&health, "x-amz-request-id").is_some())
}

/// The AWS partition of a store. Each partition has its own prefix for the names of regions. A host name contains its
/// region, unless that is `us-east-1`.
fn partition(host: &str, region: &str) -> &'static str {
    let host = host.to_ascii_lowercase();
    let is_in = |start: &str| {
        region.starts_with(start)
            || [".", "s3-", "fips-"]
                .iter()
                .any(|before| host.contains(&format!("{before}{start}")))
    };
    let found = PARTITIONS.iter().find(|(start, _)| is_in(start));
    found.map_or("aws", |(_, partition)| partition)
}

const PARTITIONS: [(&str, &str); 7] = [
    ("cn-", "aws-cn"),
    ("us-gov-", "aws-us-gov"),
    ("eusc-", "aws-eusc"),
    ("us-iso-", "aws-iso"),
    ("us-isob-", "aws-iso-b"),
    ("eu-isoe-", "aws-iso-e"),
    ("us-isof-", "aws-iso-f"),
];

#[cfg(test)]
mod tests {
    #[test]
    fn the_host_or_the_region_gives_the_partition() {
        for (host, region, partition) in [
            ("s3.amazonaws.com", "", "aws"),
            ("s3.eu-west-1.amazonaws.com", "eu-west-1", "aws"),
            ("s3.cn-north-1.amazonaws.com.cn", "", "aws-cn"),
            ("S3-fips.dualstack.US-GOV-EAST-1.amazonaws.com", "", "aws-us-gov"),
            ("s3-us-gov-west-1.amazonaws.com", "", "aws-us-gov"),
            ("10.0.0.7", "cn-northwest-1", "aws-cn"),
        ] {
            assert_eq!(super::partition(host, region), partition, "{host}");
        }
    }
}
