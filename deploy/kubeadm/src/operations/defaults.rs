//! The machine's file of defaults, for images whose installer cannot add a `KeelsonConfiguration`.
//!
//! Only a new cluster reads it. The result is stored in the cluster, so later changes to the file have no effect.

use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::io::output::say;
use crate::model::configuration::{self, Configuration, validate};
use crate::model::layout::Layout;

const FILE: &str = "keelson-defaults.yaml";
const KIND: &str = "KeelsonConfiguration";

/// Fills in the settings that the operator's file does not name.
pub(crate) fn fill_in(layout: &Layout, file: &mut Configuration) -> anyhow::Result<()> {
    let path = layout.conf_dir().join(FILE);
    // A dangling link is a damaged file, not a missing one.
    if path
        .symlink_metadata()
        .is_err_and(|error| error.kind() == ErrorKind::NotFound)
    {
        return Ok(());
    }
    let defaults = read(&path).with_context(|| {
        format!(
            "cannot use the defaults in {}: correct or remove it",
            path.display()
        )
    })?;
    file.inherit_shorthands(&defaults);
    let defaults = defaults.keelson.unwrap_or_default();
    let mut merged = file.keelson.clone().unwrap_or_else(|| defaults.clone());
    file.merge(KIND, &defaults, &mut merged)?;
    file.keelson = Some(merged);
    validate::validate(file).with_context(|| {
        format!(
            "the configuration conflicts with the defaults in {}",
            path.display()
        )
    })?;
    say("init", format!("Using the defaults in {}", path.display()));
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<Configuration> {
    let documents = configuration::read_documents(path)?;
    ensure!(
        matches!(documents.as_slice(), [only] if only["kind"] == KIND),
        "it must hold one {KIND} and nothing else"
    );
    configuration::from_documents(documents)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::cluster::Cluster;
    use crate::model::configuration::KeelsonConfiguration;

    const HEADER: &str = "apiVersion: kubeadm.keelson.io/v1alpha1\nkind: KeelsonConfiguration\n";
    const DEFAULTS: &str =
        "network: {disabled: true}\nbackup: {disabled: true}\naddons: {metrics: {enabled: false}}";

    fn own(fields: &str) -> Configuration {
        configuration::parse(&format!("{HEADER}{fields}")).unwrap()
    }

    fn filled(defaults: Option<&str>, mut file: Configuration) -> anyhow::Result<Configuration> {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        std::fs::create_dir_all(layout.conf_dir()).unwrap();
        if let Some(text) = defaults {
            std::fs::write(layout.conf_dir().join(FILE), text).unwrap();
        }
        fill_in(&layout, &mut file)?;
        Ok(file)
    }

    fn over_defaults(file: Configuration) -> KeelsonConfiguration {
        filled(Some(&format!("{HEADER}{DEFAULTS}")), file)
            .unwrap()
            .keelson
            .unwrap()
    }

    #[test]
    fn changes_nothing_without_the_file() {
        assert!(filled(None, Configuration::default()).unwrap().keelson.is_none());
    }

    #[test]
    fn applies_without_a_document() {
        let settings = over_defaults(Configuration::default());
        assert!(settings.network.disabled && settings.backup.disabled);
    }

    #[test]
    fn configuration_outranks_defaults_field_by_field() {
        let settings = over_defaults(own(
            "network: {disabled: false}\naddons: {ingress: {enabled: true}}",
        ));
        assert!(!settings.network.disabled && settings.backup.disabled);
        assert_eq!(settings.addons["metrics"].enabled, Some(false));
        assert_eq!(settings.addons["ingress"].enabled, Some(true));
    }

    #[test]
    fn replacing_document_ignores_defaults() {
        let settings = over_defaults(own("network: {disabled: false}").replacing(true));
        assert!(!settings.backup.disabled);
    }

    #[test]
    fn opens_the_metrics_ports_that_the_configuration_leaves_unset() {
        let addresses = |open: bool, file: Configuration| {
            let defaults = format!("{HEADER}openMetricsPorts: {open}");
            let mut cluster = Cluster::default();
            cluster.update(&filled(Some(&defaults), file).unwrap());
            [
                cluster.config.scheduler.extra_args,
                cluster.config.controller_manager.extra_args,
            ]
            .map(|args| args.into_iter().map(|arg| arg.value).collect::<String>())
        };
        let scheduler_at = |address: &str| {
            configuration::parse(&format!(
                "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration\n\
                 scheduler: {{extraArgs: [{{name: bind-address, value: {address}}}]}}"
            ))
            .unwrap()
        };
        assert_eq!(addresses(true, Configuration::default()), ["0.0.0.0", "0.0.0.0"]);
        assert_eq!(addresses(true, own("openMetricsPorts: false")), ["", ""]);
        assert_eq!(addresses(true, own("").replacing(true)), ["", ""]);
        assert_eq!(
            addresses(true, scheduler_at("127.0.0.1")),
            ["127.0.0.1", "0.0.0.0"]
        );
        assert_eq!(addresses(false, scheduler_at("0.0.0.0")), ["0.0.0.0", ""]);
    }

    #[test]
    fn damaged_file_is_named() {
        for text in [
            String::new(),
            "\0\0\0\0".to_owned(),
            format!("{HEADER}network: {{disabled"),
            format!("{HEADER}netwrok: {{}}"),
            format!("{HEADER}---\n{HEADER}"),
            "apiVersion: kubeadm.k8s.io/v1beta4\nkind: ClusterConfiguration".to_owned(),
        ] {
            let error = filled(Some(&text), Configuration::default())
                .unwrap_err()
                .to_string();
            assert!(error.contains(FILE), "{text}: {error}");
        }
    }
}
