//! A folder or a bucket that `init` looks at. The server's answer shows which of them it is.

use std::io;

use bytes::Bytes;
use hyper::Response;

use super::drafting::check_store;
use crate::base::percent::encoded_path;
use crate::clients::connect;
use crate::clients::http::{Head, Login, field, is_of_s3};
use crate::endpoint::Endpoint;
use crate::hold::DEFAULT_HEADER;
use crate::setup::draft::{Draft, Yaml, yaml};

pub(super) struct Location<'u> {
    pub url: &'u Endpoint,
    /// Decoded, and without slashes at its ends.
    pub path: String,
    /// The answer to a read without a login.
    pub anonymous: Response<Bytes>,
    pub login: Login,
}

/// Sorts the URLs into those of S3, and the others.
pub(super) async fn look<'u>(urls: &[&'u Endpoint]) -> io::Result<(Vec<Location<'u>>, Vec<Location<'u>>)> {
    let mut places = Vec::new();
    for url in urls {
        let given = url.login();
        check_store(url, &(encoded_path(&given.place) + "/")).await?;
        let mut place = Location {
            url,
            path: given.place,
            anonymous: Response::default(),
            login: Login::Anonymous,
        };
        place.anonymous = place.read(&Login::Anonymous).await?;
        place.login = Login::after(&place.anonymous, url)
            .await?
            .unwrap_or(Login::Anonymous);
        if let Login::S3(_) = place.login {
            let signed = place.read(&place.login).await?;
            place.login.learn_region(&signed);
        }
        places.push(place);
    }
    Ok(places.into_iter().partition(|place| is_of_s3(&place.anonymous)))
}

impl Location<'_> {
    /// A file that doesn't exist has a short answer, and in S3 one that nothing else has.
    pub(super) async fn read(&self, login: &Login) -> io::Result<Response<Bytes>> {
        self.ask(login, "GET", "fencegate-init").await
    }

    pub(super) async fn ask(&self, login: &Login, method: &str, file: &str) -> io::Result<Response<Bytes>> {
        let head = Head {
            method,
            host: self.url.host(),
            target: &format!("{}/{file}", encoded_path(&self.path)),
            fields: if method == "PROPFIND" {
                &[("depth", "0")]
            } else {
                &[]
            },
        };
        login.ask(connect(self.url).await?, head, b"").await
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
            "" => format!(
                "a fence for each {kind}. Put the job's in place of {} below",
                kind.to_uppercase()
            ),
            path => format!("the {kind} {path}"),
        }
    }
}

pub(super) fn fence(draft: &mut Draft, listener: &str, pattern: &str) -> Yaml {
    yaml! { resource: draft.resource(format!("{listener}/{pattern}"), None), token: yaml! { header: DEFAULT_HEADER } }
}
