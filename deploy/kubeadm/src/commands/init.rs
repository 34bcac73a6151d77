//! `kubeadm init`: the phases that create the first control node.

use crate::model::cluster::Cluster;
use crate::phases::{self, Phase, Run, addons, certs, preflight, services, table, upload};

/// Every phase, in order.
pub const PHASES: &[Phase] = table! {
    "preflight" => preflight::run: "Run pre-flight checks",
    "certs/ca" => certs::generate: "Generate the cluster CA",
    "certs/apiserver" => certs::generate: "Generate the API server's serving certificate",
    "certs/apiserver-kubelet-client" => certs::generate: "Generate the API server's certificate for kubelets",
    "certs/front-proxy-ca" => certs::generate: "Generate the front proxy CA",
    "certs/front-proxy-client" => certs::generate: "Generate the front proxy's client certificate",
    "certs/etcd-ca" => certs::generate: "Generate the store's CA",
    "certs/etcd-server" => certs::generate: "Generate the store's serving certificate",
    "certs/etcd-peer" => certs::generate: "Generate the store's peer certificate",
    "certs/etcd-healthcheck-client" => certs::generate: "Generate a certificate for store health checks",
    "certs/apiserver-etcd-client" => certs::generate: "Generate the API server's certificate for the store",
    "certs/sa" => certs::service_account: "Generate the service account signing key",
    "kubeconfig/admin" => certs::kubeconfig: "Write admin.conf",
    "kubeconfig/super-admin" => certs::kubeconfig: "Write super-admin.conf",
    "kubeconfig/kubelet" => certs::kubeconfig: "Write kubelet.conf",
    "kubeconfig/controller-manager" => certs::kubeconfig: "Write controller-manager.conf",
    "kubeconfig/scheduler" => certs::kubeconfig: "Write scheduler.conf",
    "kubeconfig/kube-proxy" => certs::kubeconfig: "Write kube-proxy.conf",
    "kubeconfig/cluster-dns" => certs::kubeconfig: "Write cluster-dns.conf",
    "kubeconfig/network" => certs::kubeconfig: "Write network.conf",
    "etcd/local" => services::store: "Start the local store member",
    "control-plane/apiserver" => services::component: "Start the API server",
    "control-plane/controller-manager" => services::component: "Start the controller manager",
    "control-plane/scheduler" => services::component: "Start the scheduler",
    "kubelet-start" => services::kubelet: "Configure and start the kubelet",
    "wait-control-plane" => services::wait: "Wait for the API server",
    "upload-config/kubeadm" => upload::cluster_config: "Upload the cluster's configuration",
    "upload-config/kubelet" => upload::kubelet_config: "Upload the kubelets' configuration",
    "upload-certs" => upload::shared_keys: "Upload the shared keys, with --upload-certs",
    "mark-control-plane" => upload::mark: "Label and taint the node",
    "bootstrap-token" => upload::bootstrap: "Create the tokens and rules for joining",
    "kubelet-finalize/enable-client-cert-rotation" => services::agent: "Start automatic certificate renewal",
    "addon/coredns" => services::addon: "Start cluster DNS",
    "addon/kube-proxy" => services::addon: "Start kube-proxy",
    "addon/network" => services::addon: "Start the pod network",
    "addon/optional" => addons::enable: "Enable the optional add-ons",
    "show-join-command" => upload::show_join: "Print the join commands",
};

/// Disables the add-ons whose phases are skipped, so that nodes that join later leave them out too.
pub fn disable_skipped_addons(cluster: &mut Cluster, selected: &[&Phase]) {
    let skipped = |name| !selected.iter().any(|phase| phase.name == name);
    cluster.config.dns.disabled |= skipped("addon/coredns");
    cluster.config.proxy.disabled |= skipped("addon/kube-proxy");
    cluster.keelson.network.disabled |= skipped("addon/network");
}

/// Runs the selected phases. `whole` is false for `kubeadm init phase`.
pub async fn run(run: &mut Run, selected: &[&'static Phase], whole: bool) -> anyhow::Result<()> {
    let (checks, steps) = phases::split_preflight(selected);
    crate::render::units::check(&run.settings)?;
    run.execute(checks).await?;
    if run.options.dry_run {
        return run.preview(steps);
    }
    if !whole {
        return run.execute(steps).await;
    }
    run.record(Some("init"))?;
    run.execute(steps).await?;
    if steps.iter().any(|phase| phase.name == "etcd/local") {
        crate::operations::compression::enable(&run.settings);
    }
    run.record(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units_without(skip: &str) -> anyhow::Result<Vec<&'static str>> {
        let mut settings = crate::model::settings::tests::sample();
        settings.node.control_plane = false;
        disable_skipped_addons(
            &mut settings.cluster,
            &phases::select(PHASES, &[], &[skip.to_owned()])?,
        );
        Ok(crate::render::units::of(&settings)?
            .iter()
            .map(|unit| unit.name)
            .collect())
    }

    #[test]
    fn skipped_addons_get_no_unit() {
        let units = units_without("addon/kube-proxy").unwrap();
        assert!(!units.contains(&"kube-proxy") && units.contains(&"cluster-dns"));
        assert_eq!(
            units_without("addon").unwrap(),
            ["containerd", "keelson-balancer", "kubelet", "keelson-agent"]
        );
        assert_eq!(
            units_without("addon/proxy").unwrap_err().to_string(),
            "invalid phase name: addon/proxy"
        );
    }
}
