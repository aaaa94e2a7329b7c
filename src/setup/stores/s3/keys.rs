//! The S3 keys in a listener's configuration, for `init` and `lock-down`. The gate checks requests against the keys of
//! the job (the user's program). It signs its own requests to the store with keys from files, or with those of a role.

use std::io;

use serde_json::Value;

use crate::clients::aws::{RoleSource, S3Keys};
use crate::endpoint::Endpoint;
use crate::report::is_copied_user;
use crate::setup::draft::existing::ExistingListener;
use crate::setup::draft::{ConfigDraft, Yaml, absolute_path, yaml};
use crate::setup::stores::drafting::read_secret_file;

/// The paths of the files with an access key and its secret key.
#[derive(Clone)]
pub(super) struct KeyFiles {
    pub(crate) access: String,
    pub(crate) secret: String,
}

/// The value of `upstream.credentials`. `files` have the gate's keys. With `None`, the gate uses the options' role.
pub(super) fn credentials(
    draft: &mut ConfigDraft,
    files: Option<&KeyFiles>,
    keys: &S3Keys,
    store: &Endpoint,
) -> io::Result<Yaml> {
    let source = match (files, draft.options.role.source()) {
        (Some(files), _) => files.keys(),
        (None, role) => {
            draft.steps.add_risk(format!(
                "{}: the job gets all rights of the gate's role, also for reads. Keep them the same as the job's.",
                store.address()
            ));
            draft.uses_role = true;
            keys_of_role(role.expect("only a gate with a role has no files"))?
        }
    };
    Ok(yaml! { s3: yaml! { region: &*keys.region, host: store.host() }.and(source) })
}

/// The gate's user at the store, if a lock-down has made it with a copy of the job's rights.
pub(super) fn copied_user(listener: &ExistingListener) -> Option<String> {
    let user = read_secret_file(&KeyFiles::of_gate(listener)?.access).ok()?;
    is_copied_user(&user).then_some(user)
}

fn keys_of_role(role: RoleSource) -> io::Result<Yaml> {
    Ok(match role {
        RoleSource::Process(words) => yaml! { credential_process: words },
        RoleSource::WebIdentity(identity) => {
            let keys = yaml! {
                role_arn: identity.role_arn,
                token_file: absolute_path(&identity.token_file)?,
                sts_url: identity.sts_url.to_string(),
                ca_file: identity.ca_file.as_deref().map(absolute_path).transpose()?,
            };
            yaml! { web_identity: keys }
        }
    })
}

impl KeyFiles {
    pub(crate) fn add(draft: &mut ConfigDraft, name: &str, keys: &S3Keys) -> io::Result<KeyFiles> {
        Ok(KeyFiles {
            access: draft.add_secret(&format!("{name}-access-key"), keys.access_key())?,
            secret: draft.add_secret(&format!("{name}-secret-key"), keys.secret_key())?,
        })
    }

    /// The files with the gate's own keys. `None` if the gate doesn't sign, or has a role.
    pub(crate) fn of_gate(listener: &ExistingListener) -> Option<KeyFiles> {
        KeyFiles::read(&listener.upstream["credentials"]["s3"])
    }

    /// The key files of each client that may write.
    pub(crate) fn of_clients(listener: &ExistingListener) -> impl Iterator<Item = KeyFiles> {
        listener
            .writers()
            .filter_map(|client| KeyFiles::read(&client["s3"]))
    }

    fn read(keys: &Value) -> Option<KeyFiles> {
        Some(KeyFiles {
            access: keys["access_key_file"].as_str()?.into(),
            secret: keys["secret_key_file"].as_str()?.into(),
        })
    }

    /// Whether a client of the listener has these very files, also through a symbolic link.
    pub(crate) fn are_shared_with_client(&self, listener: &ExistingListener) -> bool {
        let real =
            |files: &KeyFiles| [&files.access, &files.secret].map(|path| std::fs::canonicalize(path).ok());
        KeyFiles::of_clients(listener).any(|files| real(&files) == real(self))
    }

    pub(crate) fn keys(&self) -> Yaml {
        yaml! { access_key_file: &*self.access, secret_key_file: &*self.secret }
    }
}
