//! Inspects a *location* (a folder or a bucket at an HTTP server) for `fencegate init`, with reads only. S3 and other
//! HTTP stores have the same kind of URL. So the server's responses must show whether it is S3, WebDAV or neither,
//! and which login it needs. The *job* is the user's program that will write there.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use hyper::Response;

use super::TrialResponses;
use super::drafting::check_store;
use crate::base::context::ContextError;
use crate::base::percent::encoded_path;
use crate::clients::http::{HttpStoreLogin, OutgoingHead, field, is_s3_response, refusal_in, s3_code};
use crate::clients::{ClientError, connect};
use crate::endpoint::Endpoint;
use crate::hold::{DEFAULT_HEADER, InternalPort};
use crate::net::NetStream;
use crate::setup::draft::existing::{ExistingListener, ExistingRule};
use crate::setup::draft::{ConfigDraft, RuleTarget, TrialRead, Yaml, yaml};

pub(super) struct HttpLocation<'u> {
    pub(crate) url: &'u Endpoint,
    /// The decoded path, without slashes at its ends.
    pub(crate) path: String,
    /// The response to a read without a login.
    pub(crate) anonymous: Response<Bytes>,
    pub(crate) login: HttpStoreLogin,
    pub(crate) is_dav: bool,
    /// Whether no other path leads to this data, as in [`RuleTarget::is_separate`].
    pub(crate) is_separate: bool,
    /// The existing listeners that may lead to the same server.
    existing_listeners: Vec<ExistingListener>,
}

/// Inspects the URLs of one server. Returns the buckets of S3, and then all other locations.
pub(super) async fn inspect<'u>(
    draft: &ConfigDraft,
    urls: &[&'u Endpoint],
) -> io::Result<(Vec<HttpLocation<'u>>, Vec<HttpLocation<'u>>)> {
    let mut locations = Vec::new();
    for url in urls {
        check_store(url, &(encoded_path(&url.login().path) + "/")).await?;
        let mut location = HttpLocation::of(url).await?;
        location.is_dav = !location.is_s3()
            && field(&location.request(&location.login, "OPTIONS", "").await?, "dav").is_some();
        location.existing_listeners = existing_listeners(draft, url).await;
        locations.push(location);
    }
    let is_separate = !draft.resources.has_several_http_servers && are_separate(&locations);
    for location in &mut locations {
        location.is_separate = is_separate;
    }
    Ok(locations.into_iter().partition(HttpLocation::is_s3))
}

