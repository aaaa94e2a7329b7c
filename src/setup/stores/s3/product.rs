//! Which S3 store this is. Its lock-down depends on that.

use std::io;

use super::super::location::Location;
use crate::clients::http::{Login, field};
use crate::endpoint::Endpoint;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::setup::stores) enum Product {
    Minio,
    /// With the partition that its ARNs name.
    Amazon(&'static str),
    Other,
}

impl Product {
    /// `region` is the one that requests to this store are signed for, or empty.
    pub async fn at(url: &Endpoint, region: &str) -> io::Result<Product> {
        Product::of(&Location::as_stranger(url).await?, region).await
    }

    /// A proxy may have replaced the field `Server`, so MinIO is also asked for what only it has.
    pub(super) async fn of(place: &Location<'_>, region: &str) -> io::Result<Product> {
        if place.server() == "AmazonS3" {
            let region = field(&place.anonymous, "x-amz-bucket-region").unwrap_or(region);
            return Ok(Product::Amazon(partition(place.url.server_name(), region)));
        }
        let is_minio = place.server().starts_with("MinIO") || answers_as_minio(place).await?;
        Ok(if is_minio { Product::Minio } else { Product::Other })
    }

    /// Whether its policies are known to have `aws:Referer`.
    pub(super) fn has_conditions(self) -> bool {
        self != Product::Other
    }

    pub(super) fn is_amazon(self) -> bool {
        matches!(self, Product::Amazon(_))
    }

    pub(super) fn arn(self, name: &str) -> String {
        let partition = match self {
            Product::Amazon(partition) => partition,
            Product::Minio | Product::Other => "aws",
        };
        format!("arn:{partition}:s3:::{name}")
    }
}

async fn answers_as_minio(place: &Location<'_>) -> io::Result<bool> {
    let refusal = place.ask(&Login::Anonymous, "HEAD", "fencegate-init").await?;
    let mut names = refusal.headers().keys();
    if names.any(|name| name.as_str().starts_with("x-minio-")) {
        return Ok(true);
    }
    // The proxy itself may answer any path.
    let health = place.get(&Login::Anonymous, "/minio/health/live").await?;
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
