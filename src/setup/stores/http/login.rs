//! Finds out for `fencegate init` whether the gate can check the login of the job (the user's program) for an HTTP
//! store. If it can, this file builds the listener's key `clients`. Without that check, every program on the job's
//! hosts could send a high token, and so shut out the real lock holder.

use std::io;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

use crate::clients::http::{HttpStoreLogin, PASSWORD};
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, Yaml, yaml};
use crate::setup::stores::location::HttpLocation;

/// The entries of the listener's `clients`. The list is empty unless the gate can check the login of each folder.
pub(super) async fn clients(
    draft: &mut ConfigDraft,
    listener: &str,
    folders: &[HttpLocation<'_>],
) -> io::Result<Vec<Yaml>> {
    let store = folders[0].url.address();
    if folders
        .iter()
        .any(|folder| matches!(folder.login, HttpStoreLogin::Anonymous))
    {
        draft.steps.without_password.push(store.clone());
    }
    for folder in folders {
        if let Some(why) = why_login_is_unchecked(draft, folder).await? {
            draft.add_no_login_risk(&store, &why);
            return Ok(Vec::new());
        }
    }
    let mut logins = Vec::new();
    for folder in folders {
        if let HttpStoreLogin::Password { user, password } = &folder.login
            && !logins.contains(&(user, password))
        {
            logins.push((user, password));
        }
    }
    let client = |(user, password): (&Option<String>, &String)| {
        let file = draft.add_secret(&format!("{listener}-job-password"), password)?;
        draft.add_login_risk();
        Ok(match user {
            Some(user) => yaml! { name: "job", basic: yaml! { username: &**user, password_file: file } },
            None => yaml! { name: "job", bearer: yaml! { token_file: file } },
        })
    };
    logins.into_iter().map(client).collect()
}

/// Whether an existing listener leads to the site of these folders, and accepts their logins.
pub(super) fn is_accepted_by(listener: &ExistingListener, folders: &[HttpLocation<'_>]) -> bool {
    let clients = listener.clients.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_taken = |folder: &HttpLocation<'_>| match &folder.login {
        HttpStoreLogin::Password { user, password } => clients.iter().any(|client| {
            let file = client["basic"]["password_file"]
                .as_str()
                .or(client["bearer"]["token_file"].as_str());
            let known = file.and_then(|file| std::fs::read_to_string(file).ok());
            client["basic"]["username"].as_str() == user.as_deref()
                && known.is_some_and(|known| known.trim() == password)
        }),
        HttpStoreLogin::Anonymous | HttpStoreLogin::S3(_) => clients.is_empty(),
    };
    let url = folders[0].url;
    listener.has_url_of(url) && listener.upstream["host"] == url.host() && folders.iter().all(is_taken)
}

/// The reason why the gate can't check the login for this folder. `None` if it can.
async fn why_login_is_unchecked(
    draft: &mut ConfigDraft,
    folder: &HttpLocation<'_>,
) -> io::Result<Option<String>> {
    let HttpStoreLogin::Password { user, password } = &folder.login else {
        // With `--service` this is an error. The configuration would check no login, and a second run of `init` can't
        // replace that configuration.
        if draft.options.is_for_unit && folder.anonymous.status() == 401 && folder.url.login().user.is_some()
        {
            return Err(io::Error::other(format!(
                "the store asks for a login, and init has found no password; put it into {PASSWORD}. If the job logs in \
                 without one, leave the user out of the URL"
            )));
        }
        return Ok(Some(format!("init has found none in the URL or in {PASSWORD}")));
    };
    if user.is_none() && expires(password) {
        return Ok(Some("the job's token expires".into()));
    }
    let response = folder.read(&folder.login).await?;
    if response.status() == 401 {
        let challenges = response.headers().get_all("www-authenticate").iter();
        let challenges: String = challenges
            .flat_map(|value| value.to_str())
            .map(str::to_lowercase)
            .collect();
        return match challenges.is_empty() || challenges.contains("basic") || challenges.contains("bearer") {
            true => Err(io::Error::other(format!(
                "the store refuses the job's login; put its user into the URL, and its password into {PASSWORD}"
            ))),
            false => Ok(Some("the store takes neither Basic nor Bearer".into())),
        };
    }
    // Either all hosts may read, or the store trusts this host. No read can tell these cases apart, and the gate
    // checks the login in both.
    if response.status() == folder.anonymous.status() {
        draft.steps.add_note(format!(
            "{}: the store lets this host read without a login, so init could not test the job's.",
            folder.url.address()
        ));
    }
    Ok(None)
}

/// Whether this is a JSON Web Token with an expiry time.
fn expires(token: &str) -> bool {
    let claims = token
        .split('.')
        .nth(1)
        .and_then(|claims| BASE64_URL_SAFE_NO_PAD.decode(claims).ok());
    let claims = claims.and_then(|claims| serde_json::from_slice::<serde_json::Value>(&claims).ok());
    claims.is_some_and(|claims| claims.get("exp").is_some())
}
