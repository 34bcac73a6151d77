//! Phases that write API objects: configuration, node roles, and what joining machines need.

use std::time::Duration;

use anyhow::Context;
use k8s_openapi::api::core::v1::{Node, Taint};
use kube::api::{Api, Patch, PatchParams};
use kube::{Client, ResourceExt};
use serde_json::{Value, json};

use super::Run;
use crate::certificates::pki;
use crate::io::files;
use crate::io::output::say;
use crate::model::layout::Layout;
pub(crate) use crate::model::owned::CONTROL_PLANE_ROLE;
use crate::model::owned::NO_LOAD_BALANCERS;
use crate::model::sealing::Key;
use crate::model::settings::Settings;
use crate::operations::{api, cluster, identity, tokens, versions};
use crate::render::{objects, rbac};

/// A client with this node's own identity. Starts the API server first if `wait-control-plane` was skipped.
pub async fn admin(run: &mut Run) -> anyhow::Result<Client> {
    if run.queued.contains(&"kube-apiserver") {
        super::services::wait(run, "").await?;
    }
    identity::establish(&run.settings).await?;
    api::admin(&run.settings).await
}

pub async fn cluster_config(run: &mut Run, _: &str) -> anyhow::Result<()> {
    say(
        "upload-config",
        "Storing the configuration used in ConfigMap \"kubeadm-config\" in the \"kube-system\" Namespace",
    );
    let (client, settings) = (admin(run).await?, &run.settings);
    identity::warn_if_external(settings);
    let stored = cluster::config_maps(&client).get_opt("kubeadm-config").await?;
    if stored
        .and_then(|stored| stored.data)
        .is_some_and(|data| !data.contains_key("KeelsonConfiguration"))
    {
        // A cluster made by 0.1 does not get the default add-ons.
        crate::operations::addons::selection::record(&client, &[], true).await?;
    }
    api::maintain(&client, &[rbac::admins(), rbac::kubelet_client()]).await?;
    api::maintain(&client, &rbac::configuration_rules()).await?;
    cluster::register(&client, &settings.node.name, settings.api_address()).await?;
    versions::upload(&client, &settings.cluster, &settings.endpoint()).await?;
    // The cluster now has the values of this run. An upgrade writes the list again when it commits.
    files::remove_file(&crate::model::local_settings::path(&settings.layout))
}

pub async fn kubelet_config(run: &mut Run, _: &str) -> anyhow::Result<()> {
    say(
        "kubelet",
        "Creating a ConfigMap \"kubelet-config\" in namespace kube-system",
    );
    let standard = Settings {
        layout: Layout::default(),
        ..run.settings.clone()
    };
    api::ensure(
        &admin(run).await?,
        &objects::kubelet_config_map(&objects::kubelet_configuration(&standard)?),
    )
    .await
}

pub async fn shared_keys(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    if !run.options.upload_certs {
        say(phase, "Skipping phase. Please see --upload-certs");
        return Ok(());
    }
    say(
        phase,
        "Storing the certificates in Secret \"kubeadm-certs\" in the \"kube-system\" Namespace",
    );
    let key = run
        .options
        .certificate_key
        .get_or_insert_with(Key::generate)
        .clone();
    crate::operations::shared_keys::upload(&admin(run).await?, &run.settings, &key).await?;
    if !run.options.hide_key {
        say(phase, format!("Using certificate key:\n{}", key.reveal()));
    }
    Ok(())
}

/// Labels and taints a control node, keeping the taints it already has.
pub async fn mark(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    let (client, node) = (admin(run).await?, &run.settings.node);
    say(phase, format!("Marking the node {} as control-plane", node.name));
    api::wait_registered(&client, &run.settings).await?;
    identity::warn_if_revoked(&client, &run.settings.layout).await;
    let (nodes, keeps_marks) = (Api::<Node>::all(client), run.keeps_marks);
    let update = async || {
        let current = nodes.get(&node.name).await?;
        if let Some(patch) = marks_patch(current, node.taints.as_deref(), keeps_marks) {
            nodes
                .patch(&node.name, &PatchParams::default(), &Patch::Merge(patch))
                .await?;
        }
        anyhow::Ok(())
    };
    api::retry(Duration::from_secs(60), update)
        .await
        .context("update the Node")
}

