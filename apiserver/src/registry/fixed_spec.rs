//! The spec of a pod during a write that does not change it.
//!
//! Most writes of a pod are its binding, its statuses, changes of its metadata and its deletion. They parse the spec without
//! its largest fields, and copy its stored text to their result. Webhooks, policies and error messages get the whole spec.

use std::ops::Range;
use std::sync::OnceLock;

use bytes::Bytes;
use keelson_admission::AbridgePermit;
use keelson_machinery::Value;
use keelson_schema::types::TypeDef;

use crate::storage::codec;

/// The fields of a spec and its [`PARTS`] that no default, admission plugin or validation of these writes depends on.
/// A valid spec stays valid without them.
const OMITTED: [&[u8]; 21] = [
    b"args",
    b"command",
    b"env",
    b"envFrom",
    b"hostAliases",
    b"imagePullSecrets",
    b"labelSelector",
    b"lifecycle",
    b"livenessProbe",
    b"matchLabelKeys",
    b"mismatchLabelKeys",
    b"nodeAffinity",
    b"options",
    b"ports",
    b"readinessGates",
    b"readinessProbe",
    b"startupProbe",
    b"topologySpreadConstraints",
    b"volumeDevices",
    b"volumeMounts",
    b"volumes",
];
/// The structs, and lists of structs, that have such fields.
const PARTS: [&[u8]; 10] = [
    b"affinity",
    b"containers",
    b"dnsConfig",
    b"ephemeralContainers",
    b"initContainers",
    b"podAffinity",
    b"podAffinityTerm",
    b"podAntiAffinity",
    b"preferredDuringSchedulingIgnoredDuringExecution",
    b"requiredDuringSchedulingIgnoredDuringExecution",
];

#[derive(Clone, Debug)]
pub(crate) struct FixedSpec {
    whole: Bytes,
    abridged: Bytes,
    /// The abridged and the whole spec, once a webhook or policy has needed them.
    parsed: OnceLock<[Value; 2]>,
}

impl FixedSpec {
    /// The pod's JSON with an abridged spec, and what restores it. `place` is that of the spec.
    pub(super) fn abridge(pod: &Bytes, place: Range<usize>, _: AbridgePermit) -> (Bytes, Self) {
        let mut out = Vec::with_capacity(pod.len());
        out.extend_from_slice(&pod[..place.start]);
        write_abridged(&pod[place.clone()], &mut out);
        let end = out.len();
        out.extend_from_slice(&pod[place.end..]);
        let out = Bytes::from(out);
        let spec = Self {
            abridged: out.slice(place.start..end),
            whole: pod.slice(place),
            parsed: OnceLock::new(),
        };
        (out, spec)
    }

    pub(crate) fn text(&self) -> &[u8] {
        &self.whole
    }

    /// Gives an encoded pod the stored fields of its spec. A field that the write added, such as `nodeName`, stays.
    pub(super) fn restore(&self, pod: &[u8], def: &TypeDef) -> Option<Bytes> {
        let place = codec::member(pod, 0, "spec")?;
        let (before, written, after) = (&pod[..place.start], &pod[place.clone()], &pod[place.end..]);
        if written == self.abridged {
            return Some([before, &self.whole, after].concat().into());
        }
        let fields = &def.field("spec")?.shape.object()?.fields;
        let position = |key: &[u8]| fields.iter().position(|field| field.name.as_bytes() == key);
        let mut members: Vec<_> = codec::members(&self.whole)
            .chain(codec::members(written))
            .collect();
        members.sort_by_cached_key(|member| (position(member.key).unwrap_or(usize::MAX), member.key));
        members.dedup_by_key(|member| member.key);
        let members: Vec<_> = members.iter().map(|member| member.text).collect();
        Some([before, b"{", &members.join(&b','), b"}", after].concat().into())
    }

    /// Gives a parsed pod the whole spec, unless a webhook has changed its spec.
    pub(crate) fn expand(&self, pod: &mut Value) {
        let [abridged, whole] = self.parsed();
        replace_spec(pod, abridged, whole);
    }

    /// Undoes [`Self::expand`].
    pub(crate) fn collapse(&self, pod: &mut Value) {
        let [abridged, whole] = self.parsed();
        replace_spec(pod, whole, abridged);
    }

