//! Exchanges a web identity token for the keys of an AWS role, with `AssumeRoleWithWebIdentity` of STS. The token goes
//! only to the given address: no proxy is used, and no redirect is followed.

use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use aws_credential_types::Credentials;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, Response, Uri};
use quick_xml::escape::unescape;
use tokio::time::timeout;

use super::response::{FetchKeysError, KeysResponse};
use crate::base::Secret;
use crate::base::percent::encoded;
use crate::clients::xml::xml_element;
use crate::net::{ClientTls, ClientTlsFiles, NetStream, TlsFileError, dial, send_request};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct WebIdentity {
    pub(crate) role_arn: String,
    pub(crate) token_file: PathBuf,
    pub(crate) sts_url: StsUrl,
    /// The CA certificates for STS. The default is those of the system.
    pub(crate) ca_file: Option<PathBuf>,
    /// The name of the role's session. The default is `fencegate`.
    pub(crate) session_name: Option<String>,
    /// The lifetime of the keys. By default, STS chooses it.
    pub(crate) duration: Option<Duration>,
}

/// An `http` or `https` URL with a host, and without a login and a query.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StsUrl(Uri);

impl WebIdentity {
    /// Calls STS. It reads the token file and the CA file each time, because the platform replaces them.
    pub(super) async fn fetch(&self) -> Result<Credentials, FetchKeysError> {
        let own = self.clone();
        let files = tokio::task::spawn_blocking(move || (own.token(), own.tls())).await;
        let (token, tls) = files.map_err(|error| FetchKeysError::Unreachable(error.into()))?;
        let token = token?;
        let tls = tls.map_err(|invalid| FetchKeysError::Authorities(invalid.problem))?;
        let response = timeout(RESPONSE_TIMEOUT, self.call_sts(&token, tls)).await;
        let response = response.map_err(|_late| FetchKeysError::TimedOut(RESPONSE_TIMEOUT))?;
        read(&response.map_err(FetchKeysError::Unreachable)?, token.reveal())
    }

    pub(crate) fn token(&self) -> Result<Secret, FetchKeysError> {
        read_token(&self.token_file).map_err(|error| FetchKeysError::TokenFile {
            path: self.token_file.clone(),
            error,
        })
    }

    /// Loads the TLS settings for STS. `None` for an `http` URL.
    pub(crate) fn tls(&self) -> Result<Option<ClientTls>, TlsFileError> {
        let files = ClientTlsFiles {
            ca: self.ca_file.clone(),
            pair: None,
            alpn: None,
        };
        let load = || ClientTls::load(files, self.sts_url.host());
        self.sts_url.has_tls().then(load).transpose()
    }

    async fn call_sts(&self, token: &Secret, tls: Option<ClientTls>) -> io::Result<Response<Bytes>> {
        let StsUrl(url) = &self.sts_url;
        let request = Request::post(url.path())
            .header("host", url.authority().map_or("", |host| host.as_str()))
            .header("content-type", "application/x-www-form-urlencoded")
            .body(Full::from(self.form(token)))
            .map_err(io::Error::other)?;
        let socket = dial((self.sts_url.host(), self.sts_url.port())).await?;
        let stream = match tls {
            Some(tls) => tls.connect(socket).await?,
            None => NetStream::tcp(socket),
        };
        send_request(stream, request, BYTES_MAX).await
    }

    fn form(&self, token: &Secret) -> String {
        let seconds = self
            .duration
            .map(|duration| format!("&DurationSeconds={}", duration.as_secs()));
        format!(
            "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={}&RoleSessionName={}&WebIdentityToken={}{}",
            encoded(&self.role_arn),
            encoded(self.session_name.as_deref().unwrap_or("fencegate")),
            encoded(token.reveal()),
            seconds.unwrap_or_default()
        )
    }
}

impl StsUrl {
    /// `HOST:PORT`.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.0.host().unwrap_or_default(), self.port())
    }

    fn port(&self) -> u16 {
        self.0.port_u16().unwrap_or(if self.has_tls() { 443 } else { 80 })
    }

    /// Parses the URL. The error doesn't repeat the text, because that may contain a password.
    pub(crate) fn parse(text: &str) -> Result<StsUrl, &'static str> {
        let is_sound = |url: &Uri| {
            let host = url.host().unwrap_or_default();
            let whole = url.authority();
            let has_sound_port = url.port_u16().is_some() || whole.is_some_and(|whole| whole == host);
            matches!(url.scheme_str(), Some("http" | "https")) && !host.is_empty() && has_sound_port
        };
        let url = text.parse().ok().filter(|_| !text.contains(['@', '?', '#']));
        url.filter(is_sound).map(StsUrl).ok_or(
            "it must be a URL without a login and a query, such as https://sts.eu-west-1.amazonaws.com",
        )
    }

    pub(crate) fn has_tls(&self) -> bool {
        self.0.scheme_str() == Some("https")
    }

    fn host(&self) -> &str {
        self.0.host().unwrap_or_default().trim_matches(['[', ']'])
    }
}

