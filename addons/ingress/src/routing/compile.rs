//! Compiles Ingresses into a routing table. A problem affects only its own rule and becomes a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass, IngressRule};
use keelson_client::Key;
use keelson_controller::Note;
use kube::ResourceExt;

use super::expression::Expressions;
use super::hosts::{has_hostless_part, namespace, rule_hosts};
use super::ownership::{Inputs, Ownership};
use super::quota::{self, Admission};
use super::record::Record;
use super::rules::Builder;
use super::settings::Settings;
use super::unlisted::Unlisted;
use super::{ACME_CHALLENGES, Table};

/// `spec.controller` of the IngressClasses that we implement.
pub const CONTROLLER: &str = "keelson.io/ingress";

#[derive(Default)]
pub struct Objects {
    pub ingresses: Vec<Arc<Ingress>>,
    pub classes: Vec<Arc<IngressClass>>,
    pub settings: Arc<ConfigMap>,
    /// The ConfigMaps in the add-on's namespace.
    pub record: Vec<Arc<ConfigMap>>,
}

/// What one table passes on to the next.
#[derive(Default)]
pub struct Compiler {
    expressions: Expressions,
    /// Protects a host until the controller has recorded its owner.
    granted: BTreeMap<String, String>,
}

impl Compiler {
    /// The backends of the returned table have no endpoints yet.
    pub fn compile(&mut self, objects: Objects) -> Table {
        let mut table = Table::default();
        let settings = Settings::read(&objects.settings, &mut table.warnings.notes);
        let selected = select(objects.ingresses, &objects.classes, &mut table.warnings.notes);
        let Admission { admitted, refused } = quota::admit(&selected, &settings);
        let (solvers, served): (Vec<_>, Vec<_>) = admitted.iter().partition(|one| is_solver(one, &settings));
        let record = Record::read(objects.record);
        let (recorded, unserved) = (
            record.entries(),
            Vec::from_iter(refused.iter().map(|(one, _)| one)),
        );
        let ownership = Ownership::new(&Inputs {
            served: &served,
            refused: &unserved,
            recorded: &recorded,
            granted: &self.granted,
            reservations: &settings.reservations,
        });
        let established = record.hostless_namespaces().unwrap_or_else(|| {
            let hostless = served.iter().filter(|ingress| has_hostless_part(ingress));
            hostless.map(|ingress| namespace(ingress).to_owned()).collect()
        });
        table.unlisted = Unlisted::new(established, &ownership.owners);
        table.settings = settings.clone();

        let mut builder = Builder::new(table, ownership, &mut self.expressions);
        for (ingress, exceeded) in &refused {
            builder.refuse(ingress, *exceeded);
        }
        add_ingresses(&mut builder, &served);
        solvers
            .into_iter()
            .for_each(|solver| builder.add_challenges(solver));
        let table = builder.finish();
        self.expressions.forget_unused();
        let named = table.owners.iter().filter(|(_, owner)| owner.is_named);
        self.granted = named
            .map(|(host, owner)| (host.clone(), owner.namespace.clone()))
            .collect();
        Table {
            ingresses: admitted,
            record,
            ..table
        }
    }
}

fn add_ingresses<'a>(builder: &mut Builder<'a>, ingresses: &[&'a Arc<Ingress>]) {
    let mut ordered = Vec::new();
    for &ingress in ingresses {
        let options = builder.options(ingress);
        builder.add_hosts(ingress, &options);
        ordered.push((ingress, options));
    }
    builder.inherit_certificates();
    // Of two equal rules the first wins: a dedicated default backend, and a primary Ingress over its canary.
    ordered.sort_by_key(|(ingress, _)| {
        (
            is_true(ingress.as_ref(), "nginx.ingress.kubernetes.io/canary"),
            rule_hosts(ingress).next().is_some(),
        )
    });
    for (ingress, options) in ordered {
        builder.add_rules(ingress, &options);
    }
}

/// Whether the Ingress only answers ACME challenges, in a namespace that may do so for any host.
fn is_solver(ingress: &Ingress, settings: &Settings) -> bool {
    let only_challenges = |rule: &IngressRule| {
        let mut paths = rule.http.iter().flat_map(|http| &http.paths);
        let token = |path: &String| {
            path.strip_prefix(ACME_CHALLENGES)
                .is_some_and(|token| !token.is_empty())
        };
        rule.http.is_some() && paths.all(|rule| rule.path.as_ref().is_some_and(token))
    };
    let spec = ingress.spec.as_ref();
    settings.solver_namespaces.contains(namespace(ingress))
        && !has_hostless_part(ingress)
        && spec.is_some_and(|spec| spec.tls.is_none() && spec.rules.iter().flatten().all(only_challenges))
}

fn is_true(object: &impl ResourceExt, annotation: &str) -> bool {
    object
        .annotations()
        .get(annotation)
        .is_some_and(|value| value == "true")
}

/// Returns the Ingresses of our classes, oldest first.
fn select(
    mut ingresses: Vec<Arc<Ingress>>,
    classes: &[Arc<IngressClass>],
    warnings: &mut Vec<Note>,
) -> Vec<Arc<Ingress>> {
    let (mut ours, mut default) = (BTreeSet::new(), false);
    for class in classes.iter().map(Arc::as_ref) {
        let Some(spec) = class
            .spec
            .as_ref()
            .filter(|spec| spec.controller.as_deref() == Some(CONTROLLER))
        else {
            continue;
        };
        ours.insert(class.name_any());
        default |= is_true(class, "ingressclass.kubernetes.io/is-default-class");
        if spec.parameters.is_some() {
            warnings.push(Note::warning(
                class,
                "InvalidSetting",
                "spec.parameters is not supported; it is ignored",
            ));
        }
    }
    ingresses.retain(|ingress| {
        let field = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_ref());
        if let Some(name) = field.filter(|name| !classes.iter().any(|class| class.name_any() == **name)) {
            let message = format!("IngressClass {name} does not exist. To have Keelson serve it, create it with controller {CONTROLLER}");
            warnings.push(Note::warning(ingress.as_ref(), "IngressClassNotFound", message));
        }
        let class = ingress.annotations().get("kubernetes.io/ingress.class").or(field);
        class.map_or(default, |name| ours.contains(name))
    });
    ingresses.sort_by_cached_key(|ingress| (ingress.creation_timestamp(), Key::of(ingress.as_ref())));
    ingresses
}
