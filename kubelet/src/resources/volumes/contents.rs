//! Gathers and writes the files of the volumes that are made of API objects, within the pod's limits.

use super::atomic_writer;
use super::payload::{self, Computed, Payload, Privacy, Select};
use super::setup::{Context, group};
use super::{Error, Volumes, empty_dir, layout, mount, mount_points};
use crate::resources::objects::Missing;
use crate::resources::shares::{Exceeded, Owner, Share, Shares};
use crate::rules::budget::Budget;
use crate::rules::pod;
use crate::rules::runtime::env::Containers;
use crate::settings::pools;
use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ClusterTrustBundleProjection, DownwardAPIVolumeFile, KeyToPath, Pod, ProjectedVolumeSource, Volume,
    VolumeProjection,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::{fs, io};

/// What the volumes of a pod have in common while they are set up or refreshed once.
pub(super) struct Pass<'a> {
    pub pod: &'a Pod,
    pub context: &'a Context,
    /// Also counts the files of volumes that then fail, so that it bounds the work of the pass.
    budget: Budget,
    computed: Mutex<Computed>,
    containers: Containers<'a>,
    privacy: Privacy,
    pub sizes: empty_dir::Sizes,
    mount_points: HashMap<String, mount_points::Points>,
}

impl<'a> Pass<'a> {
    pub(super) fn new(pod: &'a Pod, context: &'a Context) -> Self {
        Self {
            pod,
            context,
            budget: payload::budget(),
            computed: Mutex::default(),
            containers: Containers::of(pod),
            privacy: Privacy::of(pod),
            sizes: empty_dir::Sizes::of(pod, context.allocatable.get("memory")),
            mount_points: mount_points::of_pod(pod),
        }
    }

    fn downward(&self, items: Option<&[DownwardAPIVolumeFile]>, default_mode: u32) -> Result<Payload, Error> {
        let (context, items) = (self.context, items.unwrap_or_default());
        let addresses = (context.host_ips.as_slice(), context.pod_ips.as_slice());
        let computed = &mut self.computed.lock();
        Ok(payload::downward(
            &self.containers,
            items,
            default_mode,
            addresses,
            &context.allocatable,
            computed,
            &self.budget,
        )?)
    }

    fn add_private(
        &self,
        files: &mut Payload,
        path: &str,
        data: Bytes,
        default_mode: u32,
    ) -> Result<(), Error> {
        Ok(payload::add(
            files,
            path,
            self.privacy.file(data, default_mode),
            &self.budget,
        )?)
    }
}

/// The shares that pods hold in one pool until their volumes are removed.
pub(super) struct Holdings {
    shares: Shares,
    /// By pod uid, and by a name within the pod.
    held: Mutex<HashMap<String, HashMap<String, Share>>>,
}

impl Holdings {
    pub(super) fn new(pool: pools::Pool) -> Self {
        Self {
            shares: Shares::new(pool),
            held: Mutex::default(),
        }
    }

    pub(super) fn set(&self, pod: &Pod, name: &str, amount: usize) -> Result<(), Exceeded> {
        let mut held = self.held.lock();
        let share = held.entry(pod::uid(pod).into()).or_default().entry(name.into());
        share
            .or_insert_with(|| self.shares.empty(Owner::of(pod)))
            .resize(amount)
    }

    pub(super) fn release(&self, pod_uid: &str) {
        self.held.lock().remove(pod_uid);
    }
}