/// Whether each location can get its own resource. Only in S3 and WebDAV does the gate see all paths that a request
/// changes. The paths are compared in lowercase, because no read shows whether a store ignores letter case.
fn are_separate(locations: &[HttpLocation<'_>]) -> bool {
    let mut paths: Vec<PathBuf> = locations
        .iter()
        .map(|location| location.path.to_lowercase().into())
        .collect();
    paths.sort();
    let overlap = paths.windows(2).any(|pair| pair[1].starts_with(&pair[0]));
    !overlap
        && locations
            .iter()
            .all(|location| location.is_s3() || location.is_dav)
}

async fn existing_listeners(draft: &ConfigDraft, url: &Endpoint) -> Vec<ExistingListener> {
    let mut addresses = vec![url.address()];
    // The same site is often served both by HTTP and by HTTPS.
    if let Some((host, "80" | "443")) = url.address().rsplit_once(':') {
        addresses = vec![format!("{host}:80"), format!("{host}:443")];
    }
    draft.existing.listeners_at(url.protocol, &addresses, None).await
}

/// The existing listeners of this job at the server's address. It is an error if an existing rule fences one of the
/// locations already.
pub(super) fn own_listeners(
    draft: &ConfigDraft,
    locations: &[HttpLocation<'_>],
) -> io::Result<Vec<ExistingListener>> {
    let url = locations[0].url;
    let mut listeners = locations[0].existing_listeners.clone();
    for listener in &listeners {
        for HttpLocation { path, .. } in locations {
            if let Some(rule) = listener.fenced_rules().find(|rule| rule.may_match_folder(path)) {
                return Err(overlap_error(draft, listener, rule, url, path));
            }
        }
    }
    listeners.retain(|listener| draft.owns_all_rules_of(listener));
    Ok(listeners)
}

fn overlap_error(
    draft: &ConfigDraft,
    listener: &ExistingListener,
    rule: &ExistingRule,
    url: &Endpoint,
    path: &str,
) -> io::Error {
    let what = format!("/{path}, or data in it");
    let if_same = match draft.owns(&rule.owner) {
        true => listener.already_fenced_error(rule, &what),
        false => listener.shared_data_error(rule, &what, "Give each job a folder of its own"),
    };
    match listener.has_url_of(url) {
        true => if_same,
        false => {
            let context = format!(
                "this may be the site {}, which has the same address. If it has other data, give it a gate of its own, with -o and \
                 without --add. If it has the same, ",
                listener.upstream["url"]
            );
            ContextError::new(context, if_same).into()
        }
    }
}

/// The read with which `init` tests its configuration, both directly and through the gate: a GET of a missing file,
/// and outside S3 a HEAD of the folder.
pub(super) async fn read_direct_and_via_gate(
    trial_read: &TrialRead,
    port: &InternalPort,
) -> Result<TrialResponses, ClientError> {
    let location = HttpLocation::of(&trial_read.store).await?;
    let local = format!("127.0.0.1:{}", port.number);
    let requests = [("GET", MISSING_FILE), ("HEAD", "")];
    let mut direct = Vec::new();
    let mut through = Vec::new();
    for (method, file) in &requests[..if location.is_s3() { 1 } else { 2 }] {
        direct.push(summarize_response(
            &location.request(&location.login, method, file).await?,
        ));
        let host = trial_read.host.as_deref().unwrap_or(&local);
        let response = location
            .send(port.connect().await?, host, &location.login, method, file)
            .await?;
        if let Some(refusal) = refusal_in(&response) {
            return Err(ClientError::Refused(refusal));
        }
        through.push(summarize_response(&response));
    }
    Ok(TrialResponses {
        direct: vec![direct.join(", ")],
        through: through.join(", "),
    })
}

/// The status of a response, and its S3 error code if it has one.
pub(super) fn summarize_response(response: &Response<Bytes>) -> String {
    let code = s3_code(response).map(|code| format!(" ({code})"));
    format!("{}{}", response.status(), code.unwrap_or_default())
}

impl<'u> HttpLocation<'u> {
    /// Inspects a store of an existing configuration without a login, because the job's login is unknown there.
    pub(super) async fn anonymous(url: &'u Endpoint) -> io::Result<HttpLocation<'u>> {
        let location = HttpLocation::without_login(url).await;
        location
            .map_err(|error| ContextError::new(format!("{} can't be asked: ", url.address()), error).into())
    }

    async fn without_login(url: &'u Endpoint) -> io::Result<HttpLocation<'u>> {
        let mut location = HttpLocation {
            url,
            path: url.login().path,
            anonymous: Response::default(),
            login: HttpStoreLogin::Anonymous,
            is_dav: false,
            is_separate: false,
            existing_listeners: Vec::new(),
        };
        location.anonymous = location.read(&HttpStoreLogin::Anonymous).await?;
        Ok(location)
    }

    async fn of(url: &'u Endpoint) -> io::Result<HttpLocation<'u>> {
        let mut location = HttpLocation::without_login(url).await?;
        location.login = HttpStoreLogin::for_refusal(&location.anonymous, url)
            .await?
            .unwrap_or(HttpStoreLogin::Anonymous);
        if let HttpStoreLogin::S3(_) = location.login {
            let signed = location.read(&location.login).await?;
            location.login.learn_region(&signed);
        }
        Ok(location)
    }

    /// Reads a file that doesn't exist. The response is short, and it tells S3 apart from any other store.
    pub(super) async fn read(&self, login: &HttpStoreLogin) -> io::Result<Response<Bytes>> {
        self.request(login, "GET", MISSING_FILE).await
    }

    /// Like [`HttpLocation::read`], with this value in the field `Host`.
    pub(super) async fn read_with_host(
        &self,
        host: &str,
        login: &HttpStoreLogin,
    ) -> io::Result<Response<Bytes>> {
        self.send(connect(self.url).await?, host, login, "GET", MISSING_FILE)
            .await
    }

    pub(super) async fn request(
        &self,
        login: &HttpStoreLogin,
        method: &str,
        file: &str,
    ) -> io::Result<Response<Bytes>> {
        self.send(connect(self.url).await?, self.url.host(), login, method, file)
            .await
    }

    /// Sends a GET for this request target, which is relative to the server's root and not to this location.
    pub(super) async fn get(&self, login: &HttpStoreLogin, target: &str) -> io::Result<Response<Bytes>> {
        let head = OutgoingHead {
            method: "GET",
            host: self.url.host(),
            target,
            fields: &[],
        };
        login.send(connect(self.url).await?, head, b"").await
    }

    async fn send(
        &self,
        stream: NetStream,
        host: &str,
        login: &HttpStoreLogin,
        method: &str,
        file: &str,
    ) -> io::Result<Response<Bytes>> {
        let head = OutgoingHead {
            method,
            host,
            target: &format!("{}/{file}", encoded_path(&self.path)),
            fields: if method == "PROPFIND" {
                &[("depth", "0")]
            } else {
                &[]
            },
        };
        login.send(stream, head, b"").await
    }

    /// The read with which `init` tests this location's listener. `host` is the job's `Host` field, unless that is the
    /// local port of `fencegate hold`.
    pub(super) fn trial_read(&self, listener: &str, via: &str, host: Option<String>) -> TrialRead {
        TrialRead {
            listener: listener.into(),
            via: via.into(),
            store: self.url.clone(),
            host,
        }
    }

    /// The keys `resource` and `token` of a rule for this location. `pattern` is the location's path, or a capture
    /// that stands for any first segment.
    pub(super) fn fence_keys(&self, draft: &mut ConfigDraft, listener: &str, pattern: &str) -> Yaml {
        let name = match self.is_whole_server() {
            true => listener.to_owned(),
            false => format!("{listener}/{pattern}"),
        };
        let target = RuleTarget {
            url: self.url,
            server_id: None,
            is_s3: self.is_s3(),
            is_separate: self.is_separate,
            existing_listeners: &self.existing_listeners,
        };
        yaml! { resource: draft.choose_resource(name, &target), token: yaml! { header: DEFAULT_HEADER } }
    }

    /// Whether the location stands for all paths of a server, and these must share one resource.
    pub(super) fn is_whole_server(&self) -> bool {
        self.path.is_empty() && !self.is_separate
    }

    fn is_s3(&self) -> bool {
        is_s3_response(&self.anonymous)
    }

    pub(super) fn server(&self) -> &str {
        field(&self.anonymous, "server").unwrap_or_default()
    }

    pub(super) fn path_or(&self, placeholder: &'static str) -> &str {
        if self.path.is_empty() {
            placeholder
        } else {
            &self.path
        }
    }

    /// A description of the location for the user. `kind` is `folder` or `bucket`.
    pub(super) fn in_words(&self, kind: &str) -> String {
        match &*self.path {
            "" if self.is_whole_server() && !self.is_s3() => "all its paths".into(),
            "" => format!(
                "all its {kind}s. Put the job's in place of {} below",
                kind.to_uppercase()
            ),
            path if kind == "bucket"
                && let Some((bucket, folder)) = path.split_once('/') =>
            {
                format!("the folder {folder} in the bucket {bucket}")
            }
            path => format!("the {kind} {path}"),
        }
    }
}

const MISSING_FILE: &str = "fencegate-init";
