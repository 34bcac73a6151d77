//! The versions in which the object of a write can be shown to webhooks and policies.

use std::sync::Arc;

use futures::FutureExt;
use keelson_admission::AdmissionAttributes;
use keelson_admission::dynamic::{Form, Versions};
use keelson_machinery::{GroupVersionKind, GroupVersionResource, Status, Value};
use keelson_schema::decode;
use keelson_schema::managed::packed;
use keelson_schema::types::{self, TypeDef};

use super::parameters::Parameters;
use crate::handlers::Api;
use crate::handlers::verbs::decode::check_kind;
use crate::registry::Served;
use crate::registry::crd::Views;
use crate::registry::fixed_spec::FixedSpec;
use crate::request::context::Context;

/// The object of one write.
pub struct Shown {
    forms: Vec<Form>,
    /// One for each form; none for objects that are no whole resource: `Scale`, `Binding`, the options of `exec`.
    served: Vec<Arc<Served>>,
    /// The definition of such an object.
    part: Option<&'static TypeDef>,
    /// What a webhook made of the object, where one converts it.
    views: Option<Views>,
    fixed_spec: Option<FixedSpec>,
    parameters: Parameters,
}

impl Shown {
    /// `kind` is the object's own. Whole resources are also shown in every equivalent version.
    pub fn new(api: &Api, context: &Context, served: &Arc<Served>, kind: &GroupVersionKind) -> Self {
        let form = |served: &Arc<Served>| Form {
            resource: served.info.group_version_resource(),
            kind: served.gvk.clone(),
        };
        if *kind != served.gvk {
            // A rule for one version's subresource also matches the others', and gets the same kind of object.
            let mut all = api.registry.admission_equivalents(served);
            all.retain(|other| other.info.subresource(&context.info.subresource).is_some());
            let with_kind = |served| Form {
                kind: kind.clone(),
                ..form(served)
            };
            return Self {
                forms: [served].into_iter().chain(&all).map(with_kind).collect(),
                served: Vec::new(),
                part: types::of_kind(kind),
                views: None,
                fixed_spec: None,
                parameters: Parameters::default(),
            };
        }
        let others = api.registry.admission_equivalents(served);
        let all: Vec<Arc<Served>> = [served.clone()].into_iter().chain(others).collect();
        Self {
            forms: all.iter().map(form).collect(),
            served: all,
            part: None,
            views: Views::of(&served.hub),
            fixed_spec: context.parts.extensions.get().cloned(),
            parameters: Parameters::default(),
        }
    }

    /// As [`Self::new`]. The request may name another resource than the one that it changes, as `bindings` does.
    pub(super) fn of(
        api: &Api,
        context: &Context,
        served: &Arc<Served>,
        attributes: &AdmissionAttributes<'_>,
    ) -> Self {
        let mut shown = Self::new(api, context, served, &attributes.kind);
        shown.forms[0].resource = attributes.resource.clone();
        shown
    }

    /// Whether objects are shown as a webhook converts them.
    pub fn are_converted(&self) -> bool {
        self.views.is_some()
    }

    /// To be asked after everything that looked at objects here. `true`: what it saw was not complete, and it must look
    /// again.
    ///
    /// # Errors
    /// The webhook that converts them does not.
    pub async fn complete(&self, api: &Api) -> Result<bool, Status> {
        let had_missing = self.parameters.complete(api).await;
        match &self.views {
            Some(views) => Ok(views.complete(api).boxed().await? || had_missing),
            None => Ok(had_missing),
        }
    }

    /// [`Versions::taken_after`], once everything is there that it takes.
    ///
    /// # Errors
    /// As that, and as [`Self::complete`].
    pub async fn taken_back(
        &self,
        api: &Api,
        shown: Value,
        before: &Value,
        form: usize,
    ) -> Result<Value, Status> {
        if !self.are_converted() {
            return self.taken_after(shown, before, form);
        }
        loop {
            let taken = self.taken_after(shown.clone(), before, form);
            if !self.complete(api).await? {
                return taken;
            }
        }
    }
}

impl Versions for Shown {
    fn forms(&self) -> &[Form] {
        &self.forms
    }

    fn definition(&self, form: usize) -> Option<&TypeDef> {
        self.served
            .get(form)
            .map_or(self.part, |served| Some(&*served.def))
    }

    fn shown(&self, object: &Value, form: usize) -> Value {
        let kind = &self.forms[form].kind;
        if let Some(views) = &self.views {
            return views.get(object, &kind.api_version());
        }
        let mut object = object.clone();
        packed::unpack(&mut object);
        if let Some(spec) = &self.fixed_spec {
            spec.expand(&mut object);
        }
        if let Some(conversion) = self.served.get(form).and_then(|served| served.conversion) {
            (conversion.from_hub)(&mut object);
        }
        object["apiVersion"] = kind.api_version().into();
        object["kind"] = kind.kind.as_ref().into();
        object
    }

    fn parameters(
        &self,
        resource: GroupVersionResource,
        cached: Vec<Arc<Value>>,
    ) -> Result<Vec<Arc<Value>>, Status> {
        self.parameters.get(resource, &cached)
    }

    fn taken(&self, shown: Value, form: usize) -> Result<Value, Status> {
        self.taken_after(shown, &Value::Null, form)
    }

    fn taken_after(&self, mut shown: Value, before: &Value, form: usize) -> Result<Value, Status> {
        let misfit = |why: decode::FitError| Status::internal(why.to_string());
        check_kind(&mut shown, &self.forms[form].kind).map_err(|error| Status::internal(error.message))?;
        // Without a conversion webhook, another version is the same object under another name. That version's schema
        // adds its defaults, but must not prune the fields of the requested one.
        let renamed = self
            .served
            .get(form)
            .filter(|served| form != 0 && served.is_custom() && !self.are_converted());
        if let Some(served) = renamed {
            served.kind.set_defaults(&mut shown);
        }
        if let Some(definition) = self.definition(if renamed.is_some() { 0 } else { form }) {
            decode::fit_update(&mut shown, Some(before), definition).map_err(misfit)?;
        }
        let conversion = self.served.get(form).and_then(|served| served.conversion);
        if let Some(conversion) = conversion {
            (conversion.to_hub)(&mut shown);
        }
        if let Some(asked) = self.served.first() {
            let hub = &asked.hub;
            if let Some(views) = &self.views {
                shown = views.get(&shown, &hub.gvk.api_version());
            }
            shown["apiVersion"] = hub.gvk.api_version().into();
            shown["kind"] = hub.gvk.kind.as_ref().into();
            if form != 0 {
                decode::normalize_stored(&mut shown, &hub.def).map_err(misfit)?;
            }
            asked.kind.set_defaults(&mut shown);
            if hub.def.custom.is_none() {
                packed::pack(&mut shown);
            }
        }
        if let Some(spec) = &self.fixed_spec {
            spec.collapse(&mut shown);
        }
        Ok(shown)
    }
}
