//! Finds the API server and the credentials where kubectl finds them. No error shows the text of a file.

use std::path::{Path, PathBuf};

use kube::Config;
use kube::config::{AuthInfo, Kubeconfig, KubeconfigError};

use crate::locks::variable;

/// Where the settings are. After the first [`Source::load`] it names one context, so that
/// `kubectl config use-context` can't move a client to another cluster.
pub(super) enum Source {
    /// The options of the URL.
    Options {
        kubeconfig: Option<PathBuf>,
        context: Option<String>,
    },
    Files {
        files: Vec<PathBuf>,
        context: String,
    },
    ServiceAccount,
}

impl Source {
    /// Reads the files. It connects to nothing and runs nothing.
    pub(super) fn load(&mut self) -> Result<Config, String> {
        match self {
            Source::Options { kubeconfig, context } => {
                *self = find(kubeconfig.as_deref(), context.as_deref())?;
                self.load()
            }
            Source::Files { files, context } => of_context(merged(files)?, context),
            Source::ServiceAccount => Config::incluster().map_err(|error| {
                format!(
                    "the pod's service account can't be used: {error}; set automountServiceAccountToken: true, or add \
                     ?kubeconfig=FILE to the URL"
                )
            }),
        }
    }
}

fn find(kubeconfig: Option<&Path>, context: Option<&str>) -> Result<Source, String> {
    let files: Vec<PathBuf> = match (kubeconfig, variable("KUBECONFIG"), variable("HOME")) {
        (Some(file), ..) => vec![file.into()],
        (None, Some(list), _) => std::env::split_paths(&list)
            .filter(|file| file.exists())
            .collect(),
        (None, None, home) => {
            let file = home.map(|home| Path::new(&home).join(".kube/config"));
            file.into_iter().filter(|file| file.exists()).collect()
        }
    };
    let all = merged(&files)?;
    let current = all.current_context.filter(|context| !context.is_empty());
    let is_in_pod = variable("KUBERNETES_SERVICE_HOST").is_some();
    match context.map(str::to_owned).or(current) {
        Some(context) if !files.is_empty() => Ok(Source::Files { files, context }),
        None if is_in_pod && kubeconfig.is_none() && all.clusters.is_empty() => Ok(Source::ServiceAccount),
        _ if files.is_empty() => Err(NONE.into()),
        _ => Err("the kubeconfig has no current context; add ?context=NAME to the URL".into()),
    }
}

fn merged(files: &[PathBuf]) -> Result<Kubeconfig, String> {
    files.iter().try_fold(Kubeconfig::default(), |all, file| {
        let merged = Kubeconfig::read_from(file).and_then(|next| all.merge(next));
        merged.map_err(|error| match error {
            KubeconfigError::ReadConfig(error, _) => {
                format!("the kubeconfig {} can't be read: {error}", file.display())
            }
            // The parser's message quotes lines of the file.
            _ => format!(
                "{} is no valid kubeconfig; `kubectl config view` says what is wrong",
                file.display()
            ),
        })
    })
}

fn of_context(mut all: Kubeconfig, context: &str) -> Result<Config, String> {
    let named = all.contexts.iter().find(|named| named.name == context);
    let Some(cluster) = named.and_then(|named| Some(&named.context.as_ref()?.cluster)) else {
        return Err(format!(
            "the kubeconfig has no context {context:?}; `kubectl config get-contexts` lists them"
        ));
    };
    let named = all.clusters.iter_mut().find(|named| named.name == *cluster);
    if let Some(cluster) = named.and_then(|named| named.cluster.as_mut()) {
        if cluster.proxy_url.as_ref().is_some_and(|url| !url.is_empty()) {
            return Err("the kubeconfig has a proxy-url, and fencegate uses no proxy; connect directly, or through `kubectl proxy`".into());
        }
        // Without one, `kube` reads HTTPS_PROXY and fails for a value that it doesn't understand.
        cluster.proxy_url = Some("unused".into());
    }
    all.current_context = Some(context.to_owned());
    let mut config = Config::try_from(all)
        .map_err(|error| format!("the kubeconfig's context {context:?} can't be used: {error}"))?;
    config.proxy_url = None;
    if config.cluster_url.scheme_str() != Some("https") {
        // Like kubectl, it sends no credentials without TLS.
        config.auth_info = AuthInfo::default();
    }
    let user = &mut config.auth_info;
    if let Some(cluster) = user.exec.as_mut().and_then(|plugin| plugin.cluster.as_mut()) {
        cluster.proxy_url = None;
    }
    if user
        .auth_provider
        .as_ref()
        .is_some_and(|provider| provider.name != "oidc")
    {
        return Err(
            "the kubeconfig's user has an auth-provider; use a credential plugin (exec) in its place".into(),
        );
    }
    Ok(config)
}

const NONE: &str = "there are no credentials for Kubernetes: no file in KUBECONFIG or at ~/.kube/config, and no service \
    account of a pod; set KUBECONFIG, or add ?kubeconfig=FILE to the URL";
