//! Computes an APIService's Available condition from its Service and endpoints, with upstream's reasons and messages.

use std::sync::Arc;

use jiff::Timestamp;
use keelson_machinery::{Value, meta, time};
use serde_json::json;

use super::remote::Service;
use crate::outbound::service::port_of;

/// What the condition `Available` says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    pub is_available: bool,
    pub reason: &'static str,
    pub message: String,
}

impl Verdict {
    /// Served by an API server of the cluster's own.
    pub fn local() -> Self {
        Self {
            is_available: true,
            reason: "Local",
            message: "Local APIServices are always available".to_owned(),
        }
    }

    pub fn passed() -> Self {
        Self {
            is_available: true,
            reason: "Passed",
            message: "all checks passed".to_owned(),
        }
    }

    pub fn failed(reason: &'static str, message: String) -> Self {
        Self {
            is_available: false,
            reason,
            message,
        }
    }

    /// The APIService with this as its condition; `None`: it says so already.
    pub fn told(&self, api_service: &Value, now: Timestamp) -> Option<Value> {
        let status = if self.is_available { "True" } else { "False" };
        let conditions = api_service["status"]["conditions"].as_array();
        let mut conditions = conditions.cloned().unwrap_or_default();
        let place = conditions
            .iter()
            .position(|condition| condition["type"] == "Available");
        let old = place.map_or(&Value::Null, |place| &conditions[place]);
        let since = match old["status"] == status {
            true => old["lastTransitionTime"].clone(),
            false => time::format_rfc3339(now).into(),
        };
        let new = json!({
            "type": "Available", "status": status, "lastTransitionTime": since,
            "reason": self.reason, "message": self.message,
        });
        if *old == new {
            return None;
        }
        match place {
            Some(place) => conditions[place] = new,
            None => conditions.push(new),
        }
        let mut updated = api_service.clone();
        updated["status"]["conditions"] = conditions.into();
        Some(updated)
    }
}

/// Whether Service and endpoints are there; `slices` are those of the Service.
///
/// # Errors
/// What is missing.
pub fn look(wanted: &Service, service: Option<&Value>, slices: &[Arc<Value>]) -> Result<(), Verdict> {
    let Service {
        namespace,
        name,
        port,
    } = wanted;
    let Some(service) = service else {
        let message = format!("service/{name} in {namespace:?} is not present");
        return Err(Verdict::failed("ServiceNotFound", message));
    };
    // Where others lead, only a request can tell.
    if service["spec"]["type"] != "ClusterIP" {
        return Ok(());
    }
    let Some(own) = port_of(service, *port) else {
        let message = format!("service/{name} in {namespace:?} is not listening on port {port}");
        return Err(Verdict::failed("ServicePortError", message));
    };
    if slices.is_empty() {
        let message = format!("cannot find endpointslices for service/{name} in {namespace:?}");
        return Err(Verdict::failed("EndpointsNotFound", message));
    }
    let port_name = own["name"].as_str().unwrap_or_default();
    if !slices.iter().any(|slice| is_ready(slice, port_name)) {
        let message = format!(
            "endpointslices for service/{name} in {namespace:?} have no addresses with port name {port_name:?}"
        );
        return Err(Verdict::failed("MissingEndpoints", message));
    }
    Ok(())
}

/// The endpoints of a Service.
pub fn slices_of(slices: Vec<Arc<Value>>, service: &str) -> Vec<Arc<Value>> {
    let own = slices
        .into_iter()
        .filter(|slice| meta::label(slice, "kubernetes.io/service-name") == Some(service));
    own.collect()
}

fn is_ready(slice: &Value, port_name: &str) -> bool {
    let any = |list: &Value, holds: &dyn Fn(&Value) -> bool| {
        list.as_array().is_some_and(|list| list.iter().any(holds))
    };
    any(&slice["endpoints"], &|endpoint| {
        endpoint["conditions"]["ready"] != false
    }) && any(&slice["ports"], &|port| {
        port["name"].as_str().unwrap_or_default() == port_name && port["port"].is_u64()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_told_as_upstream_does() {
        let wanted = Service {
            namespace: "ns".to_owned(),
            name: "s".to_owned(),
            port: 443,
        };
        let service =
            |port: u16| json!({"spec": {"type": "ClusterIP", "ports": [{"name": "https", "port": port}]}});
        let slice = |ready: bool, port: &str| {
            Arc::new(json!({
                "ports": [{"name": port, "port": 8443}],
                "endpoints": [{"addresses": ["10.0.0.1"], "conditions": {"ready": ready}}],
            }))
        };
        let outside = json!({"spec": {"type": "ExternalName"}});
        let missing = "endpointslices for service/s in \"ns\" have no addresses with port name \"https\"";
        for (service, slices, reason, message) in [
            (
                None,
                vec![],
                "ServiceNotFound",
                "service/s in \"ns\" is not present",
            ),
            (
                Some(service(80)),
                vec![],
                "ServicePortError",
                "service/s in \"ns\" is not listening on port 443",
            ),
            (
                Some(service(443)),
                vec![],
                "EndpointsNotFound",
                "cannot find endpointslices for service/s in \"ns\"",
            ),
            (
                Some(service(443)),
                vec![slice(false, "https")],
                "MissingEndpoints",
                missing,
            ),
            (
                Some(service(443)),
                vec![slice(true, "http")],
                "MissingEndpoints",
                missing,
            ),
            (
                Some(service(443)),
                vec![slice(false, "https"), slice(true, "https")],
                "",
                "",
            ),
            (Some(outside), vec![], "", ""),
        ] {
            let found = look(&wanted, service.as_ref(), &slices).err();
            let found = found.as_ref();
            assert_eq!(found.map_or("", |verdict| verdict.reason), reason);
            assert_eq!(found.map_or("", |verdict| verdict.message.as_str()), message);
        }
    }

    #[test]
    fn a_condition_keeps_its_time_until_it_turns() {
        let at = |second: i64| Timestamp::from_second(second).unwrap();
        let first = Verdict::failed("ServiceNotFound", "gone".to_owned())
            .told(&json!({}), at(0))
            .unwrap();
        let second = Verdict::failed("EndpointsNotFound", "empty".to_owned())
            .told(&first, at(10))
            .unwrap();
        let third = Verdict::passed().told(&second, at(20)).unwrap();
        let since = |api_service: &Value| {
            let conditions = api_service["status"]["conditions"].as_array().unwrap();
            assert_eq!(conditions.len(), 1);
            conditions[0]["lastTransitionTime"].clone()
        };
        assert_eq!(since(&first), since(&second));
        assert_eq!(since(&third), "1970-01-01T00:00:20Z");
        assert_eq!(Verdict::passed().told(&third, at(30)), None);
    }
}
