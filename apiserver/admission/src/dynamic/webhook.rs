//! Parses webhook configurations, builds `AdmissionReview`s and interprets the responses.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use keelson_machinery::{Status, meta, names};
use keelson_schema::{decode, long_numbers, patch};
use serde_json::{Value, json};

use super::Seen;
use super::conditions::Conditions;
use super::matching::Matching;
use crate::value::{items, str_of};

/// The error of [`decode::untyped`] for JSON that is nested too deeply.
const TOO_DEEP: &str = "exceeded max depth";

/// Where a webhook is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Url(String),
    Service {
        namespace: String,
        name: String,
        path: String,
        port: u16,
    },
}

impl Place {
    /// Of a `clientConfig`, as every kind of webhook has one.
    pub fn of(client: &Value) -> Self {
        let service = &client["service"];
        match client["url"].as_str() {
            Some(url) => Self::Url(url.to_owned()),
            None => Self::Service {
                namespace: str_of(&service["namespace"]).to_owned(),
                name: str_of(&service["name"]).to_owned(),
                path: str_of(&service["path"]).to_owned(),
                port: service["port"]
                    .as_u64()
                    .and_then(|port| u16::try_from(port).ok())
                    .unwrap_or(443),
            },
        }
    }
}

/// The authorities of a `clientConfig` in PEM; empty: the system's.
pub fn ca_bundle(client: &Value) -> Vec<u8> {
    STANDARD.decode(str_of(&client["caBundle"])).unwrap_or_default()
}

/// One webhook of a configuration.
#[derive(Debug)]
pub struct Webhook {
    pub name: String,
    /// Identifies the webhook for reinvocation.
    pub key: String,
    pub matching: Matching,
    pub conditions: Conditions,
    pub place: Place,
    /// PEM; empty: the system's authorities.
    pub ca_bundle: Vec<u8>,
    pub timeout: Duration,
    /// `failurePolicy: Ignore`
    pub ignores_failure: bool,
    /// `reinvocationPolicy: IfNeeded`
    pub reinvoked: bool,
    /// Whether it supports dry runs.
    takes_dry_run: bool,
    /// `v1` or `v1beta1`: the first it lists that we know.
    version: &'static str,
}

/// All webhooks in call order: by configuration name, then as listed.
pub fn webhooks(configurations: &[impl AsRef<Value>]) -> Vec<Webhook> {
    let mut sorted: Vec<&Value> = configurations.iter().map(AsRef::as_ref).collect();
    sorted.sort_by_key(|configuration| meta::name(configuration));
    let all = sorted.into_iter().flat_map(|configuration| {
        let own = items(&configuration["webhooks"]).enumerate();
        own.map(|(index, webhook)| Webhook::new(meta::name(configuration), index, webhook))
    });
    all.collect()
}

impl Webhook {
    fn new(configuration: &str, index: usize, webhook: &Value) -> Self {
        let (name, client) = (str_of(&webhook["name"]), &webhook["clientConfig"]);
        let mut versions = items(&webhook["admissionReviewVersions"]);
        Self {
            name: name.to_owned(),
            key: format!("{configuration}/{index}/{name}"),
            matching: Matching::of_webhook(webhook),
            conditions: Conditions::new(&webhook["matchConditions"], false),
            place: Place::of(client),
            ca_bundle: ca_bundle(client),
            timeout: Duration::from_secs(webhook["timeoutSeconds"].as_u64().unwrap_or(10)),
            ignores_failure: webhook["failurePolicy"] == "Ignore",
            reinvoked: webhook["reinvocationPolicy"] == "IfNeeded",
            takes_dry_run: matches!(str_of(&webhook["sideEffects"]), "None" | "NoneOnDryRun"),
            version: versions
                .find_map(|version| match str_of(version) {
                    "v1" => Some("v1"),
                    "v1beta1" => Some("v1beta1"),
                    _ => None,
                })
                .unwrap_or("v1"),
        }
    }

    /// The name of the configuration that lists this webhook.
    pub fn configuration(&self) -> &str {
        self.key.split('/').next().unwrap_or_default()
    }

    /// The `AdmissionReview` to send. The objects are as the form shows them; null is what there is not.
    ///
    /// # Errors
    /// The request is a dry run, which the webhook does not support.
    pub fn review(
        &self,
        seen: &Seen<'_>,
        form: usize,
        object: &Value,
        old: &Value,
        uid: &str,
    ) -> Result<Value, Status> {
        if seen.attributes.dry_run && !self.takes_dry_run {
            let name = &self.name;
            return Err(Status::bad_request(format!(
                "admission webhook {name:?} does not support dry run"
            )));
        }
        let mut request = seen.request(form);
        request["uid"] = uid.into();
        let def = seen.versions.definition(form);
        request["object"] = long_numbers::rounded(object, def).into_owned();
        request["oldObject"] = long_numbers::rounded(old, def).into_owned();
        let version = format!("admission.k8s.io/{}", self.version);
        Ok(json!({"kind": "AdmissionReview", "apiVersion": version, "request": request}))
    }