fn marks_patch(current: Node, configured: Option<&[Taint]>, keeps_marks: bool) -> Option<Value> {
    if keeps_marks && current.labels().contains_key(CONTROL_PLANE_ROLE) {
        return None;
    }
    let default = [Taint {
        key: CONTROL_PLANE_ROLE.to_owned(),
        effect: "NoSchedule".to_owned(),
        ..Taint::default()
    }];
    let wanted = configured.unwrap_or(&default);
    let mut taints = current.spec.and_then(|spec| spec.taints).unwrap_or_default();
    taints.retain(|old| {
        !wanted
            .iter()
            .any(|new| new.key == old.key && new.effect == old.effect)
    });
    taints.extend_from_slice(wanted);
    let labels = json!({CONTROL_PLANE_ROLE: "", NO_LOAD_BALANCERS: ""});
    let version = current.metadata.resource_version;
    Some(json!({"metadata": {"labels": labels, "resourceVersion": version}, "spec": {"taints": taints}}))
}

/// Creates the tokens, the rules for joining machines, and `cluster-info`.
pub async fn bootstrap(run: &mut Run, phase: &str) -> anyhow::Result<()> {
    let client = admin(run).await?;
    for (token, terms) in &run.options.tokens {
        if !run.options.hide_token {
            say(phase, format!("Using token: {}", token.reveal()));
        }
        api::ensure(
            &client,
            &tokens::secret_object(token, terms, jiff::Timestamp::now()),
        )
        .await?;
    }
    say(
        phase,
        "Configuring bootstrap tokens, cluster-info ConfigMap, RBAC Roles",
    );
    api::maintain(&client, &rbac::bootstrap_rules()).await?;
    let ca = files::read(&run.settings.layout.pki_file("ca.crt"))?;
    api::maintain(&client, &[objects::cluster_info(&run.settings, &ca)]).await
}

pub async fn show_join(run: &mut Run, _: &str) -> anyhow::Result<()> {
    run.start_queued()?;
    let (options, layout) = (&run.options, &run.settings.layout);
    let shown = |secret: String, hide| {
        if hide {
            "<value withheld>".to_owned()
        } else {
            secret
        }
    };
    let (token, _) = options.tokens.first().context("there is no bootstrap token")?;
    let join = join_command(
        &run.settings.endpoint(),
        &shown(token.reveal(), options.hide_token),
        &layout.pki_file("ca.crt"),
    )?
    .replace(" --discovery", " \\\n\t--discovery");
    println!(
        "\nYour Kubernetes control-plane has initialized successfully!\n\n\
         To start using your cluster, you need to run the following as a regular user:\n\n  \
         mkdir -p $HOME/.kube\n  sudo cp -i {conf} $HOME/.kube/config\n  \
         sudo chown $(id -u):$(id -g) $HOME/.kube/config\n\n\
         Alternatively, if you are the root user, you can run:\n\n  export KUBECONFIG={conf}\n",
        conf = layout.conf("admin").display(),
    );
    let network = if run.settings.cluster.keelson.network.disabled {
        "You should now deploy a pod network to the cluster."
    } else {
        "The pod network is included; do not install another."
    };
    println!(
        "{network}\nThe components run as services of the host, not in containers.\n\
         Run 'kubeadm status' to see them and their health.\n"
    );
    if let Some(key) = options.certificate_key.as_ref().filter(|_| options.upload_certs) {
        println!(
            "To add a control node within the next two hours, run the following on it as root:\n\n  \
             {join}\\\n\t--control-plane --certificate-key {}\n\n\
             The certificate key gives access to the cluster's CA keys. Keep it secret.\n",
            shown(key.reveal(), options.hide_key),
        );
    }
    println!(
        "Then you can join any number of worker nodes by running the following on each as root:\n\n{join}"
    );
    if let Some(warning) = crate::operations::discovery::join_warning(&run.settings.cluster) {
        crate::io::output::warn(warning);
    }
    Ok(())
}

/// `kubeadm join ...` with the token and the CA's pin.
pub fn join_command(endpoint: &str, token: &str, ca: &std::path::Path) -> anyhow::Result<String> {
    join_command_with(endpoint, token, files::read(ca)?.as_ref())
}

/// The same with the CA's certificate in PEM.
pub(crate) fn join_command_with(endpoint: &str, token: &str, ca: &[u8]) -> anyhow::Result<String> {
    let hash = pki::spki_hash(pem::parse(ca).context("parse the cluster's CA")?.contents())?;
    Ok(format!(
        "kubeadm join {endpoint} --token {token} --discovery-token-ca-cert-hash {hash} "
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_does_not_taint_a_control_node_again() {
        let node = |label: &str| -> Node {
            serde_json::from_value(json!({"metadata": {"labels": {label: ""}}})).unwrap()
        };
        assert_eq!(marks_patch(node(CONTROL_PLANE_ROLE), None, true), None);
        for (label, keeps_marks) in [("other", true), (CONTROL_PLANE_ROLE, false)] {
            let patch = marks_patch(node(label), None, keeps_marks).unwrap();
            assert_eq!(patch["spec"]["taints"][0]["key"], CONTROL_PLANE_ROLE);
        }
    }
}
