//! Volume mounts and block devices of a container.

use std::collections::HashSet;

use keelson_machinery::{Cursor, FieldErrors};

use super::{Context, volumes};
use crate::{cells, check};

/// `volumeMounts` and `volumeDevices` of a container.
pub fn container(e: &mut FieldErrors, c: &Cursor, ctx: &Context) {
    let (list, device_list) = (c.child("volumeMounts"), c.child("volumeDevices"));
    let mut paths = HashSet::new();
    let [device_names, device_paths] = ["name", "devicePath"].map(|key| cells::by(device_list.value(), key));
    for mount in list.items() {
        self::mount(e, &mount, &list, c, ctx);
        let path = mount.child("mountPath");
        check::required(e, &path);
        if !paths.insert(path.str()) {
            check::invalid_str(e, &path, "must be unique");
        }
        if device_names.contains_key(mount.child("name").str()) {
            check::invalid_str(e, &mount.child("name"), "must not already exist in volumeDevices");
        }
        if device_paths.contains_key(path.str()) {
            check::invalid_str(e, &path, "must not already exist as a path in volumeDevices");
        }
    }
    devices(e, &device_list, &list, ctx);
}

fn mount(e: &mut FieldErrors, c: &Cursor, list: &Cursor, container: &Cursor, ctx: &Context) {
    let name = c.child("name");
    check::required(e, &name);
    if !ctx.volumes.contains_key(name.str()) {
        e.not_found(name.path(), name.str());
    }
    let (sub_path, expression) = (c.child("subPath"), c.child("subPathExpr"));
    // Upstream reports these at the list, without the index.
    let at = |key: &'static str| Cursor::at(c.child(key).value(), list.path().child(key));
    if !sub_path.str().is_empty() {
        volumes::descending_path(e, &at("subPath"));
    }
    if !expression.str().is_empty() {
        if !sub_path.str().is_empty() {
            check::invalid_str(e, &expression, "subPathExpr and subPath are mutually exclusive");
        }
        volumes::descending_path(e, &at("subPathExpr"));
    }
    propagation(e, &at("mountPropagation"), container);
    recursive_read_only(e, c, &at("recursiveReadOnly"));
}

fn propagation(e: &mut FieldErrors, c: &Cursor, container: &Cursor) {
    check::one_of_or_absent(e, c, &["Bidirectional", "HostToContainer", "None"]);
    let privileged = container.child("securityContext").child("privileged").bool() == Some(true);
    if c.str() == "Bidirectional" && !privileged {
        e.forbidden(
            c.path(),
            "Bidirectional mount propagation is available only to privileged containers",
        );
    }
}

fn recursive_read_only(e: &mut FieldErrors, mount: &Cursor, c: &Cursor) {
    check::one_of_or_absent(e, c, &["Disabled", "Enabled", "IfPossible"]);
    if ["Enabled", "IfPossible"].contains(&c.str()) {
        if mount.child("readOnly").bool() != Some(true) {
            e.forbidden(c.path(), "may only be specified when readOnly is true");
        }
        if !["", "None"].contains(&mount.child("mountPropagation").str()) {
            e.forbidden(
                c.path(),
                "may only be specified when mountPropagation is None or not specified",
            );
        }
    }
}

fn devices(e: &mut FieldErrors, list: &Cursor, mounts: &Cursor, ctx: &Context) {
    if list.is_empty() {
        return;
    }
    let (mut names, mut paths) = (HashSet::new(), HashSet::new());
    let [mount_names, mount_paths] = ["name", "mountPath"].map(|key| cells::by(mounts.value(), key));
    for device in list.items() {
        let (name, path) = (device.child("name"), device.child("devicePath"));
        check::required(e, &name);
        if !name.str().is_empty() && !names.insert(name.str()) {
            check::invalid_str(e, &name, "must be unique");
        }

        match ctx.volumes.get(name.str()) {
            None => e.not_found(name.path(), name.str()),
            Some(volume)
                if volume.child("persistentVolumeClaim").is_absent()
                    && volume.child("ephemeral").is_absent() =>
            {
                let detail =
                    "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                check::invalid_str(e, &name, detail);
            }
            Some(_) => {}
        }
        check::required(e, &path);
        if paths.contains(path.str()) {
            check::invalid_str(e, &path, "must be unique");
        }
        match volumes::has_backsteps(path.str()) {
            true => check::invalid_str(e, &path, "can not contain backsteps ('..')"),
            false => drop(paths.insert(path.str())),
        }
        if mount_names.contains_key(name.str()) {
            check::invalid_str(e, &name, "must not already exist in volumeMounts");
        }
        if mount_paths.contains_key(path.str()) {
            check::invalid_str(e, &path, "must not already exist as a path in volumeMounts");
        }
    }
}
