//! Which S3 store this is. Its lock-down depends on that.

use std::io;

use super::super::location::HttpLocation;
use crate::clients::http::{HttpStoreLogin, field};
use crate::endpoint::Endpoint;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::setup::stores) enum S3Product {
    Minio,
    /// With the partition that its ARNs name.
    Amazon(&'static str),
    Other,
}

impl S3Product {
    /// `region` is the one that requests to this store are signed for, or empty.
    pub async fn at(url: &Endpoint, region: &str) -> io::Result<S3Product> {
        S3Product::of(&HttpLocation::anonymous(url).await?, region).await
    }

    /// A proxy may have replaced the field `Server`, so MinIO is also asked for what only it has.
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

    /// Whether its policies are known to have `aws:Referer`.
    pub(super) fn has_conditions(self) -> bool {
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
    // The proxy itself may answer any path.
    let health = location
        .get(&HttpStoreLogin::Anonymous, "/minio/health/live")
        .await?;
    Ok(health.status() == 200 && health.body().is_empty() && field(&health, "x-amz-request-id").is_some())
}

/// Each partition has its own beginning for the names of regions. A host name has its region, unless that is `us-east-1`.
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
