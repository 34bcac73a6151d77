//! What is kept of each cached kind, and the memory that it takes.

use std::fmt::Debug;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressBackend};
use kube::Resource;
use serde::de::DeserializeOwned;

use crate::credentials;
use crate::gateway::objects::Object;
use crate::ingress::tenant::AUTHENTICATOR_ANNOTATION;
use crate::limits::namespace::{
    CONFIG_MAP_BYTES, GATEWAY_KIND_BYTES, INGRESS_BYTES, SECRET_BYTES, SERVICE_BYTES, SLICE_BYTES,
};
use crate::limits::{CREDENTIAL_BYTES_MAX, HEADER_MAP_BYTES_MAX};
use crate::routing::backend::SERVICE_LABEL;
use crate::routing::protection::{OWN_PREFIX, is_controller_annotation, restricts_access};
use crate::routing::proxy_ports::{ADDRESSES_ANNOTATION, MANAGED_ANNOTATION, OPEN_PORTS_ANNOTATION};
use crate::routing::settings::acme::{CERT_MANAGER_ANNOTATIONS, DIGEST_ANNOTATION, DIRECTORY_ANNOTATION};

/// What the allocator adds to a block.
const BLOCK_OVERHEAD: usize = 16;
/// A map has at least one node with room for eleven entries, and its nodes may be half empty.
const MAP_BYTES: usize = 640;
const MAP_ENTRY_BYTES: usize = 96;

/// A namespaced kind that tenants write.
pub trait Kind:
    Resource<Scope = NamespaceResourceScope, DynamicType: Send + Sync>
    + Clone
    + Debug
    + Default
    + DeserializeOwned
    + Send
    + Sync
    + 'static
{
    const NAMESPACE_BYTES_MAX: usize;
    /// Completes "its limit of N".
    const UNIT: &'static str;

    /// Drops what the add-on does not read.
    fn trim(&mut self);

    /// The memory that a trimmed object points to, apart from its metadata.
    fn content_bytes(&self) -> usize;

    fn restricts_access(&self) -> bool {
        false
    }

    /// The memory that a trimmed object takes in a cache, which has its name three times.
    fn bytes(&self) -> usize {
        let meta = self.meta();
        let maps = [&meta.annotations, &meta.labels].into_iter().flatten();
        let maps = maps.map(|map| map_bytes(map.iter().map(|(key, value)| key.len() + value.len())));
        let identity =
            3 * text(&meta.name) + text(&meta.namespace) + text(&meta.uid) + text(&meta.resource_version);
        size_of::<Self>() + 2 * MAP_ENTRY_BYTES + identity + maps.sum::<usize>() + self.content_bytes()
    }
}

fn text(text: &Option<String>) -> usize {
    text.as_ref().map_or(0, |text| text.len() + BLOCK_OVERHEAD)
}

fn map_bytes(entries: impl Iterator<Item = usize>) -> usize {
    MAP_BYTES
        + entries
            .map(|bytes| bytes + MAP_ENTRY_BYTES + 2 * BLOCK_OVERHEAD)
            .sum::<usize>()
}

fn list<T>(items: Option<&Vec<T>>, content: impl Fn(&T) -> usize) -> usize {
    items.map_or(0, |items| {
        items.capacity() * size_of::<T>() + BLOCK_OVERHEAD + items.iter().map(content).sum::<usize>()
    })
}

fn texts(items: Option<&Vec<String>>) -> usize {
    list(items, |item| item.len() + BLOCK_OVERHEAD)
}

/// Decoding leaves a list with room for at least four items.
fn shrunk<T>(items: &mut Option<Vec<T>>) -> impl Iterator<Item = &mut T> {
    items.iter_mut().for_each(Vec::shrink_to_fit);
    items.iter_mut().flatten()
}

fn keep_annotations(object: &mut impl Resource, is_kept: impl Fn(&str) -> bool) {
    let annotations = &mut object.meta_mut().annotations;
    annotations
        .iter_mut()
        .for_each(|map| map.retain(|key, _| is_kept(key)));
    annotations.take_if(|map| map.is_empty());
}

fn backend_bytes(backend: &IngressBackend) -> usize {
    let service = backend.service.iter().map(|service| {
        service.name.len() + BLOCK_OVERHEAD + service.port.as_ref().map_or(0, |port| text(&port.name))
    });
    let resource = backend.resource.iter();
    let resource =
        resource.map(|one| text(&one.api_group) + one.kind.len() + one.name.len() + 2 * BLOCK_OVERHEAD);
    service.chain(resource).sum()
}

impl Kind for Ingress {
    const NAMESPACE_BYTES_MAX: usize = INGRESS_BYTES;
    const UNIT: &'static str = "bytes of memory for Ingresses";

    fn trim(&mut self) {
        self.metadata.labels = None;
        keep_annotations(self, |key| {
            is_controller_annotation(key) || CERT_MANAGER_ANNOTATIONS.contains(&key)
        });
        let Some(spec) = &mut self.spec else { return };
        shrunk(&mut spec.tls).for_each(|tls| _ = shrunk(&mut tls.hosts));
        let rules = shrunk(&mut spec.rules).filter_map(|rule| rule.http.as_mut());
        rules.for_each(|http| http.paths.shrink_to_fit());
    }