    /// Reads its answer.
    ///
    /// # Errors
    /// The response is not a valid review.
    pub fn answer(&self, body: &[u8], uid: &str, mutating: bool) -> Result<Answer, String> {
        let too_deep = || self.beyond_limit(&format!("{} levels of nesting", decode::DEPTH_MAX - 1));
        let review = match decode::untyped(body) {
            Ok(review) => review,
            Err(error) if error == TOO_DEEP => return Ok(too_deep()),
            Err(error) => return Err(format!("couldn't get version/kind; json parse error: {error}")),
        };
        let response = &review["response"];
        if !response.is_object() {
            return Err("webhook response was absent".to_owned());
        }
        let patch = str_of(&response["patch"]);
        if self.version == "v1" {
            check(&review, uid, mutating)?;
        }
        let operations = match patch {
            _ if !mutating => Value::Null,
            "" => Value::Null,
            encoded => {
                let bytes = STANDARD
                    .decode(encoded)
                    .map_err(|error| format!("illegal base64 data: {error}"))?;
                match decode::untyped(&bytes) {
                    // A refusal stands, whatever its patch holds.
                    _ if response["allowed"] != true => Value::Null,
                    Ok(operations) => operations,
                    Err(error) if error == TOO_DEEP => return Ok(too_deep()),
                    Err(error) => return Err(format!("response.patch is not valid JSON: {error}")),
                }
            }
        };
        let warnings = items(&response["warnings"]).map(|text| str_of(text).to_owned());
        let annotations = response["auditAnnotations"].as_object().into_iter().flatten();
        let annotations =
            annotations.map(|(key, value)| (format!("{}/{key}", self.name), str_of(value).to_owned()));
        Ok(Answer {
            audit_annotations: annotations
                .filter(|(key, _)| names::is_qualified_name(key).is_empty())
                .collect(),
            refusal: (response["allowed"] != true).then(|| self.refusal(&response["status"])),
            patch: Some(operations).filter(|operations| items(operations).len() > 0),
            warnings: warnings.collect(),
        })
    }

    /// Stands for a response that exceeds a limit which upstream does not have. It refuses under either failure policy:
    /// the response may be a refusal, and a client can inflate one that quotes its object.
    pub fn beyond_limit(&self, limit: &str) -> Answer {
        Answer {
            refusal: Some(self.failed(&format!("its response exceeds the limit of {limit}"))),
            patch: None,
            warnings: Vec::new(),
            audit_annotations: Vec::new(),
        }
    }

    fn refusal(&self, status: &Value) -> Status {
        let by = format!("admission webhook {:?} denied the request", self.name);
        let (message, reason) = (str_of(&status["message"]), str_of(&status["reason"]));
        let message = match (message, reason) {
            ("", "") => format!("{by} without explanation"),
            ("", reason) => format!("{by}: {reason}"),
            (message, _) => format!("{by}: {message}"),
        };
        let code = status["code"].as_u64().and_then(|code| u16::try_from(code).ok());
        let code = code.filter(|code| (400..600).contains(code)).unwrap_or(400);
        Status::new(code, reason.to_owned(), message, status["details"].clone())
    }

    /// The object after the webhook's patch; null where there is none to patch.
    ///
    /// # Errors
    /// There is nothing to be patched, or the patch does not fit.
    pub fn patched(&self, object: &Value, operations: &Value) -> Result<Value, Status> {
        if object.is_null() {
            let name = &self.name;
            return Err(Status::internal(format!(
                "admission webhook {name:?} attempted to modify the object, which is not supported for this operation"
            )));
        }
        let patched =
            patch::try_json_patch(object, operations).map_err(|error| Status::internal(error.message))?;
        patched.map_err(|operation| Status::internal(patch::does_not_apply(operation)))
    }

    /// The error for a failed call or an invalid response.
    pub fn failed(&self, why: &str) -> Status {
        Status::internal(format!("failed calling webhook {:?}: {why}", self.name))
    }
}

/// Checks what only `v1` requires: a matching uid and version, and a type for any patch.
fn check(review: &Value, uid: &str, mutating: bool) -> Result<(), String> {
    let response = &review["response"];
    if response["uid"] != uid {
        let got = str_of(&response["uid"]);
        return Err(format!("expected response.uid={uid:?}, got {got:?}"));
    }
    let (version, kind) = (meta::api_version(review), meta::kind(review));
    if (version, kind) != ("admission.k8s.io/v1", "AdmissionReview") {
        return Err(format!(
            "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got {version}, Kind={kind}"
        ));
    }
    let (patch, patch_type) = (str_of(&response["patch"]), &response["patchType"]);
    Err(match (mutating, patch.is_empty(), patch_type.as_str()) {
        (true, true, None) | (false, true, None) | (true, false, Some("JSONPatch")) => return Ok(()),
        (true, false, None) => "webhook returned response.patch but not response.patchType".to_owned(),
        (true, true, Some(_)) => "webhook returned response.patchType but not response.patch".to_owned(),
        (true, false, Some(other)) => format!("webhook returned invalid response.patchType of {other:?}"),
        (false, false, _) => "validating webhook may not return response.patch".to_owned(),
        (false, true, Some(_)) => "validating webhook may not return response.patchType".to_owned(),
    })
}

/// A webhook's response.
#[derive(Clone, Debug, PartialEq)]
pub struct Answer {
    /// `None`: allowed.
    pub refusal: Option<Status>,
    /// The operations of a JSON patch.
    pub patch: Option<Value>,
    pub warnings: Vec<String>,
    /// Keys have the webhook's name as their prefix.
    pub audit_annotations: Vec<(String, String)>,
}
