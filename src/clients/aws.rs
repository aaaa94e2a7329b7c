//! Access keys for S3, and the SigV4 signatures of fencegate's own requests. "The job" is the user's program. Commands
//! such as `init` and `verify` use the same AWS settings as that program.
//!
//! `job.rs` finds the job's keys where the AWS tools do. `role.rs` keeps the temporary keys of a gate. Both fetch the
//! keys of a role through `source.rs`.

mod file;
mod ini;
mod job;
mod process;
mod profile;
mod profile_error;
mod response;
mod role;
mod source;
mod web_identity;

use std::io;
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_lc_rs::digest::{SHA256, digest};
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::{SigningParams, calculate_signature, generate_signing_key};
use percent_encoding::percent_decode_str;

use self::job::{FoundKeys, JobAwsEnvironment};
pub(crate) use self::process::split_words;
pub(crate) use self::role::{AwsRole, NoKeysError};
pub(crate) use self::source::{KeysError, RoleSource};
pub(crate) use self::web_identity::{StsUrl, WebIdentity};
use crate::base::percent::encoded;
use crate::wire::login::signature_time;

pub(crate) struct S3Keys {
    credentials: Credentials,
    pub(crate) region: String,
    /// Where the keys can be fetched again. `None` for keys from variables or files.
    pub(crate) source: Option<Box<RoleSource>>,
}

impl S3Keys {
    /// Finds the job's keys, and fetches them if they are a role's. `region` is the bucket's region, if the store has named
    /// it. An error means that the job may have keys, but they can't be read or fetched.
    pub(crate) async fn find(region: Option<&str>) -> Result<Option<S3Keys>, KeysError> {
        match JobAwsEnvironment::of_process().find()? {
            Some(FoundKeys::Fixed(credentials)) => Ok(Some(S3Keys::new(credentials, region, None))),
            Some(FoundKeys::Role(source)) => S3Keys::fetch(source, region).await.map(Some),
            None => Ok(None),
        }
    }

    /// The job's keys if they are in a variable or a file. It fetches nothing. It also accepts files that botocore
    /// refuses, because the job may use another SDK. Such a guess is safe, because the keys are for a login at a gate,
    /// and the gate refuses wrong keys.
    pub(crate) fn find_fixed(region: Option<&str>) -> Option<S3Keys> {
        let job = JobAwsEnvironment::of_process();
        let credentials = match job.find() {
            Ok(Some(FoundKeys::Fixed(credentials))) => Some(credentials),
            Ok(Some(FoundKeys::Role(_)) | None) => None,
            Err(_) => job.guess_fixed(),
        };
        credentials.map(|credentials| S3Keys::new(credentials, region, None))
    }

    /// Whether the job has keys or a role. It fetches nothing.
    pub(crate) fn are_configured() -> bool {
        !matches!(JobAwsEnvironment::of_process().find(), Ok(None))
    }

    /// Fetches the keys of this source. Without a `region`, the job's region is used.
    pub(crate) async fn fetch(source: RoleSource, region: Option<&str>) -> Result<S3Keys, KeysError> {
        let credentials = job::keys_of(source.clone()).await?;
        Ok(S3Keys::new(credentials, region, Some(source)))
    }

    /// Replaces the keys of a role if half of their lifetime is over.
    pub(crate) async fn renew(&mut self) -> Result<(), KeysError> {
        if let Some(source) = &self.source {
            self.credentials = job::keys_of(RoleSource::clone(source)).await?;
        }
        Ok(())
    }

    fn new(credentials: Credentials, region: Option<&str>, source: Option<RoleSource>) -> S3Keys {
        let region = region.map_or_else(|| JobAwsEnvironment::of_process().region(), str::to_owned);
        S3Keys {
            credentials,
            region,
            source: source.map(Box::new),
        }
    }

    pub(crate) fn access_key(&self) -> &str {
        self.credentials.access_key_id()
    }

    pub(crate) fn secret_key(&self) -> &str {
        self.credentials.secret_access_key()
    }

    pub(crate) fn are_temporary(&self) -> bool {
        self.credentials.session_token().is_some() || self.credentials.expiry().is_some()
    }

