//! The HTTP client for a running gate's admin address, with the options that select that address. Commands such as
//! `fences`, `reload` and `health` use it. It sends each request on a new connection, and never retries a request.

mod find;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header};
use serde_json::Value;
use tokio::runtime::Runtime;

use self::find::AdminAddress;
pub(super) use self::find::process_of;
use super::error::CliError;
use super::text::escape_controls;
use crate::base::Secret;
use crate::config::read_secret;
use crate::net::{ClientTls, ClientTlsFiles, NetStream, dial, send_request};

/// Where the admin address is, and what the client needs to connect to it.
#[derive(clap::Args, Default)]
pub(super) struct AdminOptions {
    /// The admin address of the running gate: HOST:PORT or https://HOST:PORT [default: 127.0.0.1:9901].
    #[arg(
        long,
        visible_alias = "url",
        global = true,
        value_name = "ADDRESS",
        conflicts_with = "config",
        action = clap::ArgAction::Set
    )]
    admin: Vec<String>,
    /// Ask the gate that was started with this configuration, or else the admin address in it.
    #[arg(short, long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    /// The file that holds the token of the admin address [default: the file that the configuration names].
    #[arg(long, global = true, value_name = "FILE")]
    token_file: Option<PathBuf>,
    /// The authorities that may have signed the certificate of the admin address [default: those of this
    /// machine].
    #[arg(long, global = true, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    /// The client's own certificate, for an admin address that asks for one.
    #[arg(long, global = true, value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// The private key of the client's certificate.
    #[arg(long, global = true, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// The name that the certificate of the admin address must have [default: the host in the address].
    #[arg(long, global = true, value_name = "NAME")]
    server_name: Option<String>,
}

impl AdminOptions {
    /// The options for `-c FILE` alone. `None` unless a running gate was started with this file.
    pub(super) fn for_running_gate(path: &std::path::Path) -> Option<AdminOptions> {
        process_of(path).map(|_| AdminOptions {
            config: Some(path.to_owned()),
            ..AdminOptions::default()
        })
    }

    /// A client for the admin address that the options name.
    pub(super) fn client(&self) -> Result<AdminClient, CliError> {
        self.client_at(self.admin.first())
    }

    /// A client for each admin address, for a command that takes several.
    pub(super) fn clients(&self) -> Result<Vec<AdminClient>, CliError> {
        match &self.admin[..] {
            [] => Ok(vec![self.client()?]),
            several => several.iter().map(|url| self.client_at(Some(url))).collect(),
        }
    }

    fn client_at(&self, admin: Option<&String>) -> Result<AdminClient, CliError> {
        let AdminAddress { url, token } = match (admin, &self.config) {
            (Some(url), _) => AdminAddress {
                url: with_default_host(url),
                token: None,
            },
            (None, Some(path)) => find::gate_for_config(path, self.token_file.is_some())?,
            (None, None) => find::default_gate(self.token_file.is_some()),
        };
        let token = match &self.token_file {
            Some(path) => {
                let token = read_secret(path);
                Some(token.map_err(|error| CliError::usage(format!("--token-file: {error}")))?)
            }
            None => token,
        };
        let (address, tls) = match url.strip_prefix("https://") {
            Some(address) => (address, Some(self.tls(address)?)),
            None => (url.strip_prefix("http://").unwrap_or(&url), None),
        };
        let files = [&self.ca_file, &self.cert_file, &self.key_file];
        if tls.is_none() && (files.iter().any(|file| file.is_some()) || self.server_name.is_some()) {
            return Err(CliError::usage(format!(
                "certificates are for TLS; write the address as https://{address}"
            )));
        }
        Ok(AdminClient {
            address: address.trim_end_matches('/').to_owned(),
            tls,
            token,
            runtime: super::runtime()?,
        })
    }

    fn tls(&self, address: &str) -> Result<ClientTls, CliError> {
        let pair = self.cert_file.clone().zip(self.key_file.clone());
        if pair.is_none() && (self.cert_file.is_some() || self.key_file.is_some()) {
            return Err(CliError::usage(
                "--cert-file needs --key-file, and --key-file needs --cert-file",
            ));
        }
        let files = ClientTlsFiles {
            ca: self.ca_file.clone(),
            pair,
            alpn: None,
        };
        let address = address.trim_end_matches('/');
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = self
            .server_name
            .as_deref()
            .unwrap_or(host.trim_matches(['[', ']']));
        ClientTls::load(files, name).map_err(|invalid| {
            let option = match invalid.key {
                "server_name" if self.server_name.is_none() => "admin".to_owned(),
                key => key.replace('_', "-"),
            };
            CliError::usage(format!("--{option}: {invalid}"))
        })
    }
}

