//! Client configuration from a kubeconfig, `--master` or the pod's service account.

use std::path::{Path, PathBuf};

use keelson_base::kubeconfig::{self, Kubeconfig};
use kube::config::{AuthInfo, KubeConfigOptions};
use serde_json::json;

use crate::ConnectError;

/// The key in `AuthInfo::other` that records the kubeconfig's path, so that a renewed embedded certificate is picked up.
const SOURCE: &str = "keelson-kubeconfig";

/// The configuration that `connect` uses. It may be changed and passed to `connect_config`.
pub async fn load_config(kubeconfig: Option<&Path>) -> Result<kube::Config, ConnectError> {
    let Some(path) = kubeconfig else {
        return kube::Config::incluster().map_err(|e| ConnectError::InCluster(Box::new(e)));
    };
    let Kubeconfig {
        cluster,
        mut user,
        namespace,
    } = read(path)?;
    if cluster.proxy_url.is_some() {
        tracing::warn!(path = %path.display(), "proxy-url has no effect here: connections are direct");
    }
    user.other
        .insert(SOURCE.to_owned(), path.to_string_lossy().into());
    let file = serde_json::from_value(json!({
        "current-context": "current",
        "contexts": [{"name": "current", "context": {"cluster": "current", "user": "current", "namespace": namespace}}],
        "clusters": [{"name": "current", "cluster": cluster}],
        "users": [{"name": "current", "user": user}],
    }))
    .map_err(|error| invalid(path, error))?;
    let config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await;
    config.map_err(|source| ConnectError::Kubeconfig {
        path: path.to_owned(),
        source: Box::new(source),
    })
}

/// The configuration for `--kubeconfig` and `--master`. The latter overrides the kubeconfig's server, or is used alone.
pub async fn load_config_at(
    kubeconfig: Option<&Path>,
    master: Option<&str>,
) -> Result<kube::Config, ConnectError> {
    let Some(master) = master else {
        return load_config(kubeconfig).await;
    };
    let url =
        |scheme| kubeconfig::server_url(master, scheme).map_err(|_| ConnectError::Address(master.to_owned()));
    if kubeconfig.is_none() {
        return Ok(kube::Config::new(url("http")?));
    }
    let mut config = load_config(kubeconfig).await?;
    config.cluster_url = url("https")?;
    Ok(config)
}

/// The files whose change means that the client certificate was renewed.
pub(crate) fn certificate_files(auth: &AuthInfo) -> Vec<PathBuf> {
    let files = [
        auth.client_certificate.as_deref(),
        auth.client_key.as_deref(),
        embedding_file(auth),
    ];
    files.into_iter().flatten().map(PathBuf::from).collect()
}

/// Returns `config` with the certificate that its kubeconfig holds now.
pub(crate) fn with_current_certificate(config: &kube::Config) -> Result<kube::Config, ConnectError> {
    let mut config = config.clone();
    if let Some(path) = embedding_file(&config.auth_info).map(Path::new) {
        config.auth_info =
            serde_json::from_value(json!(read(path)?.user)).map_err(|error| invalid(path, error))?;
    }
    Ok(config)
}

fn embedding_file(auth: &AuthInfo) -> Option<&str> {
    auth.client_certificate_data.as_ref()?;
    auth.other.get(SOURCE)?.as_str()
}

fn read(path: &Path) -> Result<Kubeconfig, ConnectError> {
    Kubeconfig::load(path).map_err(|error| invalid(path, error))
}

fn invalid(path: &Path, error: impl std::error::Error + Send + Sync + 'static) -> ConnectError {
    ConnectError::InvalidKubeconfig {
        path: path.to_owned(),
        source: Box::new(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path, certificate: &str) {
        let text = format!(
            "clusters: [{{name: c, cluster: {{server: '127.0.0.1:1'}}}}]\ncurrent-context: x\n\
             users: [{{name: u, user: {{client-certificate-data: {certificate}, as: alice}}}}]\n\
             contexts: [{{name: x, context: {{cluster: c, user: u, namespace: team}}}}]\n"
        );
        std::fs::write(path, text).unwrap();
    }

    #[tokio::test]
    async fn follows_a_renewed_embedded_certificate() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.path(), "b2xk");
        let mut config = load_config(Some(file.path())).await.unwrap();
        assert_eq!(config.default_namespace, "team");
        assert_eq!(config.auth_info.impersonate.as_deref(), Some("alice"));
        assert_eq!(certificate_files(&config.auth_info), [file.path()]);

        write(file.path(), "bmV3");
        let certificate = |config: &kube::Config| {
            with_current_certificate(config)
                .unwrap()
                .auth_info
                .client_certificate_data
        };
        assert_eq!(certificate(&config).as_deref(), Some("bmV3"));

        // A caller that dropped the certificate in order to use tokens must not get it back.
        config.auth_info.client_certificate_data = None;
        assert_eq!(certificate(&config), None);
    }
}
