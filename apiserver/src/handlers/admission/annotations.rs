//! Records webhook calls in the request's audit event.

use keelson_admission::dynamic::webhook::{Answer, Webhook};
use keelson_machinery::Value;
use serde_json::json;

use crate::request::audit::policy::Level;
use crate::request::context::Context;

/// One call of a webhook.
pub struct Invocation<'a> {
    pub webhook: &'a Webhook,
    /// 1 for a reinvocation, otherwise 0.
    pub round: usize,
    pub index: usize,
}

impl Invocation<'_> {
    fn key(&self, prefix: &str) -> String {
        format!(
            "{prefix}.webhook.admission.k8s.io/round_{}_index_{}",
            self.round, self.index
        )
    }

    /// Passes on the webhook's warnings and annotations, or notes that its failure was ignored.
    pub fn answered(&self, context: &mut Context, phase: &str, answer: Option<&Answer>) {
        let Some(answer) = answer else {
            return context.annotate(self.key(&format!("failed-open.{phase}")), &self.webhook.name);
        };
        answer.warnings.iter().for_each(|warning| context.warn(warning));
        answer
            .audit_annotations
            .iter()
            .for_each(|(key, value)| context.annotate(key, value));
    }

    pub fn mutated(&self, context: &mut Context, mutated: bool) {
        self.describe(
            context,
            Level::Metadata,
            "mutation",
            || json!({"mutated": mutated}),
        );
    }

    /// A patch can contain an object's secrets, so it is logged only where request bodies are.
    pub fn patched(&self, context: &mut Context, patch: &Value) {
        self.describe(
            context,
            Level::Request,
            "patch",
            || json!({"patch": patch, "patchType": "JSONPatch"}),
        );
    }

    fn describe(&self, context: &mut Context, level: Level, prefix: &str, fields: impl FnOnce() -> Value) {
        if context
            .audit
            .as_ref()
            .is_some_and(|record| record.level() >= level)
        {
            // Upstream's order of fields, on which searches of the log may rely.
            let (configuration, webhook) = (json!(self.webhook.configuration()), json!(self.webhook.name));
            let rest = &fields().to_string()[1..];
            let text = format!(r#"{{"configuration":{configuration},"webhook":{webhook},{rest}"#);
            context.annotate(self.key(prefix), text);
        }
    }
}