impl Volumes {
    /// Brings the files in `dir` up to date, and returns when they must be refreshed at the latest.
    pub(super) async fn write_contents(
        &self,
        pass: &Pass<'_>,
        volume: &Volume,
        dir: &Path,
    ) -> Result<Option<Timestamp>, Error> {
        let points = pass.mount_points.get(&volume.name).cloned().unwrap_or_default();
        pass.budget.charge(points.bytes).map_err(payload::Error::from)?;
        let (files, refresh) = self.contents(pass, volume, dir).await?;
        let bytes: usize = files
            .iter()
            .map(|(path, file)| payload::cost(path, file.data.len()))
            .sum();
        self.file_bytes
            .set(pass.pod, &volume.name, bytes + points.bytes)?;
        let (group, tmpfs_bytes) = (group(pass.pod), pass.sizes.memory_bytes);
        // Secrets, tokens and pod data never reach a disk.
        let is_in_memory = volume.config_map.is_none();
        let mark = layout::ReadyMark::of(&self.root, pod::uid(pass.pod), volume);
        let target = dir.to_owned();
        let write = move || -> io::Result<()> {
            let dir = target.as_path();
            if !dir.exists() {
                fs::create_dir_all(dir)?;
            }
            let mut mode = if group.is_some() { 0o2777 } else { 0o777 };
            if is_in_memory {
                mount::tmpfs(dir, tmpfs_bytes)?;
                mode |= 0o1000;
            }
            fs::set_permissions(dir, fs::Permissions::from_mode(mode))?;
            chown(dir, None, group)?;
            mark.set()?;
            let owner = atomic_writer::Owner {
                uid: None,
                gid: group,
            };
            atomic_writer::write(dir, &files, owner, Timestamp::now())?;
            let mut directories = points.directories.iter();
            directories.try_for_each(|path| mount_points::create_one(dir, path, false))
        };
        let written = self.writers.run(pass.pod, write).await;
        written.map_err(|error| Error::Path(dir.into(), error))?;
        Ok(refresh)
    }

    async fn contents(
        &self,
        pass: &Pass<'_>,
        volume: &Volume,
        dir: &Path,
    ) -> Result<(Payload, Option<Timestamp>), Error> {
        let files = if let Some(source) = &volume.config_map {
            let select = select(
                source.items.as_deref(),
                mode(source.default_mode),
                source.optional,
            );
            self.config_map(pass, &source.name, select).await?
        } else if let Some(source) = &volume.secret {
            let select = select(
                source.items.as_deref(),
                mode(source.default_mode),
                source.optional,
            );
            self.secret(pass, source.secret_name.as_deref().unwrap_or_default(), select)
                .await?
        } else if let Some(source) = &volume.downward_api {
            pass.downward(source.items.as_deref(), mode(source.default_mode))?
        } else if let Some(source) = &volume.projected {
            return self.projected(pass, &volume.name, source, dir).await;
        } else {
            Payload::new()
        };
        Ok((files, None))
    }

    async fn projected(
        &self,
        pass: &Pass<'_>,
        volume: &str,
        source: &ProjectedVolumeSource,
        dir: &Path,
    ) -> Result<(Payload, Option<Timestamp>), Error> {
        let default_mode = mode(source.default_mode);
        // All certificates are requested before the first is awaited.
        let mut credentials = Vec::new();
        for (index, projection) in source.sources.iter().flatten().enumerate() {
            if let Some(source) = &projection.pod_certificate {
                credentials.push(self.certificates.track(pass.pod, (volume, index), source, dir)?);
            }
        }
        let mut files = Payload::new();
        let mut refresh: Option<Timestamp> = None;
        for projection in source.sources.iter().flatten() {
            let at = self.project(pass, projection, default_mode, &mut files).await?;
            refresh = [refresh, at].into_iter().flatten().min();
        }
        for credential in credentials {
            for (path, data) in credential.files().await? {
                pass.add_private(&mut files, &path, data.into(), default_mode)?;
            }
        }
        Ok((files, refresh))
    }

    /// Adds the files of one source, and returns when they must be refreshed.
    async fn project(
        &self,
        pass: &Pass<'_>,
        projection: &VolumeProjection,
        default_mode: u32,
        files: &mut Payload,
    ) -> Result<Option<Timestamp>, Error> {
        if let Some(source) = &projection.config_map {
            let select = select(source.items.as_deref(), default_mode, source.optional);
            files.extend(self.config_map(pass, &source.name, select).await?);
        } else if let Some(source) = &projection.secret {
            let select = select(source.items.as_deref(), default_mode, source.optional);
            files.extend(self.secret(pass, &source.name, select).await?);
        } else if let Some(source) = &projection.downward_api {
            files.extend(pass.downward(source.items.as_deref(), default_mode)?);
        } else if let Some(source) = &projection.service_account_token {
            let audience = source.audience.as_deref().unwrap_or_default();
            let ttl = source.expiration_seconds.unwrap_or(3600);
            let held = self.tokens.token(pass.pod, audience, ttl).await?;
            pass.add_private(files, &source.path, held.token.into(), default_mode)?;
            return Ok(Some(held.renew_at));
        } else if let Some(source) = &projection.cluster_trust_bundle {
            self.add_trust_bundle(pass, source, default_mode, files).await?;
        }
        Ok(None)
    }