    fn parsed(&self) -> &[Value; 2] {
        self.parsed.get_or_init(|| {
            [&self.abridged, &self.whole].map(|text| serde_json::from_slice(text).unwrap_or_default())
        })
    }
}

fn replace_spec(pod: &mut Value, from: &Value, to: &Value) {
    if pod["spec"] == *from {
        pod["spec"] = to.clone();
    }
}

/// Copies a spec or one of its parts without the omitted fields.
fn write_abridged(value: &[u8], out: &mut Vec<u8>) {
    if value.starts_with(b"[{") {
        for (index, item) in codec::items(value).enumerate() {
            out.push(if index == 0 { b'[' } else { b',' });
            write_abridged(item, out);
        }
        return out.push(b']');
    }
    if !value.starts_with(b"{") {
        return out.extend_from_slice(value);
    }
    out.push(b'{');
    let kept = codec::members(value).filter(|member| !OMITTED.contains(&member.key));
    for (index, member) in kept.enumerate() {
        out.extend((index > 0).then_some(b','));
        if PARTS.contains(&member.key) {
            out.extend_from_slice(&member.text[..member.text.len() - member.value.len()]);
            write_abridged(member.value, out);
        } else {
            out.extend_from_slice(member.text);
        }
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use keelson_schema::{json, types};
    use serde_json::json;

    use super::*;

    fn def() -> &'static TypeDef {
        types::of("", "v1", "Pod").unwrap()
    }

    /// A pod, the same pod abridged, and its spec.
    fn example() -> (Value, Value, FixedSpec) {
        let container =
            json!({"name": "a", "env": [{"name": "]}\"", "value": "\\"}], "restartPolicy": "Never"});
        let pod = json!({"metadata": {"labels": {"spec": "env"}}, "status": {}, "spec": {
            "volumes": [{"name": "v"}], "containers": [container, container], "nodeSelector": {"env": "a"},
            "priority": 1, "fieldOfLaterRelease": true, "dnsConfig": {"searches": ["a"], "options": [{"name": "a"}]},
            "affinity": {"nodeAffinity": {}, "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [
                {"labelSelector": {}, "topologyKey": "a"}]}},
        }});
        let text = Bytes::from(json::to_vec(&pod, def()));
        let permit = keelson_admission::chain(&Default::default())
            .unwrap()
            .abridge_permit()
            .unwrap();
        let (abridged, spec) = FixedSpec::abridge(&text, codec::member(&text, 0, "spec").unwrap(), permit);
        (pod, serde_json::from_slice(&abridged).unwrap(), spec)
    }

    #[test]
    fn omits_large_fields_of_the_spec_and_its_parts_only() {
        let container = json!({"name": "a", "restartPolicy": "Never"});
        let expected = json!({
            "containers": [container, container], "nodeSelector": {"env": "a"}, "priority": 1,
            "fieldOfLaterRelease": true, "dnsConfig": {"searches": ["a"]},
            "affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "a"}]}},
        });
        assert_eq!(example().1["spec"], expected);
    }

    #[test]
    fn restores_the_bytes_that_the_whole_pod_encodes_to() {
        for (part, field) in [("status", "phase"), ("spec", "nodeName")] {
            let (mut pod, mut abridged, spec) = example();
            pod[part][field] = "changed".into();
            abridged[part][field] = "changed".into();
            let restored = spec.restore(&json::to_vec(&abridged, def()), def()).unwrap();
            assert_eq!(restored, json::to_vec(&pod, def()), "{field}");
        }
    }

    #[test]
    fn expanding_keeps_the_changes_of_a_webhook() {
        let (pod, abridged, spec) = example();
        let mut shown = abridged.clone();
        spec.expand(&mut shown);
        assert_eq!(shown, pod);
        spec.collapse(&mut shown);
        assert_eq!(shown, abridged);

        let mut changed = pod;
        changed["spec"]["volumes"][0]["name"] = "other".into();
        shown.clone_from(&changed);
        spec.collapse(&mut shown);
        spec.expand(&mut shown);
        assert_eq!(shown, changed);
    }
}
