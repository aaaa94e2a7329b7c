//! The job's keys for S3, from the variables and files that the AWS tools read. No service is asked for keys.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fs, io};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::{SigningParams, calculate_signature, generate_signing_key};
use percent_encoding::percent_decode_str;
use ring::digest::{SHA256, digest};

use crate::base::percent::encoded;
use crate::endpoint::{variable, variable_os};

pub(crate) struct Keys {
    credentials: Credentials,
    pub region: String,
}

impl Keys {
    /// `region` is the bucket's region, if the store has named it.
    pub fn find(region: Option<&str>) -> Option<Keys> {
        let credentials =
            credentials(|key| variable(&key.to_uppercase())).or_else(|| credentials(in_profile))?;
        let region = region
            .map(str::to_owned)
            .or_else(|| variable("AWS_REGION"))
            .or_else(|| variable("AWS_DEFAULT_REGION"))
            .or_else(|| in_profile("region"))
            .unwrap_or_else(|| "us-east-1".into());
        Some(Keys { credentials, region })
    }

    pub fn access_key(&self) -> &str {
        self.credentials.access_key_id()
    }

    pub fn secret_key(&self) -> &str {
        self.credentials.secret_access_key()
    }

    pub fn are_temporary(&self) -> bool {
        self.credentials.session_token().is_some()
    }

    pub fn with_wrong_secret(&self) -> Keys {
        let secret = format!("not-{}", self.secret_key());
        Keys {
            credentials: Credentials::new(self.access_key(), secret, None, None, "job"),
            region: self.region.clone(),
        }
    }

    /// Gives each chunk of a body its signature, in their order. `fields` are those of the signed request.
    pub fn chunk_signer(&self, fields: &[(&str, String)]) -> impl FnMut(&[u8]) -> String + use<> {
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
        let key = generate_signing_key(
            self.credentials.secret_access_key(),
            SystemTime::now(),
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

    /// The header fields that sign a request. Of its other `fields`, they cover those of S3.
    pub fn fields(
        &self,
        method: &str,
        host: &str,
        target: &str,
        fields: &[(&str, &str)],
        body: SignableBody<'_>,
    ) -> io::Result<Vec<(&'static str, String)>> {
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
        // Stores sign the path as the SDKs spell it.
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

fn credentials(get: impl Fn(&str) -> Option<String>) -> Option<Credentials> {
    Some(Credentials::new(
        get("aws_access_key_id")?,
        get("aws_secret_access_key")?,
        get("aws_session_token"),
        None,
        "job",
    ))
}

/// A value of the job's profile.
fn in_profile(key: &str) -> Option<String> {
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".into());
    let headings = [format!("[{profile}]"), format!("[profile {profile}]")];
    FILES.iter().find_map(|(name, file)| {
        let usual = || Some(PathBuf::from(variable_os("HOME")?).join(".aws").join(file));
        let path = variable_os(name).map(PathBuf::from).or_else(usual)?;
        let text = fs::read_to_string(path).ok()?;
        let section = text
            .lines()
            .map(str::trim)
            .skip_while(|line| !headings.iter().any(|heading| heading == line))
            .skip(1)
            .take_while(|line| !line.starts_with('['));
        let (_, value) = section
            .filter_map(|line| line.split_once('='))
            .find(|(name, _)| name.trim() == key)?;
        Some(value.trim().to_owned())
    })
}

/// The files in `~/.aws`, each with the variable that names another place for it.
const FILES: [(&str, &str); 2] = [
    ("AWS_SHARED_CREDENTIALS_FILE", "credentials"),
    ("AWS_CONFIG_FILE", "config"),
];
