//! The options of `init` that let the gate get its keys for S3 from a role: by web identity, or from a command.

use std::io;
use std::path::{Path, PathBuf};

use super::absolute_path;
use crate::clients::aws::{RoleSource, S3Keys, StsUrl, WebIdentity, split_words};
use crate::endpoint::variable_os;

/// Where the gate gets its own keys for S3.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct RoleArgs {
    /// The gate uses this role for S3, by web identity.
    #[arg(long = "role", value_name = "ARN", requires_all = ["role_token", "sts"])]
    arn: Option<String>,
    /// The file with the gate's web identity token.
    #[arg(long, value_name = "FILE", requires = "arn")]
    role_token: Option<PathBuf>,
    /// Where the gate gets the role's keys, as https://sts.eu-west-1.amazonaws.com.
    #[arg(long, value_name = "URL", requires = "arn", value_parser = StsUrl::parse)]
    sts: Option<StsUrl>,
    /// The gate gets its keys for S3 from this command, as the AWS tools do. No shell runs it.
    #[arg(long, value_name = "COMMAND", conflicts_with = "arn", value_parser = command)]
    credential_process: Option<RoleSource>,
}

impl RoleArgs {
    pub(crate) fn source(&self) -> Option<RoleSource> {
        self.credential_process.clone().or_else(|| self.web_identity())
    }

    /// The program of `--credential-process`, and its arguments.
    pub(crate) fn command(&self) -> Option<&[String]> {
        match self.credential_process.as_ref()? {
            RoleSource::Process(words) => Some(words),
            RoleSource::WebIdentity(_) => None,
        }
    }

    /// Fetches keys once, to check the options. Here the user sees the command's messages, which a running gate
    /// drops.
    pub(crate) async fn try_fetch_keys(&self) -> io::Result<()> {
        match self.source() {
            Some(source) => Ok(S3Keys::fetch(source, None).await.map(drop)?),
            None => Ok(()),
        }
    }

    fn web_identity(&self) -> Option<RoleSource> {
        let sts_url = self.sts.clone()?;
        let authority = variable_os("AWS_CA_BUNDLE").or_else(|| variable_os("SSL_CERT_FILE"));
        Some(RoleSource::WebIdentity(WebIdentity {
            role_arn: self.arn.clone()?,
            token_file: self.role_token.clone()?,
            ca_file: authority.filter(|_| sts_url.has_tls()).map(Into::into),
            sts_url,
            session_name: None,
            duration: None,
        }))
    }
}

/// Parses `--credential-process`. A program's path becomes absolute, because the gate may start in another folder.
fn command(text: &str) -> Result<RoleSource, &'static str> {
    let mut words = split_words(text).ok_or("it is empty, or has a quote or a backslash without an end")?;
    if words[0].contains('/') {
        words[0] = absolute_path(Path::new(&words[0])).map_err(|_| "give its whole path")?;
    }
    Ok(RoleSource::Process(words))
}
