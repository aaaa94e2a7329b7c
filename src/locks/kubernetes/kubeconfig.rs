//! Parses and merges kubeconfig files, but only the keys that fencegate uses. As for kubectl, an empty string is the
//! same as a missing key. The files contain secrets, so their types have no `Debug`, and no error shows their text.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Deserializer, de};
use serde_json::Value;

use super::yaml;
use crate::base::encoding::text_of;

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct Kubeconfig {
    pub(super) clusters: Vec<KubeconfigEntry>,
    pub(super) users: Vec<KubeconfigEntry>,
    pub(super) contexts: Vec<KubeconfigEntry>,
    pub(super) current_context: String,
}

/// An entry of any list in a kubeconfig. It has a name and one of the other keys.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KubeconfigEntry {
    pub(super) name: String,
    pub(super) cluster: KubeconfigCluster,
    pub(super) user: KubeconfigUser,
    pub(super) context: KubeconfigContext,
    pub(super) extension: Value,
    pub(super) value: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct KubeconfigContext {
    pub(super) cluster: String,
    pub(super) user: String,
    pub(super) namespace: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct KubeconfigCluster {
    pub(super) server: String,
    pub(super) certificate_authority: String,
    pub(super) certificate_authority_data: String,
    pub(super) tls_server_name: String,
    #[serde(deserialize_with = "boolean")]
    pub(super) insecure_skip_tls_verify: bool,
    pub(super) proxy_url: String,
    pub(super) extensions: Vec<KubeconfigEntry>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub(super) struct KubeconfigUser {
    pub(super) token: String,
    #[serde(rename = "tokenFile")]
    pub(super) token_file: String,
    pub(super) username: String,
    pub(super) password: String,
    pub(super) client_certificate: String,
    pub(super) client_certificate_data: String,
    pub(super) client_key: String,
    pub(super) client_key_data: String,
    pub(super) r#as: String,
    pub(super) as_uid: String,
    pub(super) as_groups: Vec<String>,
    pub(super) as_user_extra: BTreeMap<String, Vec<String>>,
    pub(super) auth_provider: Value,
    pub(super) exec: Option<ExecConfig>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ExecConfig {
    pub(super) api_version: String,
    pub(super) command: String,
    pub(super) args: Vec<String>,
    pub(super) env: Vec<KubeconfigEntry>,
    #[serde(deserialize_with = "boolean")]
    pub(super) provide_cluster_info: bool,
}

/// Why a kubeconfig file can't be used. No variant shows the file's text.
#[derive(Debug, thiserror::Error)]
pub(super) enum KubeconfigError {
    #[error("the kubeconfig {file} can't be read: {error}")]
    Unreadable { file: PathBuf, error: io::Error },
    #[error("{file} is no valid kubeconfig; `kubectl config view` says what is wrong")]
    Invalid { file: PathBuf },
}

/// Why a certificate or a key can't be read. `key` is the name of the setting, such as `client-key`.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataOrFileError {
    #[error("the {key} {file} can't be read: {error}")]
    Unreadable {
        key: &'static str,
        file: String,
        error: io::Error,
    },
    /// The decoder's error is left out, because it shows a byte of the secret.
    #[error("{key}-data is not base64")]
    NotBase64 { key: &'static str },
}

impl Kubeconfig {
    /// Reads and merges the files. The first current context wins, and so does the first entry of each name.
    pub(super) fn read(files: &[PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
        let mut all = Kubeconfig::default();
        for file in files {
            let bytes = fs::read(file).map_err(|error| KubeconfigError::Unreadable {
                file: file.clone(),
                error,
            })?;
            all.add(&bytes, file)
                .ok_or_else(|| KubeconfigError::Invalid { file: file.clone() })?;
        }
        Ok(all)
    }

    /// Merges one file, and resolves its relative paths against its folder. `None` if the file is invalid.
    fn add(&mut self, bytes: &[u8], file: &Path) -> Option<()> {
        let folder = file.parent()?;
        for document in yaml::documents(&text_of(bytes)?)? {
            let mut next = Option::<Kubeconfig>::deserialize(&document)
                .ok()?
                .unwrap_or_default();
            for KubeconfigEntry { cluster, user, .. } in next.clusters.iter_mut().chain(&mut next.users) {
                let program = user.exec.as_mut().map(|exec| &mut exec.command);
                let mut paths = vec![&mut cluster.certificate_authority, &mut user.token_file];
                paths.extend([&mut user.client_certificate, &mut user.client_key]);
                paths.extend(program.filter(|program| program.contains('/')));
                for path in paths.into_iter().filter(|path| !path.is_empty()) {
                    *path = folder.join(&path).display().to_string();
                }
            }
            self.clusters.append(&mut next.clusters);
            self.users.append(&mut next.users);
            self.contexts.append(&mut next.contexts);
            if self.current_context.is_empty() {
                self.current_context = next.current_context;
            }
        }
        Some(())
    }
}

/// Reads a value that is given inline or as a file, as by `client-key-data` or `client-key`. `None` if neither is set.
pub(super) fn data_or_file(
    key: &'static str,
    data: &str,
    file: &str,
) -> Result<Option<Vec<u8>>, DataOrFileError> {
    let bytes = match (data, file) {
        ("", "") => return Ok(None),
        ("", file) => fs::read(file).map_err(|error| DataOrFileError::Unreadable {
            key,
            file: file.to_owned(),
            error,
        }),
        (data, _) => BASE64_STANDARD
            .decode(data.replace(['\r', '\n'], ""))
            .map_err(|_| DataOrFileError::NotBase64 { key }),
    };
    bytes.map(Some)
}

/// Parses a boolean of YAML 1.1. The YAML reader delivers it as a string.
fn boolean<'d, D: Deserializer<'d>>(word: D) -> Result<bool, D::Error> {
    match &*String::deserialize(word)?.to_ascii_lowercase() {
        "true" | "yes" | "y" | "on" => Ok(true),
        "false" | "no" | "n" | "off" | "" => Ok(false),
        _ => Err(de::Error::custom("neither true nor false")),
    }
}
