//! Warnings about deprecated and ignored fields of a Service.

use keelson_machinery::{Cursor, Value, meta};

use super::service::{TOPOLOGY_HINTS, TOPOLOGY_MODE};
use crate::warnings;

pub fn of(service: &Value) -> Vec<String> {
    let (spec, mut out) = (Cursor::root(service).child("spec"), Vec::new());
    if meta::annotation(service, TOPOLOGY_HINTS).is_some() {
        out.push(format!(
            "annotation {TOPOLOGY_HINTS} is deprecated, please use {TOPOLOGY_MODE} instead"
        ));
    }
    let (external_ips, balancer_ip) = (spec.child("externalIPs"), spec.child("loadBalancerIP"));
    let (headless, is_alias) = (
        spec.child("clusterIP").str() == "None",
        spec.child("type").str() == "ExternalName",
    );
    let external_ips_text = match (headless, is_alias) {
        (true, _) => "spec.externalIPs is ignored for headless services",
        (_, true) => "spec.externalIPs is ignored when spec.type is \"ExternalName\"",
        _ => "spec.externalIPs is deprecated and may no longer be implemented in some clusters",
    };
    for (applies, text) in [
        (
            headless && !balancer_ip.is_zero(),
            "spec.loadBalancerIP is ignored for headless services",
        ),
        (!external_ips.is_empty(), external_ips_text),
        (
            headless && spec.child("sessionAffinity").str() != "None",
            "spec.SessionAffinity is ignored for headless services",
        ),
        (
            !is_alias && !spec.child("externalName").is_zero(),
            "spec.externalName is ignored when spec.type is not \"ExternalName\"",
        ),
        (
            spec.child("trafficDistribution").str() == "PreferClose",
            "spec.trafficDistribution: \"PreferClose\" is deprecated; use \"PreferSameZone\"",
        ),
    ] {
        if applies {
            out.push(text.to_owned());
        }
    }
    for ip in spec
        .child("clusterIPs")
        .items()
        .chain(external_ips.items())
        .chain([balancer_ip])
    {
        warnings::ip(&mut out, &ip);
    }
    for range in spec.child("loadBalancerSourceRanges").items() {
        warnings::cidr(&mut out, &range);
    }
    out
}
