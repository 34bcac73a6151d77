//! Assigns EndpointSlices to their Services, within each namespace's share of memory. Pure.

use std::collections::{BTreeMap, HashMap};

use k8s_openapi::api::discovery::v1::EndpointSlice;

use crate::limits::{NAMESPACE_SLICE_BYTES_MAX, SLICE_BYTES_MAX};
use crate::model::{ServiceName, Slice, SliceSource};

/// A change of one slice of a Service.
pub(crate) struct SliceUpdate {
    pub service: ServiceName,
    pub name: String,
    /// `None` if the slice has left the Service.
    pub slice: Option<Slice>,
    /// Whether endpoints were left out for lack of memory.
    pub is_cut: bool,
}

/// What is known about the slices in the model, by namespace.
#[derive(Default)]
pub(crate) struct Slices(HashMap<String, Share>);

#[derive(Default)]
struct Share {
    /// The Service and the bytes of each slice. A slice can change its Service, and a deleted one does not name it.
    held: HashMap<String, (ServiceName, usize)>,
    bytes: usize,
    /// The slices that the share has cut, with the bytes that they want.
    waiting: BTreeMap<String, (SliceSource, usize)>,
}

impl Slices {
    /// Takes in the new version of a slice, or its deletion. The slice's own update comes before those of the slices
    /// for which it has made room.
    pub(crate) fn update(
        &mut self,
        key: &str,
        slice: Option<&EndpointSlice>,
        own_node: &str,
    ) -> Vec<SliceUpdate> {
        let (namespace, name) = key.split_once('/').unwrap_or(("", key));
        let share = self.0.entry(namespace.to_owned()).or_default();
        let (before, owner) = (share.bytes, slice.and_then(Slice::owner));
        let former = share.remove(name).filter(|former| Some(former) != owner.as_ref());
        let mut updates = Vec::from_iter(former.map(|service| SliceUpdate {
            service,
            name: name.to_owned(),
            slice: None,
            is_cut: false,
        }));
        if let Some((service, slice)) = owner.zip(slice) {
            updates.push(share.insert(name.to_owned(), service, SliceSource::new(slice, own_node)));
        }
        if share.bytes < before {
            while let Some(update) = share.complete_one() {
                updates.push(update);
            }
        }
        if share.held.is_empty() {
            self.0.remove(namespace);
        }
        updates
    }
}

impl Share {
    fn remove(&mut self, name: &str) -> Option<ServiceName> {
        let (service, bytes) = self.held.remove(name)?;
        self.bytes -= bytes;
        self.waiting.remove(name);
        Some(service)
    }

    fn insert(&mut self, name: String, service: ServiceName, source: SliceSource) -> SliceUpdate {
        let (_, wanted) = source.fitting(SLICE_BYTES_MAX);
        let (count, bytes) = source.fitting(wanted.min(NAMESPACE_SLICE_BYTES_MAX - self.bytes));
        let (slice, is_cut) = (Some(source.expand(count)), count < source.endpoints.len());
        self.bytes += bytes;
        self.held.insert(name.clone(), (service.clone(), bytes));
        if bytes < wanted {
            self.waiting.insert(name.clone(), (source, wanted));
        }
        SliceUpdate {
            service,
            name,
            slice,
            is_cut,
        }
    }

    /// Builds one of the waiting slices again, if it fits now.
    fn complete_one(&mut self) -> Option<SliceUpdate> {
        let (held, room) = (&self.held, NAMESPACE_SLICE_BYTES_MAX - self.bytes);
        let mut fitting = self
            .waiting
            .extract_if(.., |name, (_, wanted)| *wanted <= room + held[name].1);
        let (name, (source, _)) = fitting.next()?;
        drop(fitting);
        let service = self.remove(&name)?;
        Some(self.insert(name, service, source))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A slice whose endpoints take 1 KiB for each port.
    fn slice(namespace: &str, service: Option<&str>, ports: u16, endpoints: u8) -> EndpointSlice {
        let hint = "n".repeat(1024 - size_of::<crate::model::Endpoint>() - size_of::<String>());
        let endpoint =
            |n| json!({"addresses": [format!("10.0.0.{n}")], "hints": {"forNodes": [{"name": hint}]}});
        let labels = service.map(|service| json!({"kubernetes.io/service-name": service}));
        let slice = json!({"metadata": {"namespace": namespace, "labels": labels}, "addressType": "IPv4",
            "ports": Value::from_iter((1..=ports).map(|port| json!({"port": port}))),
            "endpoints": Value::from_iter((1..=endpoints).map(endpoint))});
        from_value(slice).unwrap()
    }

    /// Each update as `SERVICE:SLICE=ENDPOINTS`, with `!` if it is cut.
    fn updates(slices: &mut Slices, key: &str, slice: Option<&EndpointSlice>) -> String {
        let describe = |update: SliceUpdate| {
            let endpoints = update.slice.map(|slice| slice.ports[0].2.len().to_string());
            let (endpoints, mark) = (
                endpoints.as_deref().unwrap_or("gone"),
                if update.is_cut { "!" } else { "" },
            );
            format!("{}:{}={endpoints}{mark}", update.service, update.name)
        };
        Vec::from_iter(slices.update(key, slice, "n").into_iter().map(describe)).join(" ")
    }

    #[test]
    fn slice_leaves_its_service_when_its_label_changes() {
        let labelled = |service| Some(slice("ns", service, 1, 1));
        let mut slices = Slices::default();
        for (slice, expected) in [
            (labelled(Some("blue")), "ns/blue:s=1"),
            (labelled(Some("blue")), "ns/blue:s=1"),
            (labelled(Some("green")), "ns/blue:s=gone ns/green:s=1"),
            (labelled(None), "ns/green:s=gone"),
            (labelled(Some("blue")), "ns/blue:s=1"),
            (None, "ns/blue:s=gone"),
        ] {
            assert_eq!(updates(&mut slices, "ns/s", slice.as_ref()), expected);
        }
        assert!(slices.0.is_empty());
    }

    #[test]
    fn hints_count_against_the_limit_of_a_slice() {
        let large = slice("a", Some("web"), 1024, 200);
        assert_eq!(
            updates(&mut Slices::default(), "a/s", Some(&large)),
            "a/web:s=16!"
        );
    }

    #[test]
    fn namespace_over_its_share_cuts_only_its_own_slices_until_there_is_room() {
        let (mut slices, large) = (Slices::default(), slice("a", Some("web"), 1024, 15));
        let filled =
            ["a/1", "a/2", "a/3", "a/4", "a/5", "a/6"].map(|key| updates(&mut slices, key, Some(&large)));
        assert_eq!(filled[3..], ["a/web:4=15", "a/web:5=4!", "a/web:6=0!"]);
        let other = slice("b", Some("web"), 1024, 15);
        assert_eq!(updates(&mut slices, "b/1", Some(&other)), "b/web:1=15");
        assert_eq!(updates(&mut slices, "a/1", Some(&large)), "a/web:1=15");
        assert_eq!(updates(&mut slices, "a/1", None), "a/web:1=gone a/web:5=15");
        assert_eq!(updates(&mut slices, "a/2", None), "a/web:2=gone a/web:6=15");
    }
}
