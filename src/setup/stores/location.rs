//! A folder or a bucket that `init` looks at. The server's answer shows which of them it is.

use std::io;
use std::path::PathBuf;

use bytes::Bytes;
use hyper::Response;

use super::Answers;
use super::drafting::check_store;
use crate::base::percent::encoded_path;
use crate::clients::http::{Head, Login, field, is_of_s3, refusal_in, s3_code};
use crate::clients::{ClientError, connect};
use crate::endpoint::Endpoint;
use crate::hold::{DEFAULT_HEADER, OwnPort};
use crate::net::Stream;
use crate::setup::draft::existing::{Listener, Rule};
use crate::setup::draft::{Draft, Target, TrialRead, Yaml, yaml};

pub(super) struct Location<'u> {
    pub url: &'u Endpoint,
    /// Decoded, and without slashes at its ends.
    pub path: String,
    /// The answer to a read without a login.
    pub anonymous: Response<Bytes>,
    pub login: Login,
    pub is_dav: bool,
    /// See [`Target::is_separate`].
    pub is_separate: bool,
    /// The file's listeners that may lead to its server.
    neighbours: Vec<Listener>,
}

/// Sorts the URLs of one server into those of S3, and the others.
pub(super) async fn look<'u>(
    draft: &Draft,
    urls: &[&'u Endpoint],
) -> io::Result<(Vec<Location<'u>>, Vec<Location<'u>>)> {
    let mut places = Vec::new();
    for url in urls {
        check_store(url, &(encoded_path(&url.login().place) + "/")).await?;
        let mut place = Location::of(url).await?;
        place.is_dav =
            !place.is_s3() && field(&place.ask(&place.login, "OPTIONS", "").await?, "dav").is_some();
        place.neighbours = neighbours(draft, url).await;
        places.push(place);
    }
    let is_separate = !draft.resources.has_several_sites && are_separate(&places);
    for place in &mut places {
        place.is_separate = is_separate;
    }
    Ok(places.into_iter().partition(Location::is_s3))
}

