//! What administrators configure: the settings, and the IngressClasses that select our Ingresses.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use keelson_controller::Note;
use kube::ResourceExt;

use super::settings::Settings;

/// `spec.controller` of the IngressClasses that we implement.
pub const CONTROLLER: &str = "keelson.io/ingress";

#[derive(Default)]
pub struct Configuration {
    pub settings: Arc<Settings>,
    pub warnings: Vec<Note>,
    classes: BTreeSet<String>,
    our_classes: BTreeSet<String>,
    is_default: bool,
    selects_all: bool,
}

impl Configuration {
    pub fn read(settings: &ConfigMap, classes: &[Arc<IngressClass>]) -> Self {
        let mut read = Self::default();
        read.settings = Arc::new(Settings::read(settings, &mut read.warnings));
        for class in classes.iter().map(Arc::as_ref) {
            read.classes.insert(class.name_any());
            let spec = class.spec.as_ref();
            let Some(spec) = spec.filter(|spec| spec.controller.as_deref() == Some(CONTROLLER)) else {
                continue;
            };
            read.our_classes.insert(class.name_any());
            read.is_default |= is_true(class, "ingressclass.kubernetes.io/is-default-class");
            if spec.parameters.is_some() {
                let message = "spec.parameters is not supported; it is ignored";
                read.warnings
                    .push(Note::warning(class, "InvalidSetting", message));
            }
        }
        read
    }

    /// The settings, applied to Ingresses of any class.
    pub fn for_every_class(settings: &ConfigMap) -> Self {
        Self {
            selects_all: true,
            ..Self::read(settings, &[])
        }
    }

    /// Returns the Ingresses of our classes, oldest first.
    pub fn select(&self, mut ingresses: Vec<Arc<Ingress>>, warnings: &mut Vec<Note>) -> Vec<Arc<Ingress>> {
        ingresses.retain(|ingress| {
            if self.selects_all {
                return true;
            }
            let field = ingress
                .spec
                .as_ref()
                .and_then(|spec| spec.ingress_class_name.as_ref());
            if let Some(name) = field.filter(|name| !self.classes.contains(*name)) {
                let message = format!(
                    "IngressClass {name} does not exist. To have Keelson serve it, create it with \
                     controller {CONTROLLER}"
                );
                warnings.push(Note::warning(ingress.as_ref(), "IngressClassNotFound", message));
            }
            let class = ingress.annotations().get("kubernetes.io/ingress.class").or(field);
            class.map_or(self.is_default, |name| self.our_classes.contains(name))
        });
        ingresses.sort_by_cached_key(|ingress| (ingress.creation_timestamp(), ingress.name_any()));
        ingresses
    }
}

fn is_true(object: &impl ResourceExt, annotation: &str) -> bool {
    object
        .annotations()
        .get(annotation)
        .is_some_and(|value| value == "true")
}
