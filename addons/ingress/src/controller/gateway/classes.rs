//! Plans the default GatewayClass and the status of our classes.

use std::collections::BTreeSet;

use jiff::Timestamp;
use keelson_controller::{Action, Verb};
use serde_json::{Value, json};

use super::conditions::{ACCEPTED, Condition, Status, write};
use crate::gateway::model::our_classes;
use crate::gateway::objects::{Cluster, GROUP, Kind, Object};
use crate::routing::configuration::CONTROLLER;

const DEFAULT_CLASS: &str = "keelson";

/// The CRDs of the standard channel have no fields for these.
const EXPERIMENTAL_FEATURES: &str =
    "HTTPRouteRetry HTTPRouteRetryBackendTimeout HTTPRouteRetryConnectionError";
const FEATURES: &str = "
    BackendTLSPolicy BackendTLSPolicySANValidation GRPCRoute GRPCRouteNamedRouteRule Gateway GatewayAddressEmpty
    GatewayBackendClientCertificate GatewayFrontendClientCertificateValidation
    GatewayFrontendClientCertificateValidationInsecureFallback GatewayHTTPListenerIsolation
    GatewayHTTPSListenerDetectMisdirectedRequests GatewayInfrastructurePropagation GatewayPort8080 \
    GatewayStaticAddresses
    HTTPRoute HTTPRoute303RedirectStatusCode HTTPRoute307RedirectStatusCode HTTPRoute308RedirectStatusCode
    HTTPRouteBackendProtocolH2C HTTPRouteBackendProtocolWebSocket HTTPRouteBackendRequestHeaderModification
    HTTPRouteBackendTimeout HTTPRouteCORS HTTPRouteDestinationPortMatching HTTPRouteHostRewrite HTTPRouteMethodMatching
    HTTPRouteNamedRouteRule HTTPRouteParentRefPort HTTPRoutePathRedirect HTTPRoutePathRewrite HTTPRoutePortRedirect
    HTTPRouteQueryParamMatching HTTPRouteRequestMirror HTTPRouteRequestMultipleMirrors HTTPRouteRequestPercentageMirror
    HTTPRouteRequestTimeout HTTPRouteResponseHeaderModification HTTPRouteSchemeRedirect ListenerSet ReferenceGrant
    TCPRoute TLSRoute TLSRouteModeMixed TLSRouteModeTerminate UDPRoute";

pub fn plan(cluster: &dyn Cluster, is_experimental: bool, now: Timestamp) -> Vec<Action> {
    let (all, ours) = (
        cluster.objects(Kind::GatewayClass, "").objects,
        our_classes(cluster),
    );
    if ours.is_empty() && !all.iter().any(|class| class.name() == DEFAULT_CLASS) {
        let class = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": Kind::GatewayClass.name(),
            "metadata": {"name": DEFAULT_CLASS}, "spec": {"controllerName": CONTROLLER},
        });
        return vec![write(Verb::Create, Kind::GatewayClass, &Object::default(), class)];
    }
    let experimental = EXPERIMENTAL_FEATURES
        .split_whitespace()
        .filter(|_| is_experimental);
    let sorted = BTreeSet::from_iter(FEATURES.split_whitespace().chain(experimental));
    let features = Value::from_iter(sorted.iter().map(|name| json!({"name": name})));
    let plan_status = |class: &Object| {
        let status = Status::of(Kind::GatewayClass, class, now);
        let accepted = Condition::unless(ACCEPTED, ours.get(class.name())?.clone());
        status.patch(
            json!({"conditions": status.conditions(&status.current, &[accepted]),
                "supportedFeatures": features}),
        )
    };
    all.iter().filter_map(|class| plan_status(class)).collect()
}