impl fmt::Display for StsUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let url = self.0.to_string();
        f.write_str(
            url.strip_suffix('/')
                .filter(|_| self.0.path() == "/")
                .unwrap_or(&url),
        )
    }
}

fn read_token(path: &Path) -> io::Result<Secret> {
    // Without `O_NONBLOCK`, a named pipe would block the thread for ever.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)?;
    let mut bytes = Vec::new();
    file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    let token = Secret::of_file(&bytes).filter(|_| bytes.len() <= BYTES_MAX);
    token.ok_or_else(|| {
        io::Error::other("it must hold one line of visible ASCII characters, of at most 64 KiB")
    })
}

fn read(response: &Response<Bytes>, token: &str) -> Result<Credentials, FetchKeysError> {
    let text = |name| unescape(xml_element(response, name)?.trim()).ok();
    if response.status() != 200 {
        let said = ["Code", "Message"].into_iter().filter_map(text);
        let said = said.map(|part| format!(": {}", without_token(&part, token)));
        return Err(FetchKeysError::Refused(format!(
            "{}{}",
            response.status(),
            said.collect::<String>()
        )));
    }
    let [access_key, secret_key, session_token, expiration] =
        ["AccessKeyId", "SecretAccessKey", "SessionToken", "Expiration"].map(text);
    let response = KeysResponse {
        access_key: access_key.as_deref(),
        secret_key: secret_key.as_deref(),
        session_token: session_token.as_deref(),
        // The keys of STS always expire.
        expiration: Some(expiration.as_deref().unwrap_or_default()),
    };
    response.credentials()
}

/// Shortens a server's message to one line, and masks the token. The message may repeat it, also encoded or in part.
fn without_token(text: &str, token: &str) -> String {
    let text = text.replace(token, HIDDEN).replace(&encoded(token), HIDDEN);
    let printable = text.chars().map(|c| if c.is_ascii_graphic() { c } else { ' ' });
    let mut line: String = printable.take(SHOWN_MAX).collect();
    let is_piece = |at: &usize| token.contains(&line[*at..][..MASKED_RUN_LEN]);
    let pieces: Vec<_> = (0..line.len().saturating_sub(MASKED_RUN_LEN - 1))
        .filter(is_piece)
        .collect();
    for at in pieces {
        line.replace_range(at..at + MASKED_RUN_LEN, &"*".repeat(MASKED_RUN_LEN));
    }
    line
}

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size limit for the token and for the response. AWS accepts tokens of up to 20,000 characters.
const BYTES_MAX: usize = 64 << 10;
const SHOWN_MAX: usize = 200;
/// A run of this many characters is masked if it also occurs in the token.
const MASKED_RUN_LEN: usize = 8;
const HIDDEN: &str = "(the token)";

#[cfg(test)]
mod tests {
    use hyper::Response;

    use super::{StsUrl, read};

    #[test]
    fn a_refusal_is_shown_without_the_token() {
        let body = "<Error><Code>Invalid</Code><Message>&quot;head.0123456789.tail+&quot;\nor x012345678</Message></Error>";
        let response = Response::builder().status(400).body(body.into()).unwrap();
        assert_eq!(
            read(&response, "head.0123456789.tail+").unwrap_err().to_string(),
            "STS answers 400 Bad Request: Invalid: \"(the token)\" or x*********"
        );
    }

    #[test]
    fn the_address_of_sts_has_no_login_and_no_query() {
        for right in ["https://sts.test", "http://[::1]:9000", "http://store/sts/"] {
            assert_eq!(StsUrl::parse(right).unwrap().to_string(), right);
        }
        for wrong in [
            "sts.test",
            "ftp://a",
            "http://u:p@a",
            "http://a/?b",
            "http://a:99999",
            "http://:1",
        ] {
            assert!(StsUrl::parse(wrong).is_err(), "{wrong}");
        }
    }
}
