//! The BackendTLSPolicies of one namespace, and which of them applies to a Service port.

use std::collections::HashMap;
use std::sync::Arc;

use keelson_client::Key;

use super::objects::Object;
use super::problem::Problem;
use super::references::require_kind;
use super::spec::{self, Reference};
use crate::routing::backend::{SubjectName, Verification};
use crate::routing::quota::Held;

pub struct Policy {
    pub object: Arc<Object>,
    pub spec: spec::Policy,
    pub authorities: Vec<Result<Key, Problem>>,
    pub refusal: Option<Problem>,
    verification: Arc<Verification>,
}

pub struct Policies {
    /// Oldest first.
    pub all: Vec<Policy>,
    /// By Service and port name: a position in `all`.
    winners: HashMap<(String, Option<String>), usize>,
    /// Some policies are not in memory.
    is_incomplete: bool,
}

impl Policy {
    fn read(object: Arc<Object>) -> Self {
        let spec: spec::Policy = object.spec.parse();
        let validation = &spec.validation;
        let authority = |reference| {
            require_kind(reference, "ConfigMap", "InvalidKind")
                .map(|()| Key::new(object.namespace(), &reference.name))
        };
        let authorities = Vec::from_iter(validation.ca_certificate_refs.iter().map(authority));
        let server_name = match authorities.is_empty() && validation.well_known_ca_certificates != "System" {
            true => Err(Problem::new(
                "Invalid",
                "wellKnownCACertificates can only be System",
            )),
            false => validation
                .hostname
                .clone()
                .try_into()
                .map_err(|_| Problem::new("Invalid", "The hostname is not a valid TLS server name")),
        };
        let mut names = Vec::from_iter(
            validation
                .subject_alt_names
                .iter()
                .map(|name| match &*name.r#type {
                    "URI" => SubjectName::Uri(name.uri.clone()),
                    _ => SubjectName::Host(name.hostname.clone()),
                }),
        );
        if names.is_empty() {
            names.push(SubjectName::Host(validation.hostname.clone()));
        }
        let verification = match (server_name.clone(), authorities.iter().cloned().collect()) {
            (Ok(server_name), Ok(authorities)) => Verification::Required {
                server_name,
                authorities,
                names,
            },
            _ => Verification::Impossible,
        };
        Self {
            object,
            spec,
            authorities,
            refusal: server_name.err(),
            verification: Arc::new(verification),
        }
    }

    pub fn services(&self) -> impl Iterator<Item = &Reference> {
        self.spec
            .target_refs
            .iter()
            .filter(|target| target.is_core("Service"))
    }
}

impl Policies {
    pub fn read(mut held: Held<Object>) -> Self {
        held.objects.sort_by(|a, b| a.seniority().cmp(&b.seniority()));
        let (all, mut winners) = (
            Vec::from_iter(held.objects.into_iter().map(Policy::read)),
            HashMap::new(),
        );
        for (position, policy) in all.iter().enumerate() {
            for target in policy.services() {
                winners
                    .entry((target.name.clone(), target.section_name.clone()))
                    .or_insert(position);
            }
        }
        Self {
            all,
            winners,
            is_incomplete: held.overflow.is_some(),
        }
    }

    pub fn winner(&self, service: &str, section: Option<&str>) -> Option<&Policy> {
        let position = self
            .winners
            .get(&(service.to_owned(), section.map(str::to_owned)))?;
        self.all.get(*position)
    }

    /// A policy that is not in memory may be for any Service, so none of them is then reached in plain text.
    pub fn verification(&self, service: &str, port_name: Option<&str>) -> Option<Arc<Verification>> {
        match self
            .winner(service, port_name)
            .or_else(|| self.winner(service, None))
        {
            Some(policy) => Some(policy.verification.clone()),
            None => self.is_incomplete.then(|| Arc::new(Verification::Impossible)),
        }
    }
}
