//! How long the admission of a write takes, step by step and plugin by plugin.

use std::time::{Duration, Instant};

use keelson_admission::{Admission as Plugin, AdmissionAttributes, Effect, Finding, Operation};
use keelson_base::metrics::{Registry, histogram};
use keelson_base::series::Family;
use keelson_machinery::{ObjectReader, Status, Value};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::histogram::Histogram;

use super::pod_security::PodSecurity;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    operation: &'static str,
    rejected: &'static str,
    r#type: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct PluginLabels {
    name: &'static str,
    #[prometheus(flatten)]
    of: Labels,
}

/// Changes and refusals are told apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    Admit,
    Validate,
}

type Histograms<L> = Family<L, Histogram>;

/// Durations of admission.
pub struct Admission {
    steps: Histograms<Labels>,
    plugins: Histograms<PluginLabels>,
    pod_security: PodSecurity,
}

fn durations() -> Histogram {
    histogram([0.005, 0.025, 0.1, 0.5, 1.0, 2.5])
}

fn labels(operation: Operation, step: Step, rejected: bool) -> Labels {
    Labels {
        operation: operation.as_str(),
        rejected: if rejected { "true" } else { "false" },
        r#type: match step {
            Step::Admit => "admit",
            Step::Validate => "validate",
        },
    }
}

impl Admission {
    pub fn new(registry: &Registry) -> Self {
        let admission = Self {
            steps: Family::new_with_constructor(durations),
            plugins: Family::new_with_constructor(durations),
            pod_security: PodSecurity::new(registry),
        };
        registry.register(
            "apiserver_admission_step_admission_duration_seconds",
            "Admission sub-step latency histogram in seconds, broken out for each operation and API \
             resource and step type (validate or admit)",
            admission.steps.clone(),
        );
        registry.register(
            "apiserver_admission_controller_admission_duration_seconds",
            "Admission controller latency histogram in seconds, identified by name and broken out for each \
             operation and API resource and type (validate or admit)",
            admission.plugins.clone(),
        );
        admission
    }

    /// A write went through a step.
    pub fn stepped(&self, operation: Operation, step: Step, rejected: bool, took: Duration) {
        let labels = labels(operation, step, rejected);
        self.steps.get_or_create(&labels).observe(took.as_secs_f64());
    }

    /// Counts what Pod Security found in a write.
    pub(crate) fn found(&self, attributes: &AdmissionAttributes<'_>, findings: &[Finding]) {
        for finding in findings {
            self.pod_security.record(attributes, *finding);
        }
    }

    /// The plugin, with its calls counted.
    pub fn observed(&self, plugin: Box<dyn Plugin>) -> Box<dyn Plugin> {
        Box::new(Observed {
            plugin,
            durations: self.plugins.clone(),
        })
    }
}

/// A plugin whose calls are counted.
struct Observed {
    plugin: Box<dyn Plugin>,
    durations: Histograms<PluginLabels>,
}

impl Observed {
    fn call<T>(
        &self,
        attributes: &AdmissionAttributes<'_>,
        step: Step,
        call: impl FnOnce(&dyn Plugin) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let start = Instant::now();
        let outcome = call(&*self.plugin);
        let labels = PluginLabels {
            name: self.plugin.name(),
            of: labels(attributes.operation, step, outcome.is_err()),
        };
        let took = start.elapsed().as_secs_f64();
        self.durations.get_or_create(&labels).observe(took);
        outcome
    }
}

impl Plugin for Observed {
    fn name(&self) -> &'static str {
        self.plugin.name()
    }

    fn handles(&self, attributes: &AdmissionAttributes<'_>) -> bool {
        self.plugin.handles(attributes)
    }

    fn early_effects(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        self.plugin.early_effects(attributes, object, reader)
    }

    fn mutate(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &mut Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        self.call(attributes, Step::Admit, |plugin| {
            plugin.mutate(attributes, object, reader)
        })
    }

    fn validate(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        self.call(attributes, Step::Validate, |plugin| {
            plugin.validate(attributes, object, reader)
        })
    }

    fn findings(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
        is_allowed: bool,
    ) -> Vec<Finding> {
        self.plugin.findings(attributes, object, reader, is_allowed)
    }

    fn effects(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Result<Vec<Effect>, Status> {
        self.call(attributes, Step::Validate, |plugin| {
            plugin.effects(attributes, object, reader)
        })
    }

    fn audit_annotations(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Vec<(String, String)> {
        self.plugin.audit_annotations(attributes, object, reader)
    }

    fn warnings(
        &self,
        attributes: &AdmissionAttributes<'_>,
        object: &Value,
        reader: &dyn ObjectReader,
    ) -> Vec<String> {
        self.plugin.warnings(attributes, object, reader)
    }
}