    async fn add_trust_bundle(
        &self,
        pass: &Pass<'_>,
        source: &ClusterTrustBundleProjection,
        default_mode: u32,
        files: &mut Payload,
    ) -> Result<(), Error> {
        let selection = super::trust_bundles::selection(source);
        let known = pass.computed.lock().get(&selection).cloned();
        let anchors = match known {
            Some(anchors) => anchors,
            None => self.trust_bundles.get(pod::uid(pass.pod), source).await?.into(),
        };
        // Only what the budget has accepted is kept.
        pass.add_private(files, &source.path, anchors.clone(), default_mode)?;
        pass.computed.lock().insert(selection, anchors);
        Ok(())
    }

    async fn config_map(&self, pass: &Pass<'_>, name: &str, select: Select<'_>) -> Result<Payload, Error> {
        let (uid, namespace) = (pod::uid(pass.pod), pod::namespace(pass.pod));
        match self.objects.config_maps.get(uid, namespace, name).await {
            Ok(map) => payload::of_object(&map, select, &pass.budget).map_err(|error| match error {
                payload::Error::TooLarge(_) => error.into(),
                _ => Error::ConfigMap(error),
            }),
            Err(missing) => without_object("configmap", name, select, missing),
        }
    }

    async fn secret(&self, pass: &Pass<'_>, name: &str, select: Select<'_>) -> Result<Payload, Error> {
        let (uid, namespace) = (pod::uid(pass.pod), pod::namespace(pass.pod));
        match self.objects.secrets.get(uid, namespace, name).await {
            Ok(secret) => Ok(payload::of_object(&secret, select, &pass.budget)?),
            Err(missing) => without_object("secret", name, select, missing),
        }
    }
}

fn without_object(
    kind: &'static str,
    name: &str,
    select: Select<'_>,
    missing: Missing,
) -> Result<Payload, Error> {
    match missing {
        Missing::NotFound if select.optional => Ok(Payload::new()),
        Missing::NotFound => Err(Error::NotFound(kind, name.into())),
        Missing::Failed(why) => Err(Error::ObjectUnavailable(why)),
    }
}

fn select(items: Option<&[KeyToPath]>, default_mode: u32, optional: Option<bool>) -> Select<'_> {
    Select {
        items,
        default_mode,
        optional: optional.unwrap_or(false),
    }
}

fn mode(mode: Option<i32>) -> u32 {
    mode.unwrap_or(0o644).cast_unsigned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resources::objects::Objects;
    use serde_json::{from_value, json};
    use std::sync::Arc;

    #[tokio::test]
    async fn mount_points_count_in_the_budget_of_the_pod() {
        let root = tempfile::tempdir().unwrap();
        let silent = |_| std::future::pending::<io::Result<http::Response<kube::client::Body>>>();
        let client = kube::Client::new(tower::service_fn(silent), "n");
        let node = keelson_client::informer(kube::Api::all(client.clone()), Default::default());
        let objects = Arc::new(Objects::new(client.clone(), Arc::new(|_| {})));
        let volumes = Volumes::new(root.path().into(), "node", &node, client, objects);
        let deep = ["d"; 2000].join("/");
        let mounts = ["/v".to_owned(), format!("/v/a/{deep}"), format!("/v/b/{deep}")]
            .map(|path| json!({"name": "v", "mountPath": path}));
        let spec = json!({"containers": [{"name": "c", "volumeMounts": mounts}],
            "volumes": [{"name": "v", "configMap": {"name": "map"}}]});
        let pod: Pod = from_value(json!({"metadata": {"uid": "u"}, "spec": spec})).unwrap();
        let errors = volumes.ensure(&pod, &Context::default()).await.unwrap_err();
        assert!(
            errors[0]
                .why
                .ends_with("would exceed the limit of 100663296 bytes"),
            "{errors:?}"
        );
        assert!(mount_points::check(&pod).is_err());
    }
}
