//! The job's keys for S3, from the variables and files that the AWS tools read. No service is asked for keys.

use std::time::SystemTime;
use std::{fs, io};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{
    PayloadChecksumKind, PercentEncodingMode, SignableBody, SignableRequest, SigningSettings,
    UriPathNormalizationMode, sign,
};
use aws_sigv4::sign::v4::SigningParams;

use crate::locks::variable;

pub(super) struct Keys {
    credentials: Credentials,
    region: String,
}

impl Keys {
    /// `region` is the bucket's region, if the store has named it.
    pub(super) fn find(region: Option<&str>) -> Option<Keys> {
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

    /// The header fields that sign a request without a body.
    pub(super) fn fields(
        &self,
        method: &str,
        host: &str,
        target: &str,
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
        let request = SignableRequest::new(
            method,
            format!("http://{host}{target}"),
            [("host", host)].into_iter(),
            SignableBody::Bytes(&[]),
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
        let path = variable(name).or_else(|| Some(format!("{}/.aws/{file}", variable("HOME")?)))?;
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
