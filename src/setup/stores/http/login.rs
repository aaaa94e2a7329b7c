//! Finds out whether the gate can check the job's login at an HTTP store.

use std::io;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};

use crate::clients::http::{Login, PASSWORD};
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, Yaml, yaml};
use crate::setup::stores::location::Location;

/// The entries of `clients`. There are none unless the gate can check the login of each folder.
pub(super) async fn clients(
    draft: &mut Draft,
    listener: &str,
    folders: &[Location<'_>],
) -> io::Result<Vec<Yaml>> {
    let store = folders[0].url.address();
    if folders
        .iter()
        .any(|folder| matches!(folder.login, Login::Anonymous))
    {
        draft.steps.without_password.push(store.clone());
    }
    for folder in folders {
        if let Some(why) = obstacle(draft, folder).await? {
            draft.note_no_login(&store, &why);
            return Ok(Vec::new());
        }
    }
    let mut logins = Vec::new();
    for folder in folders {
        if let Login::Password { user, password } = &folder.login
            && !logins.contains(&(user, password))
        {
            logins.push((user, password));
        }
    }
    let client = |(user, password): (&Option<String>, &String)| {
        let file = draft.secret(&format!("{listener}-job-password"), password)?;
        draft.note_login();
        Ok(match user {
            Some(user) => yaml! { name: "job", basic: yaml! { username: &**user, password_file: file } },
            None => yaml! { name: "job", bearer: yaml! { token_file: file } },
        })
    };
    logins.into_iter().map(client).collect()
}

/// Whether a listener of the file asks the right site, and takes the logins of these folders.
pub(super) fn is_taken_by(listener: &Listener, folders: &[Location<'_>]) -> bool {
    let clients = listener.clients.as_array().map(Vec::as_slice).unwrap_or_default();
    let is_taken = |folder: &Location<'_>| match &folder.login {
        Login::Password { user, password } => clients.iter().any(|client| {
            let file = client["basic"]["password_file"]
                .as_str()
                .or(client["bearer"]["token_file"].as_str());
            let known = file.and_then(|file| std::fs::read_to_string(file).ok());
            client["basic"]["username"].as_str() == user.as_deref()
                && known.is_some_and(|known| known.trim() == password)
        }),
        Login::Anonymous | Login::S3(_) => clients.is_empty(),
    };
    let url = folders[0].url;
    listener.has_url_of(url) && listener.upstream["host"] == url.host() && folders.iter().all(is_taken)
}

/// Why the gate can't check the login for this folder.
async fn obstacle(draft: &mut Draft, folder: &Location<'_>) -> io::Result<Option<String>> {
    let Login::Password { user, password } = &folder.login else {
        // A second run could not replace the service's configuration, which would check no login.
        if draft.wishes.is_for_unit && folder.anonymous.status() == 401 && folder.url.login().user.is_some() {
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
    let answer = folder.read(&folder.login).await?;
    if answer.status() == 401 {
        let challenges = answer.headers().get_all("www-authenticate").iter();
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
    // Either all hosts may read, or the store trusts this one. No read tells which, and the gate checks the login anyway.
    if answer.status() == folder.anonymous.status() {
        draft.steps.note(format!(
            "{}: the store lets this host read without a login, so init could not test the job's.",
            folder.url.address()
        ));
    }
    Ok(None)
}

/// Whether this is a JSON Web Token with an end.
fn expires(token: &str) -> bool {
    let claims = token
        .split('.')
        .nth(1)
        .and_then(|claims| BASE64_URL_SAFE_NO_PAD.decode(claims).ok());
    let claims = claims.and_then(|claims| serde_json::from_slice::<serde_json::Value>(&claims).ok());
    claims.is_some_and(|claims| claims.get("exp").is_some())
}