/// Only in S3 and WebDAV does the gate see all places that a request changes. No read shows whether a store ignores case.
fn are_separate(places: &[Location<'_>]) -> bool {
    let mut paths: Vec<PathBuf> = places
        .iter()
        .map(|place| place.path.to_lowercase().into())
        .collect();
    paths.sort();
    let overlap = paths.windows(2).any(|pair| pair[1].starts_with(&pair[0]));
    !overlap && places.iter().all(|place| place.is_s3() || place.is_dav)
}

async fn neighbours(draft: &Draft, url: &Endpoint) -> Vec<Listener> {
    let mut addresses = vec![url.address()];
    // A site often has both schemes.
    if let Some((host, "80" | "443")) = url.address().rsplit_once(':') {
        addresses = vec![format!("{host}:80"), format!("{host}:443")];
    }
    draft.existing.at(url.protocol, &addresses, None).await
}

/// The listeners that the file has for this job at this server's address. It is an error if the file has one of the places.
pub(super) fn own_listeners(draft: &Draft, places: &[Location<'_>]) -> io::Result<Vec<Listener>> {
    let url = places[0].url;
    let mut listeners = places[0].neighbours.clone();
    for listener in &listeners {
        for Location { path, .. } in places {
            if let Some(rule) = listener.fenced().find(|rule| rule.may_reach(path)) {
                return Err(overlap(draft, listener, rule, url, path));
            }
        }
    }
    listeners.retain(|listener| draft.has_alone(listener));
    Ok(listeners)
}

fn overlap(draft: &Draft, listener: &Listener, rule: &Rule, url: &Endpoint, path: &str) -> io::Error {
    let what = format!("/{path}, or data in it");
    let if_same = match draft.owns(&rule.owner) {
        true => listener.has_already(rule, &what),
        false => listener.shared(rule, &what, "Give each job a folder of its own"),
    };
    match listener.has_url_of(url) {
        true => if_same,
        false => io::Error::other(format!(
            "this may be the site {}, which has the same address. If it has other data, give it a gate of its own, with -o and \
             without --add. If it has the same, {if_same}",
            listener.upstream["url"]
        )),
    }
}

/// A read of a file that doesn't exist, and outside S3 a look at the folder.
pub(super) async fn read_both_ways(way: &TrialRead, port: &OwnPort) -> Result<Answers, ClientError> {
    let place = Location::of(&way.store).await?;
    let local = format!("127.0.0.1:{}", port.number);
    let requests = [("GET", MISSING_FILE), ("HEAD", "")];
    let (mut direct, mut through) = (Vec::new(), Vec::new());
    for (method, file) in &requests[..if place.is_s3() { 1 } else { 2 }] {
        direct.push(in_short(&place.ask(&place.login, method, file).await?));
        let host = way.host.as_deref().unwrap_or(&local);
        let answer = place
            .send(port.connect().await?, host, &place.login, method, file)
            .await?;
        if let Some(refusal) = refusal_in(&answer) {
            return Err(ClientError::Refused(refusal));
        }
        through.push(in_short(&answer));
    }
    Ok(Answers {
        direct: vec![direct.join(", ")],
        through: through.join(", "),
    })
}

/// The status, and the code of an error of S3.
pub(super) fn in_short(answer: &Response<Bytes>) -> String {
    let code = s3_code(answer).map(|code| format!(" ({code})"));
    format!("{}{}", answer.status(), code.unwrap_or_default())
}

impl<'u> Location<'u> {
    /// For a store of the file, whose job's login is unknown.
    pub(super) async fn as_stranger(url: &'u Endpoint) -> io::Result<Location<'u>> {
        let place = Location::without_login(url).await;
        place.map_err(|error| io::Error::other(format!("{} can't be asked: {error}", url.address())))
    }

    async fn without_login(url: &'u Endpoint) -> io::Result<Location<'u>> {
        let mut place = Location {
            url,
            path: url.login().place,
            anonymous: Response::default(),
            login: Login::Anonymous,
            is_dav: false,
            is_separate: false,
            neighbours: Vec::new(),
        };
        place.anonymous = place.read(&Login::Anonymous).await?;
        Ok(place)
    }

    async fn of(url: &'u Endpoint) -> io::Result<Location<'u>> {
        let mut place = Location::without_login(url).await?;
        place.login = Login::after(&place.anonymous, url)
            .await?
            .unwrap_or(Login::Anonymous);
        if let Login::S3(_) = place.login {
            let signed = place.read(&place.login).await?;
            place.login.learn_region(&signed);
        }
        Ok(place)
    }

    /// A file that doesn't exist has a short answer, and in S3 one that nothing else has.
    pub(super) async fn read(&self, login: &Login) -> io::Result<Response<Bytes>> {
        self.ask(login, "GET", MISSING_FILE).await
    }

    /// The same read with this `Host`.
    pub(super) async fn read_as(&self, host: &str, login: &Login) -> io::Result<Response<Bytes>> {
        self.send(connect(self.url).await?, host, login, "GET", MISSING_FILE)
            .await
    }

    pub(super) async fn ask(&self, login: &Login, method: &str, file: &str) -> io::Result<Response<Bytes>> {
        self.send(connect(self.url).await?, self.url.host(), login, method, file)
            .await
    }

    /// A read of this target at the server, outside the place.
    pub(super) async fn get(&self, login: &Login, target: &str) -> io::Result<Response<Bytes>> {
        let head = Head {
            method: "GET",
            host: self.url.host(),
            target,
            fields: &[],
        };
        login.ask(connect(self.url).await?, head, b"").await
    }

    async fn send(
        &self,
        stream: Stream,
        host: &str,
        login: &Login,
        method: &str,
        file: &str,
    ) -> io::Result<Response<Bytes>> {
        let head = Head {
            method,
            host,
            target: &format!("{}/{file}", encoded_path(&self.path)),
            fields: if method == "PROPFIND" {
                &[("depth", "0")]
            } else {
                &[]
            },
        };
        login.ask(stream, head, b"").await
    }

    /// For the trial. `host` is what the job has in `Host`, if that is not the local port.
    pub(super) fn way(&self, listener: &str, via: &str, host: Option<String>) -> TrialRead {
        TrialRead {
            listener: listener.into(),
            via: via.into(),
            store: self.url.clone(),
            host,
        }
    }

    /// The keys of a rule that say what it fences. `pattern` is its path, or the capture that stands for each first segment.
    pub(super) fn fence(&self, draft: &mut Draft, listener: &str, pattern: &str) -> Yaml {
        let name = match self.is_whole_server() {
            true => listener.to_owned(),
            false => format!("{listener}/{pattern}"),
        };
        let target = Target {
            url: self.url,
            server_id: None,
            is_s3: self.is_s3(),
            is_separate: self.is_separate,
            neighbours: &self.neighbours,
        };
        yaml! { resource: draft.resource(name, &target), token: yaml! { header: DEFAULT_HEADER } }
    }

    /// Whether it stands for all paths of a server, and these must have one resource.
    pub(super) fn is_whole_server(&self) -> bool {
        self.path.is_empty() && !self.is_separate
    }

    fn is_s3(&self) -> bool {
        is_of_s3(&self.anonymous)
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

    /// `kind` is `folder` or `bucket`.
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