/// Adds the loopback address to `:9901` and `*:9901`, which mean this machine.
fn with_default_host(url: &str) -> String {
    let (scheme, address) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
    match address.rsplit_once(':') {
        Some(("" | "*", port)) => format!("{scheme}{}:{port}", Ipv4Addr::LOCALHOST),
        Some(_) | None => url.to_owned(),
    }
}

/// A client of one admin address.
pub(super) struct AdminClient {
    /// `HOST:PORT`.
    address: String,
    tls: Option<ClientTls>,
    token: Option<Secret>,
    runtime: Runtime,
}

/// A complete response.
pub(super) struct AdminResponse {
    pub(super) status: u16,
    pub(super) text: String,
    /// The parsed text; null if it isn't JSON.
    pub(super) value: Value,
}

impl AdminClient {
    /// `HOST:PORT`.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request, with JSON if there is a body, and waits at most `time_limit` for the complete response.
    pub(super) fn call(
        &self,
        method: &str,
        path: &str,
        body: Option<Value>,
        time_limit: Duration,
    ) -> Result<AdminResponse, CliError> {
        let address = &self.address;
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, address);
        if body.is_some() {
            request = request.header(header::CONTENT_TYPE, "application/json");
        }
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {}", token.reveal()));
        }
        let body = body.map_or_else(Bytes::new, |body| body.to_string().into());
        let request = request.body(Full::new(body)).map_err(|error| {
            CliError::usage(format!("{address:?} is not an address: {error}; write HOST:PORT"))
        })?;
        let response = async { tokio::time::timeout(time_limit, self.exchange(request)).await };
        self.runtime.block_on(response).unwrap_or_else(|_elapsed| {
            let seconds = time_limit.as_secs();
            Err(CliError::runtime(format!(
                "{address} did not answer within {seconds} s"
            )))
        })
    }

    /// Sends a POST with this JSON body. It is an error if the gate doesn't carry the request out.
    pub(super) fn post(
        &self,
        path: &str,
        body: Value,
        time_limit: Duration,
    ) -> Result<AdminResponse, CliError> {
        self.call("POST", path, Some(body), time_limit)?
            .error_for_status()
    }

    async fn exchange(&self, request: Request<Full<Bytes>>) -> Result<AdminResponse, CliError> {
        let address = &self.address;
        let socket = dial(address).await.map_err(|error| match error.kind() {
            std::io::ErrorKind::InvalidInput => {
                CliError::usage(format!("{address:?} is not an address; write HOST:PORT"))
            }
            _ => CliError::runtime(format!(
                "no gate answers at {address}: {error}; give its admin address with --admin or -c"
            )),
        })?;
        let stream = match &self.tls {
            None => NetStream::tcp(socket),
            Some(tls) => {
                let connected = tls.connect(socket).await;
                connected.map_err(|error| CliError::runtime(format!("no TLS with {address}: {error}")))?
            }
        };
        let response = send_request(stream, request, RESPONSE_BYTES_MAX).await;
        let response = response
            .map_err(|error| CliError::runtime(format!("the connection to {address} broke: {error}")))?;
        let status = response.status().as_u16();
        let text = String::from_utf8(response.into_body().into()).map_err(|_| not_a_gate_error())?;
        let value = serde_json::from_str(&text).unwrap_or(Value::Null);
        Ok(AdminResponse { status, text, value })
    }
}

impl AdminResponse {
    /// This response, or an error if the gate didn't do what was asked.
    pub(super) fn error_for_status(self) -> Result<AdminResponse, CliError> {
        if self.status == 200 && self.value.is_object() {
            return Ok(self);
        }
        let [Some(reason), Some(detail)] = ["reason", "detail"].map(|member| self.value[member].as_str())
        else {
            return Err(not_a_gate_error());
        };
        let message = format!("{}: {}", escape_controls(reason), escape_controls(detail));
        Err(match self.status {
            400 | 413 | 414 | 415 => CliError::usage(message),
            _ => CliError::runtime(message),
        })
    }
}

/// The error for a response that no gate sends.
pub(super) fn not_a_gate_error() -> CliError {
    CliError::runtime("the answer doesn't come from fencegate; is this its admin address?")
}

/// The limit for a response. The gate's list of 1,000 resources is smaller, even with the longest names.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
