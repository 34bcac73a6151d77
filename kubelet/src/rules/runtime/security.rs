//! Security settings of sandboxes and containers: users, capabilities, seccomp, namespaces, masked paths.

use crate::rules::pod::{self, Kind};
use k8s_openapi::api::core::v1::{
    AppArmorProfile, Container, Pod, PodSecurityContext, SELinuxOptions, SeccompProfile, SecurityContext,
};
use keelson_proto::cri::v1::{
    Capability, Int64Value, LinuxContainerSecurityContext, LinuxSandboxSecurityContext, NamespaceMode,
    NamespaceOption, SeLinuxOption, SecurityProfile, SupplementalGroupsPolicy, UserNamespace,
    security_profile::ProfileType,
};

const MASKED_PATHS: [&str; 10] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
];
const MASKED_SYS: [&str; 2] = ["/sys/firmware", "/sys/devices/virtual/powercap"];
const READONLY_PATHS: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Node settings the security of pods depends on.
#[derive(Clone, Debug, Default)]
pub struct Defaults {
    /// `seccompDefault`: unset profiles become RuntimeDefault.
    pub seccomp_default: bool,
    /// Directory of Localhost seccomp profiles.
    pub seccomp_root: String,
}

/// The user that an image declares.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct ImageUser {
    pub uid: Option<i64>,
    pub username: String,
}

pub fn namespaces(pod: &Pod, target_id: Option<&str>) -> NamespaceOption {
    let spec = pod::spec(pod);
    let node = |on: Option<bool>| {
        if on.unwrap_or(false) {
            NamespaceMode::Node
        } else {
            NamespaceMode::Pod
        }
    };
    let pid = match (spec.host_pid, spec.share_process_namespace, target_id) {
        (Some(true), _, _) => NamespaceMode::Node,
        (_, Some(true), _) => NamespaceMode::Pod,
        (_, _, Some(_)) => NamespaceMode::Target,
        _ => NamespaceMode::Container,
    };
    NamespaceOption {
        network: node(spec.host_network) as i32,
        ipc: node(spec.host_ipc) as i32,
        pid: pid as i32,
        target_id: target_id
            .filter(|_| pid == NamespaceMode::Target)
            .unwrap_or_default()
            .to_owned(),
        // A pod with its own user namespace gets its mapping later.
        userns_options: (spec.host_users != Some(false)).then(|| UserNamespace {
            mode: NamespaceMode::Node as i32,
            ..UserNamespace::default()
        }),
    }
}

fn apparmor(profile: &AppArmorProfile) -> SecurityProfile {
    let profile_type = match profile.type_.as_str() {
        "RuntimeDefault" => ProfileType::RuntimeDefault,
        "Localhost" => ProfileType::Localhost,
        _ => ProfileType::Unconfined,
    };
    SecurityProfile {
        profile_type: profile_type as i32,
        localhost_ref: profile.localhost_profile.clone().unwrap_or_default(),
    }
}

/// The older form of a profile, which some runtimes still read.
fn apparmor_name(profile: &SecurityProfile) -> String {
    match profile.profile_type() {
        ProfileType::RuntimeDefault => "runtime/default".into(),
        ProfileType::Unconfined => "unconfined".into(),
        ProfileType::Localhost => format!("localhost/{}", profile.localhost_ref),
    }
}

pub fn of_sandbox(pod: &Pod) -> LinuxSandboxSecurityContext {
    let context = pod::spec(pod).security_context.clone().unwrap_or_default();
    let privileged = pod::members(pod).any(|m| is_privileged(&m.container));
    LinuxSandboxSecurityContext {
        namespace_options: Some(namespaces(pod, None)),
        selinux_options: selinux(context.se_linux_options.as_ref()),
        run_as_user: context.run_as_user.map(int64),
        run_as_group: context.run_as_group.map(int64),
        supplemental_groups: groups(&context),
        supplemental_groups_policy: groups_policy(&context),
        privileged,
        // The pod's own profile is for its containers; a narrow one would keep the sandbox from starting.
        seccomp: Some(SecurityProfile {
            profile_type: ProfileType::RuntimeDefault as i32,
            localhost_ref: String::new(),
        }),
        ..LinuxSandboxSecurityContext::default()
    }
}

/// Why `runAsNonRoot` refuses a container. The last field names the container.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NonRootError {
    #[error("container's runAsUser breaks non-root policy {0}")]
    RootUser(String),
    #[error("container has runAsNonRoot and image will run as root {0}")]
    RootImage(String),
    #[error(
        "container has runAsNonRoot and image has non-numeric user ({0}), cannot verify user is non-root {1}"
    )]
    NamedUser(String, String),
    #[error(
        "container has runAsNonRoot and image has an invalid user id ({0}). (Must be 1-({max})): \
         must be between 0 and {max}, inclusive {1}",
        max = i32::MAX
    )]
    InvalidUser(i64, String),
}

