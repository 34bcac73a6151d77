//! Taints and tolerations, host ports, pod affinity terms, topology spread constraints.

use k8s_openapi::api::core::v1::{self as api, PodAffinityTerm};
use keelson_rules::taints::{TaintRef, TolerationRef};

use super::distinct;
use super::labels::{Labels, Selector};

/// What a taint does to pods that do not tolerate it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Effect {
    NoSchedule,
    PreferNoSchedule,
    NoExecute,
}

impl Effect {
    fn parse(text: &str) -> Option<Self> {
        [Self::NoSchedule, Self::PreferNoSchedule, Self::NoExecute]
            .into_iter()
            .find(|effect| effect.as_str() == text)
    }

    fn as_str(self) -> &'static str {
        match self {
            Self::NoSchedule => "NoSchedule",
            Self::PreferNoSchedule => "PreferNoSchedule",
            Self::NoExecute => "NoExecute",
        }
    }

    /// Whether an untolerated taint of this effect keeps a new pod away.
    pub fn repels(self) -> bool {
        self != Self::PreferNoSchedule
    }
}

/// A node's taint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Taint {
    pub key: Box<str>,
    pub value: Box<str>,
    pub effect: Effect,
}

impl Taint {
    /// From the API's form; a taint of an unknown effect is ignored.
    pub fn new(taint: &api::Taint) -> Option<Self> {
        Some(Self {
            key: taint.key.as_str().into(),
            value: taint.value.as_deref().unwrap_or_default().into(),
            effect: Effect::parse(&taint.effect)?,
        })
    }
}

/// A pod's toleration.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Toleration {
    key: Box<str>,
    operator: Box<str>,
    value: Box<str>,
    /// `None` tolerates every effect.
    pub effect: Option<Effect>,
}

impl Toleration {
    /// From the API's form; one that cannot be read tolerates nothing and is dropped.
    pub fn new(t: &api::Toleration) -> Option<Self> {
        let operator = t.operator.as_deref().unwrap_or_default().into();
        let effect = match t.effect.as_deref().unwrap_or_default() {
            "" => None,
            text => Some(Effect::parse(text)?),
        };
        Some(Self {
            key: t.key.as_deref().unwrap_or_default().into(),
            operator,
            value: t.value.as_deref().unwrap_or_default().into(),
            effect,
        })
    }

    /// The key, and the value unless the toleration can match several.
    fn order(&self) -> (&str, Option<&str>) {
        let is_exact = matches!(&*self.operator, "" | "Equal");
        (&self.key, is_exact.then_some(&*self.value))
    }

    /// Without duplicates, in the order that [`Self::any_tolerates`] needs.
    pub(crate) fn sorted(all: impl Iterator<Item = Self>) -> Box<[Self]> {
        let mut all = distinct(all);
        all.sort_by(|a, b| a.order().cmp(&b.order()));
        all
    }

    /// Whether one of the tolerations tolerates the taint. It tries only those with the taint's key and value, or none.
    pub(crate) fn any_tolerates(sorted: &[Self], taint: &Taint) -> bool {
        let (key, value) = (&*taint.key, Some(&*taint.value));
        [(key, value), (key, None), ("", value), ("", None)]
            .into_iter()
            .any(|wanted| {
                let rest = &sorted[sorted.partition_point(|t| t.order() < wanted)..];
                rest.iter()
                    .take_while(|t| t.order() == wanted)
                    .any(|t| t.tolerates(taint))
            })
    }

    /// Whether it tolerates the taint.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        let toleration = TolerationRef {
            key: &self.key,
            operator: &self.operator,
            value: &self.value,
            effect: self.effect.map_or("", Effect::as_str),
        };
        toleration.tolerates(TaintRef {
            key: &taint.key,
            value: &taint.value,
            effect: taint.effect.as_str(),
        })
    }
}

/// A port a pod takes on its node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct HostPort {
    /// `0.0.0.0` is every address.
    pub ip: Box<str>,
    pub protocol: Box<str>,
    pub port: i32,
}

const ANY_IP: &str = "0.0.0.0";

impl HostPort {
    /// Whether both cannot be on one node.
    pub fn conflicts(&self, other: &Self) -> bool {
        self.port == other.port
            && self.protocol == other.protocol
            && (self.ip == other.ip || &*self.ip == ANY_IP || &*other.ip == ANY_IP)
    }

    /// The order of a pod's ports.
    pub(crate) fn order(&self) -> (i32, &str, &str) {
        (self.port, &self.protocol, &self.ip)
    }

    /// Whether the sorted ports of two pods conflict. The shorter list is looked up in the longer.
    pub(crate) fn any_conflict(a: &[Self], b: &[Self]) -> bool {
        let (shorter, longer) = if a.len() < b.len() { (a, b) } else { (b, a) };
        shorter.iter().any(|own| {
            // The empty address finds the first entry with this port and protocol.
            [&*own.ip, ANY_IP, ""].into_iter().any(|ip| {
                let at = longer.partition_point(|other| other.order() < (own.port, &*own.protocol, ip));
                longer.get(at).is_some_and(|other| other.conflicts(own))
            })
        })
    }
}

