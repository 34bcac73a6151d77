//! The steps of an adoption. Each can be repeated.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::model::adoption::Stage;

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(crate) enum Step {
    Enter(Stage),
    StopStaticPod(String),
    /// Starts a unit with the interim settings.
    Start(String),
    TryFinalUnits,
    CheckCluster,
    CheckOriginals,
    TakeBackup,
    Prepare,
    SaveInterimSettings,
    ReadEverything,
    Register,
    RedirectKubelet,
    Label,
    ReplaceProxy,
    ConfirmHealth,
    RemoveProxyRules,
    RollBack,
    RemoveUnits,
    RestoreUpstream,
    RestoreProxy,
    RemoveTraces,
    ResumeOnEtcd,
    /// Enters [`Stage::Coordinating`] once no other rollout can start.
    PauseOthers,
    StopControlPlane,
    ConvertData,
    RetireEtcd,
    InstallData,
    JoinStore,
    StartControlPlane,
    UploadSettings,
    CompleteOthers,
    Conclude,
    IssueAddonCredentials,
    End,
    RestartAgent,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Self::Enter(stage) => &format!("record the stage {stage:?}"),
            Self::StopStaticPod(name) => &format!("stop the static pod {name}"),
            Self::Start(unit) => &format!("start {unit}"),
            Self::TryFinalUnits => "try the final units as their users",
            Self::CheckCluster => "check all nodes, and rehearse the conversion of etcd's data",
            Self::CheckOriginals => "read the copies of upstream's files",
            Self::TakeBackup => "take a backup",
            Self::Prepare => "publish the settings and issue credentials",
            Self::SaveInterimSettings => "record the node's settings",
            Self::ReadEverything => "read every built-in object",
            Self::Register => "add this node to the control nodes",
            Self::RedirectKubelet => "point the kubelet at the balancer",
            Self::Label => "label the Node as adopted",
            Self::ReplaceProxy => "replace kube-proxy",
            Self::ConfirmHealth => "confirm that the node stays healthy",
            Self::RemoveProxyRules => "remove the rules of upstream's kube-proxy",
            Self::RollBack => "return to upstream's components",
            Self::RemoveUnits => "stop Keelson's agent, control plane and kubelet",
            Self::RestoreUpstream => "start upstream's kubelet and control plane",
            Self::RestoreProxy => "start upstream's kube-proxy",
            Self::RemoveTraces => "remove Keelson's files and unused objects",
            Self::ResumeOnEtcd => "make sure that the API runs on etcd",
            Self::PauseOthers => "stop the other control planes",
            Self::StopControlPlane => "stop this node's control plane",
            Self::ConvertData => "convert a last snapshot of etcd",
            Self::RetireEtcd => "stop etcd and set its data aside",
            Self::InstallData => "give the converted data to kube-store",
            Self::JoinStore => "join the new store",
            Self::StartControlPlane => "start the control plane on kube-store",
            Self::UploadSettings => "replace kubeadm's ConfigMaps",
            Self::CompleteOthers => "finish on the other nodes",
            Self::Conclude => "delete upstream's kube-proxy and the adoption's objects",
            Self::IssueAddonCredentials => "issue the add-ons' kubeconfigs",
            Self::End => "delete the record of the adoption",
            Self::RestartAgent => "restart the agent",
        };
        f.write_str(text)
    }
}