/// Why a container's user is refused, if `runAsNonRoot` refuses it.
pub(crate) fn verify_non_root(
    pod: &Pod,
    container: &Container,
    image: &ImageUser,
) -> Result<(), NonRootError> {
    let pod_context = pod::spec(pod).security_context.clone().unwrap_or_default();
    let context = container.security_context.clone().unwrap_or_default();
    if !context
        .run_as_non_root
        .or(pod_context.run_as_non_root)
        .unwrap_or(false)
    {
        return Ok(());
    }
    let subject = format!(
        "(pod: \"{}\", container: {})",
        pod::full_name(pod),
        container.name
    );
    match context.run_as_user.or(pod_context.run_as_user) {
        Some(0) => return Err(NonRootError::RootUser(subject)),
        Some(_) => return Ok(()),
        None => {}
    }
    match (image.uid, image.username.as_str()) {
        (Some(0), _) => Err(NonRootError::RootImage(subject)),
        // A runtime that keeps only 32 bits could turn it into 0.
        (Some(uid), _) if uid < 0 || uid > i32::MAX.into() => Err(NonRootError::InvalidUser(uid, subject)),
        (None, name) if !name.is_empty() => Err(NonRootError::NamedUser(name.into(), subject)),
        _ => Ok(()),
    }
}

/// A seccomp profile of the type `Localhost` names no file.
#[derive(Debug, thiserror::Error)]
#[error("localhostProfile must be set if seccompProfile type is Localhost.")]
pub(crate) struct NoSeccompFile;

/// The API server accepts an empty name, which a runtime might take for no profile.
pub(crate) fn verify_seccomp(pod: &Pod, container: &Container) -> Result<(), NoSeccompFile> {
    let own = container
        .security_context
        .as_ref()
        .and_then(|context| context.seccomp_profile.as_ref());
    let profile = own.or_else(|| pod::spec(pod).security_context.as_ref()?.seccomp_profile.as_ref());
    let file = profile
        .filter(|profile| profile.type_ == "Localhost")
        .map(|profile| &profile.localhost_profile);
    match file {
        Some(name) if name.as_ref().is_none_or(String::is_empty) => Err(NoSeccompFile),
        _ => Ok(()),
    }
}

/// The security message of a container. `target_id` is the container whose process namespace an ephemeral one joins.
pub fn of_container(
    pod: &Pod,
    container: &Container,
    kind: Kind,
    image: &ImageUser,
    target_id: Option<&str>,
    defaults: &Defaults,
) -> LinuxContainerSecurityContext {
    let pod_context = pod::spec(pod).security_context.clone().unwrap_or_default();
    let context = container.security_context.clone().unwrap_or_default();
    let user = context.run_as_user.or(pod_context.run_as_user).or(image.uid);
    let profile = context
        .seccomp_profile
        .as_ref()
        .or(pod_context.seccomp_profile.as_ref());
    let privileged = context.privileged.unwrap_or(false);
    let unmasked = context.proc_mount.as_deref() == Some("Unmasked");
    let apparmor = (context.app_armor_profile.as_ref())
        .or(pod_context.app_armor_profile.as_ref())
        .map(apparmor);
    LinuxContainerSecurityContext {
        capabilities: context.capabilities.as_ref().map(|c| Capability {
            add_capabilities: c.add.clone().unwrap_or_default(),
            drop_capabilities: c.drop.clone().unwrap_or_default(),
            add_ambient_capabilities: vec![],
        }),
        privileged,
        apparmor_profile: apparmor.as_ref().map(apparmor_name).unwrap_or_default(),
        apparmor,
        namespace_options: Some(namespaces(pod, target_id.filter(|_| kind == Kind::Ephemeral))),
        selinux_options: selinux(
            context
                .se_linux_options
                .as_ref()
                .or(pod_context.se_linux_options.as_ref()),
        ),
        run_as_user: user.map(int64),
        run_as_username: if user.is_none() {
            image.username.clone()
        } else {
            String::new()
        },
        run_as_group: context.run_as_group.or(pod_context.run_as_group).map(int64),
        readonly_rootfs: context.read_only_root_filesystem.unwrap_or(false),
        supplemental_groups: groups(&pod_context),
        supplemental_groups_policy: groups_policy(&pod_context),
        no_new_privs: no_new_privs(&context),
        masked_paths: if unmasked {
            vec![]
        } else {
            strings(MASKED_PATHS.iter().chain(&MASKED_SYS))
        },
        readonly_paths: if unmasked {
            vec![]
        } else {
            strings(READONLY_PATHS.iter())
        },
        seccomp: Some(match profile {
            Some(profile) => seccomp(profile, defaults),
            None if defaults.seccomp_default => SecurityProfile {
                profile_type: ProfileType::RuntimeDefault as i32,
                localhost_ref: String::new(),
            },
            None => unconfined(),
        }),
        ..LinuxContainerSecurityContext::default()
    }
}

pub fn is_privileged(container: &Container) -> bool {
    container
        .security_context
        .as_ref()
        .and_then(|s| s.privileged)
        .unwrap_or(false)
}

/// Upstream sets no_new_privs when escalation is forbidden and nothing already implies it.
fn no_new_privs(context: &SecurityContext) -> bool {
    context.allow_privilege_escalation == Some(false)
}