    /// The same access key with a wrong secret, for a request that should be refused.
    pub(crate) fn with_wrong_secret(&self) -> S3Keys {
        let secret = format!("not-{}", self.secret_key());
        S3Keys {
            credentials: Credentials::new(self.access_key(), secret, None, None, "job"),
            region: self.region.clone(),
            source: None,
        }
    }

    /// Returns a closure that signs the chunks of a body, in their order. `fields` are the headers of the signed request.
    pub(crate) fn chunk_signer(&self, fields: &[(&str, String)]) -> impl FnMut(&[u8]) -> String + use<> {
        let value = |name| {
            fields
                .iter()
                .find(|(other, _)| *other == name)
                .map_or("", |(_, value)| value)
        };
        let mut last = value("authorization")
            .rsplit('=')
            .next()
            .unwrap_or_default()
            .to_owned();
        let time = value("x-amz-date");
        let start = format!(
            "AWS4-HMAC-SHA256-PAYLOAD\n{time}\n{}/{}/s3/aws4_request",
            &time[..8],
            self.region
        );
        // The key must be of the request's day, also if midnight has passed since.
        let seconds = signature_time(time).expect("our signer has written this time");
        let key = generate_signing_key(
            self.credentials.secret_access_key(),
            SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.unsigned_abs()),
            &self.region,
            "s3",
        )
        .as_ref()
        .to_vec();
        let hash = |bytes: &[u8]| {
            digest(&SHA256, bytes)
                .as_ref()
                .iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
        };
        move |chunk| {
            last = calculate_signature(
                &key,
                format!("{start}\n{last}\n{}\n{}", hash(&[]), hash(chunk)).as_bytes(),
            );
            format!(";chunk-signature={last}")
        }
    }

    /// The header fields that sign a request. Of the given `fields`, the signature covers those named `x-amz-*`.
    pub(crate) fn signing_headers(
        &self,
        method: &str,
        host: &str,
        target: &str,
        fields: &[(&str, &str)],
        body: SignableBody<'_>,
    ) -> io::Result<Vec<(&'static str, String)>> {
        // Fail here. If the store refused the expired keys, the caller would conclude that the job can't write there.
        if self
            .credentials
            .expiry()
            .is_some_and(|end| end <= SystemTime::now())
        {
            return Err(io::Error::other(
                "the keys of the job's role have expired meanwhile; try again",
            ));
        }
        let mut settings = SigningSettings::default();
        settings.percent_encoding_mode = PercentEncodingMode::Single;
        settings.uri_path_normalization_mode = UriPathNormalizationMode::Disabled;
        settings.payload_checksum_kind = PayloadChecksumKind::XAmzSha256;
        let identity = self.credentials.clone().into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name("s3")
            .time(SystemTime::now())
            .settings(settings);
        let params = params.build().expect("all parameters are set").into();
        // A store checks the signature against the path as the SDKs encode it.
        let (path, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let path = encoded(&percent_decode_str(path).decode_utf8_lossy()).replace("%2F", "/");
        let request = SignableRequest::new(
            method,
            format!("http://{host}{path}{query}"),
            fields
                .iter()
                .copied()
                .filter(|(name, _)| name.starts_with("x-amz-"))
                .chain([("host", host)]),
            body,
        );
        let signed = request
            .and_then(|request| sign(request, &params))
            .map_err(io::Error::other)?;
        let (fields, _no_query) = signed.into_parts().0.into_parts();
        Ok(fields
            .iter()
            .map(|field| (field.name(), field.value().to_owned()))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::{Credentials, S3Keys};

    /// The values are from the example for uploads in chunks, in Amazon's reference for S3.
    #[test]
    fn a_chunk_is_signed_with_the_key_of_its_requests_day() {
        let secret = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
        let keys = S3Keys::new(
            Credentials::new("job", secret, None, None, "test"),
            Some("us-east-1"),
            None,
        );
        let seed = "Signature=4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9";
        let mut sign = keys.chunk_signer(&[
            ("authorization", seed.into()),
            ("x-amz-date", "20130524T000000Z".into()),
        ]);
        assert_eq!(
            sign("a".repeat(65_536).as_bytes()),
            ";chunk-signature=ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"
        );
    }
}