/// One term of pod affinity or anti-affinity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct AffinityTerm {
    pub topology_key: Box<str>,
    pub selector: Selector,
    /// Sorted.
    namespaces: Box<[Box<str>]>,
    namespace_selector: Option<Selector>,
}

impl AffinityTerm {
    /// From the API's form, for a pod of this namespace. The pod's labels do not matter: the API server merged
    /// `matchLabelKeys` into the selector when it created the pod.
    pub fn new(term: &PodAffinityTerm, namespace: &str, _labels: &Labels) -> Self {
        let mut namespaces: Vec<Box<str>> = term
            .namespaces
            .iter()
            .flatten()
            .map(|n| n.as_str().into())
            .collect();
        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(namespace.into());
        }
        namespaces.sort_unstable();
        Self {
            topology_key: term.topology_key.as_str().into(),
            selector: Selector::new(term.label_selector.as_ref()),
            namespaces: namespaces.into(),
            namespace_selector: term.namespace_selector.as_ref().map(|s| Selector::new(Some(s))),
        }
    }

    /// Whether a pod of this namespace (with these labels of its own) and these labels is meant.
    pub fn matches(&self, namespace: &str, namespace_labels: &Labels, labels: &Labels) -> bool {
        let in_namespace = self.namespaces.binary_search_by(|n| (**n).cmp(namespace)).is_ok()
            || self
                .namespace_selector
                .as_ref()
                .is_some_and(|s| s.matches(namespace_labels));
        in_namespace && self.selector.matches(labels)
    }
}

/// One topology spread constraint.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct SpreadConstraint {
    pub max_skew: i32,
    pub topology_key: Box<str>,
    pub selector: Selector,
    pub min_domains: i32,
    /// `DoNotSchedule`; otherwise `ScheduleAnyway`.
    pub required: bool,
    /// Nodes that do not match the pod's node affinity are left out of the count.
    pub honor_affinity: bool,
    /// Nodes with taints the pod does not tolerate are left out of the count.
    pub honor_taints: bool,
}

impl SpreadConstraint {
    /// From the API's form, for a pod of these labels. As upstream, an empty selector counts no pods.
    pub fn new(c: &api::TopologySpreadConstraint, labels: &Labels) -> Self {
        let selector = Selector::new(c.label_selector.as_ref()).and_same(c.match_label_keys.as_ref(), labels);
        Self {
            max_skew: c.max_skew,
            topology_key: c.topology_key.as_str().into(),
            selector: if selector.is_everything() {
                Selector::nothing()
            } else {
                selector
            },
            min_domains: c.min_domains.unwrap_or(1),
            required: c.when_unsatisfiable == "DoNotSchedule",
            honor_affinity: c.node_affinity_policy.as_deref() != Some("Ignore"),
            honor_taints: c.node_taints_policy.as_deref() == Some("Honor"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tolerations_meet_taints() {
        let taint = |json| Taint::new(&serde_json::from_str(json).unwrap()).unwrap();
        let dedicated = taint(r#"{"key":"dedicated","value":"gpu","effect":"NoSchedule"}"#);
        let cases = [
            (r#"{"operator":"Exists"}"#, true),
            (r#"{"key":"dedicated","operator":"Exists"}"#, true),
            (r#"{"key":"dedicated","value":"gpu"}"#, true),
            (r#"{"key":"dedicated","value":"gpu","effect":"NoSchedule"}"#, true),
            (r#"{"key":"dedicated","value":"gpu","effect":"NoExecute"}"#, false),
            (r#"{"key":"dedicated","value":"db"}"#, false),
            (r#"{"key":"other","operator":"Exists"}"#, false),
        ];
        for (text, expected) in cases {
            let toleration = Toleration::new(&serde_json::from_str(text).unwrap()).unwrap();
            assert_eq!(toleration.tolerates(&dedicated), expected, "{text}");
            assert_eq!(
                Toleration::any_tolerates(&[toleration], &dedicated),
                expected,
                "{text}"
            );
        }
        let sla = taint(r#"{"key":"sla","value":"900","effect":"NoSchedule"}"#);
        let above =
            Toleration::new(&serde_json::from_str(r#"{"key":"sla","operator":"Gt","value":"800"}"#).unwrap());
        assert!(above.unwrap().tolerates(&sla));
    }

    #[test]
    fn host_ports_conflict_by_address() {
        let port = |ip: &str, protocol: &str, port| HostPort {
            ip: ip.into(),
            protocol: protocol.into(),
            port,
        };
        let cases = [
            (port("0.0.0.0", "TCP", 80), port("10.0.0.1", "TCP", 80), true),
            (port("10.0.0.2", "TCP", 80), port("10.0.0.1", "TCP", 80), false),
            (port("10.0.0.1", "TCP", 80), port("10.0.0.1", "UDP", 80), false),
            (port("10.0.0.1", "TCP", 80), port("10.0.0.1", "TCP", 81), false),
        ];
        for (a, b, expected) in cases {
            assert_eq!(a.conflicts(&b), expected, "{a:?} {b:?}");
            assert_eq!(b.conflicts(&a), expected, "{b:?} {a:?}");
            let (a, b) = ([a], [b]);
            assert_eq!(
                [HostPort::any_conflict(&a, &b), HostPort::any_conflict(&b, &a)],
                [expected; 2],
                "{a:?} {b:?}"
            );
        }
    }
}