fn groups(context: &PodSecurityContext) -> Vec<i64> {
    let supplemental = context.supplemental_groups.iter().flatten().copied();
    context.fs_group.into_iter().chain(supplemental).collect()
}

fn groups_policy(context: &PodSecurityContext) -> i32 {
    match context.supplemental_groups_policy.as_deref() {
        Some("Strict") => SupplementalGroupsPolicy::Strict as i32,
        _ => SupplementalGroupsPolicy::Merge as i32,
    }
}

fn seccomp(profile: &SeccompProfile, defaults: &Defaults) -> SecurityProfile {
    match profile.type_.as_str() {
        "RuntimeDefault" => SecurityProfile {
            profile_type: ProfileType::RuntimeDefault as i32,
            localhost_ref: String::new(),
        },
        "Localhost" => SecurityProfile {
            profile_type: ProfileType::Localhost as i32,
            localhost_ref: format!(
                "{}/{}",
                defaults.seccomp_root,
                profile.localhost_profile.as_deref().unwrap_or_default()
            ),
        },
        _ => unconfined(),
    }
}

fn unconfined() -> SecurityProfile {
    SecurityProfile {
        profile_type: ProfileType::Unconfined as i32,
        localhost_ref: String::new(),
    }
}

fn selinux(options: Option<&SELinuxOptions>) -> Option<SeLinuxOption> {
    options.map(|o| SeLinuxOption {
        user: o.user.clone().unwrap_or_default(),
        role: o.role.clone().unwrap_or_default(),
        r#type: o.type_.clone().unwrap_or_default(),
        level: o.level.clone().unwrap_or_default(),
    })
}

fn int64(value: i64) -> Int64Value {
    Int64Value { value }
}

fn strings<'a>(list: impl Iterator<Item = &'a &'a str>) -> Vec<String> {
    list.map(|s| (*s).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn non_root_is_verified_against_spec_then_image() {
        let check = |run_as_user: Option<i64>, image: ImageUser| {
            let pod: Pod =
                serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
                "spec": {"securityContext": {"runAsNonRoot": true}, "containers": [{"name": "c"}]}}))
                .unwrap();
            let mut container = pod::containers(&pod)[0].clone();
            container.security_context = Some(SecurityContext {
                run_as_user,
                ..SecurityContext::default()
            });
            verify_non_root(&pod, &container, &image)
        };
        for (uid, is_valid) in [
            (-1, false),
            (1 << 32, false),
            (1 << 31, false),
            ((1 << 31) - 1, true),
        ] {
            let image = ImageUser {
                uid: Some(uid),
                ..ImageUser::default()
            };
            assert_eq!(check(None, image).is_ok(), is_valid, "{uid}");
        }
        assert!(
            check(Some(0), ImageUser::default())
                .unwrap_err()
                .to_string()
                .contains("breaks non-root policy")
        );
        assert!(
            check(
                Some(5),
                ImageUser {
                    uid: Some(0),
                    ..ImageUser::default()
                }
            )
            .is_ok()
        );
        assert!(
            check(
                None,
                ImageUser {
                    uid: Some(0),
                    ..ImageUser::default()
                }
            )
            .unwrap_err()
            .to_string()
            .contains("image will run as root")
        );
        assert!(
            check(
                None,
                ImageUser {
                    uid: None,
                    username: "www".into()
                }
            )
            .unwrap_err()
            .to_string()
            .contains("non-numeric user (www)")
        );
    }

    #[test]
    fn pod_seccomp_profile_does_not_bind_the_sandbox() {
        let context = json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "narrow"}});
        let pod = serde_json::from_value(json!({"spec": {"securityContext": context}})).unwrap();
        assert_eq!(
            of_sandbox(&pod).seccomp.unwrap().profile_type(),
            ProfileType::RuntimeDefault
        );
    }

    #[test]
    fn target_container_counts_only_without_a_shared_process_namespace() {
        for (spec, mode, target) in [
            (json!({}), NamespaceMode::Target, "id"),
            (json!({"shareProcessNamespace": true}), NamespaceMode::Pod, ""),
            (json!({"hostPID": true}), NamespaceMode::Node, ""),
        ] {
            let options = namespaces(
                &serde_json::from_value(json!({"spec": spec})).unwrap(),
                Some("id"),
            );
            assert_eq!((options.pid(), options.target_id.as_str()), (mode, target));
        }
    }

    #[test]
    fn privileged_container_keeps_its_profiles() {
        let profile = json!({"type": "RuntimeDefault"});
        let context = json!({"privileged": true, "seccompProfile": profile, "appArmorProfile": profile});
        let container = serde_json::from_value(json!({"securityContext": context})).unwrap();
        let (image, defaults) = (ImageUser::default(), Defaults::default());
        let sent = of_container(
            &Pod::default(),
            &container,
            Kind::Regular,
            &image,
            None,
            &defaults,
        );
        assert_eq!(sent.seccomp.unwrap().profile_type(), ProfileType::RuntimeDefault);
        assert_eq!(sent.apparmor_profile, "runtime/default");
    }
}