    /// The status does not count, so that writing it evicts nothing. Tenants cannot write it.
    fn content_bytes(&self) -> usize {
        let Some(spec) = &self.spec else { return 0 };
        let rules = list(spec.rules.as_ref(), |rule| {
            let paths = list(rule.http.as_ref().map(|http| &http.paths), |path| {
                text(&path.path) + path.path_type.len() + BLOCK_OVERHEAD + backend_bytes(&path.backend)
            });
            text(&rule.host) + paths
        });
        let tls = list(spec.tls.as_ref(), |tls| {
            texts(tls.hosts.as_ref()) + text(&tls.secret_name)
        });
        rules + tls + text(&spec.ingress_class_name) + spec.default_backend.as_ref().map_or(0, backend_bytes)
    }

    fn restricts_access(&self) -> bool {
        restricts_access(self)
    }
}

impl Kind for Service {
    const NAMESPACE_BYTES_MAX: usize = SERVICE_BYTES;
    const UNIT: &'static str = "bytes of memory for Services";

    fn trim(&mut self) {
        // MetalLB's mark matters only on the add-on's own Service.
        keep_annotations(self, |key| {
            key.ends_with("/ip-allocated-from-pool")
                || key == MANAGED_ANNOTATION
                || key == AUTHENTICATOR_ANNOTATION
                || key == OPEN_PORTS_ANNOTATION
        });
        self.metadata.labels = None;

        self.spec = self.spec.take().map(|mut spec| {
            _ = shrunk(&mut spec.ports);
            ServiceSpec {
                type_: spec.type_,
                ports: spec.ports,
                ip_families: spec.ip_families,
                cluster_ips: spec.cluster_ips,
                external_ips: spec.external_ips,
                ..ServiceSpec::default()
            }
        });
    }

    fn content_bytes(&self) -> usize {
        let Some(spec) = &self.spec else { return 0 };
        let ports = list(spec.ports.as_ref(), |port| {
            // A target port's name has at most 15 characters.
            text(&port.name) + text(&port.protocol) + text(&port.app_protocol) + 2 * BLOCK_OVERHEAD
        });
        ports
            + text(&spec.type_)
            + texts(spec.ip_families.as_ref())
            + texts(spec.cluster_ips.as_ref())
            + texts(spec.external_ips.as_ref())
    }
}

impl Kind for EndpointSlice {
    const NAMESPACE_BYTES_MAX: usize = SLICE_BYTES;
    const UNIT: &'static str = "bytes of memory for EndpointSlices";

    fn trim(&mut self) {
        keep_annotations(self, |key| {
            key == MANAGED_ANNOTATION || key == ADDRESSES_ANNOTATION
        });
        let labels = self.metadata.labels.iter_mut();
        labels.for_each(|labels| labels.retain(|key, _| key == SERVICE_LABEL));
        _ = shrunk(&mut self.ports);
        shrunk(&mut self.endpoints).for_each(|endpoint| endpoint.addresses.shrink_to_fit());
    }

    fn content_bytes(&self) -> usize {
        let ports = list(self.ports.as_ref(), |port| {
            text(&port.name) + text(&port.protocol) + text(&port.app_protocol)
        });
        let endpoints = list(self.endpoints.as_ref(), |endpoint| {
            texts(Some(&endpoint.addresses)) + text(&endpoint.node_name)
        });
        ports + endpoints
    }
}

impl Kind for Secret {
    const NAMESPACE_BYTES_MAX: usize = SECRET_BYTES;
    const UNIT: &'static str = "bytes of memory for Secrets";

    fn trim(&mut self) {
        self.type_ = None;
        let mut marks = self.metadata.annotations.take().unwrap_or_default();
        marks.retain(|key, _| key == DIRECTORY_ANNOTATION || key == DIGEST_ANNOTATION);
        credentials::trim(self);
        if !marks.is_empty() {
            self.metadata
                .annotations
                .get_or_insert_default()
                .append(&mut marks);
        }
        self.data.take_if(|data| data.is_empty());
    }

    fn content_bytes(&self) -> usize {
        let data = self.data.iter();
        data.map(|data| map_bytes(data.values().map(|value| value.0.capacity())))
            .sum()
    }
}

impl Kind for ConfigMap {
    const NAMESPACE_BYTES_MAX: usize = CONFIG_MAP_BYTES;
    const UNIT: &'static str = "bytes of memory for ConfigMaps";

    fn trim(&mut self) {
        (self.metadata.annotations, self.metadata.labels, self.binary_data) = (None, None, None);
        let data = self.data.iter().flatten();
        // It may be a list of headers.
        if data.clone().all(|(key, _)| !key.contains('.'))
            && data.map(|(key, text)| key.len() + text.len()).sum::<usize>() <= HEADER_MAP_BYTES_MAX
        {
            return;
        }
        let authority = self
            .data
            .take()
            .and_then(|mut data| data.remove_entry(credentials::CA));
        self.data = authority
            .filter(|(_, text)| text.len() <= CREDENTIAL_BYTES_MAX)
            .map(|entry| [entry].into());
    }

    fn content_bytes(&self) -> usize {
        self.data.as_ref().map_or(0, |data| {
            map_bytes(data.iter().map(|(key, text)| key.len() + text.len()))
        })
    }
}

impl Kind for Object {
    const NAMESPACE_BYTES_MAX: usize = GATEWAY_KIND_BYTES;
    const UNIT: &'static str = "bytes of memory for this kind";

    fn trim(&mut self) {
        self.metadata.labels = None;
        keep_annotations(self, |key| {
            key.starts_with(OWN_PREFIX) || CERT_MANAGER_ANNOTATIONS.contains(&key)
        });
    }

    fn restricts_access(&self) -> bool {
        self.has_restriction()
    }

    /// As with Ingresses, the status does not count.
    fn content_bytes(&self) -> usize {
        self.spec.0.len() + BLOCK_OVERHEAD
    }
}
