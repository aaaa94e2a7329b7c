//! The keys with which the store gets a job's requests.

use std::io;

use crate::clients::aws::{Keys, Source};
use crate::endpoint::Endpoint;
use crate::setup::draft::existing::Listener;
use crate::setup::draft::{Draft, Yaml, whole_path, yaml};

pub(super) enum Signer {
    /// The job's own signature stays.
    Job,
    GateWithKeys(KeyFiles),
    GateWithRole,
}

/// The paths of two files with keys.
pub(super) struct KeyFiles {
    pub access: String,
    pub secret: String,
}

impl Signer {
    /// The gate signs if it can check the job's `keys`. Also returns the value of `upstream.credentials`.
    pub fn add(
        draft: &mut Draft,
        listener: &str,
        keys: Option<&Keys>,
        store: &Endpoint,
    ) -> io::Result<(Signer, Option<Yaml>)> {
        let Some(keys) = keys else {
            return Ok((Signer::Job, None));
        };
        let (signer, source) = match draft.wishes.role.source() {
            Some(role) => {
                draft.steps.note(format!(
                    "{}: the job gets all rights of the gate's role, also for reads. So give that role the job's rights, and no others.",
                    store.address()
                ));
                draft.uses_role = true;
                (Signer::GateWithRole, keys_of_role(role)?)
            }
            None => {
                let files = KeyFiles::add(draft, listener, keys)?;
                let source = files.keys();
                (Signer::GateWithKeys(files), source)
            }
        };
        let own = yaml! { region: &*keys.region, host: store.host() }.and(source);
        Ok((signer, Some(yaml! { s3: own })))
    }

    /// That of a listener in the file.
    pub fn of(listener: &Listener) -> Signer {
        let own = &listener.upstream["credentials"]["s3"];
        let file = |key: &str| own[key].as_str().map(str::to_owned);
        match file("access_key_file").zip(file("secret_key_file")) {
            Some((access, secret)) => Signer::GateWithKeys(KeyFiles { access, secret }),
            None if own.is_object() => Signer::GateWithRole,
            None => Signer::Job,
        }
    }
}

fn keys_of_role(role: Source) -> io::Result<Yaml> {
    Ok(match role {
        Source::Process(words) => yaml! { credential_process: words },
        Source::WebIdentity(identity) => {
            let keys = yaml! {
                role_arn: identity.role_arn,
                token_file: whole_path(&identity.token_file)?,
                sts_url: identity.sts_url.to_string(),
                ca_file: identity.ca_file.as_deref().map(whole_path).transpose()?,
            };
            yaml! { web_identity: keys }
        }
    })
}

impl KeyFiles {
    pub fn add(draft: &mut Draft, name: &str, keys: &Keys) -> io::Result<KeyFiles> {
        Ok(KeyFiles {
            access: draft.secret(&format!("{name}-access-key"), keys.access_key())?,
            secret: draft.secret(&format!("{name}-secret-key"), keys.secret_key())?,
        })
    }

    pub fn keys(&self) -> Yaml {
        yaml! { access_key_file: &*self.access, secret_key_file: &*self.secret }
    }
}
