//! Builds `ConversionReview`s and validates the responses.
//!
//! A webhook may not change an object's identity. Of its metadata changes, only labels and annotations are kept.

use keelson_admission::dynamic::webhook::{self, Place};
use keelson_machinery::{FieldErrors, GroupVersion, GroupVersionKind, Path, Value, meta, names};
use serde_json::{Map, json};

/// The webhook of a definition.
#[derive(Debug)]
pub struct Webhook {
    /// The definition's name.
    pub definition: String,
    pub place: Place,
    /// PEM; empty: the system's authorities.
    pub ca_bundle: Vec<u8>,
    /// `v1` or `v1beta1`: the first it lists that we know.
    version: Option<&'static str>,
}

/// Why there are no converted objects: for the client, behind `conversion webhook for KIND `, and as it is counted.
#[derive(Debug, PartialEq, Eq)]
pub struct Failure {
    pub why: String,
    pub counted_as: &'static str,
}

impl Failure {
    /// The call failed.
    pub fn call(why: &str) -> Self {
        Self::new("call", format!("failed: {why}"))
    }

    fn malformed(why: &str) -> Self {
        Self::new("malformed_response", format!("failed: {why}"))
    }

    fn invalid(why: &str) -> Self {
        Self::new("invalid_converted_object", format!("returned invalid {why}"))
    }

    fn metadata(why: &str) -> Self {
        Self::invalid(&format!("metadata: {why}"))
    }

    fn new(kind: &'static str, why: String) -> Self {
        Self {
            why,
            counted_as: kind,
        }
    }
}

impl Webhook {
    /// `None`: no webhook converts what is defined.
    pub fn of(definition: &Value) -> Option<Self> {
        let conversion = &definition["spec"]["conversion"];
        let (client, versions) = (
            &conversion["webhook"]["clientConfig"],
            &conversion["webhook"]["conversionReviewVersions"],
        );
        (conversion["strategy"] == "Webhook").then(|| Self {
            definition: meta::name(definition).to_owned(),
            place: Place::of(client),
            ca_bundle: webhook::ca_bundle(client),
            version: versions
                .as_array()
                .into_iter()
                .flatten()
                .find_map(|version| match version.as_str() {
                    Some("v1") => Some("v1"),
                    Some("v1beta1") => Some("v1beta1"),
                    _ => None,
                }),
        })
    }

    /// Builds the request.
    ///
    /// # Errors
    /// It lists no version of the question that we know.
    pub fn review(&self, objects: &[Value], desired: &str, uid: &str) -> Result<Value, String> {
        let version = self.version.ok_or("no supported conversion review versions")?;
        Ok(json!({
            "kind": "ConversionReview",
            "apiVersion": format!("apiextensions.k8s.io/{version}"),
            "request": {"uid": uid, "desiredAPIVersion": desired, "objects": objects},
        }))
    }

    /// Validates the response to a conversion of `asked` and returns its objects.
    ///
    /// # Errors
    /// It refused, or did not answer as it must.
    pub fn answer(
        &self,
        body: &[u8],
        uid: &str,
        asked: &[Value],
        desired: &str,
    ) -> Result<Vec<Value>, Failure> {
        let mut review = keelson_schema::decode::untyped(body).map_err(|error| {
            Failure::call(&format!("couldn't get version/kind; json parse error: {error}"))
        })?;
        self.check(&review, uid)?;
        let converted = match review["response"]["convertedObjects"].take() {
            Value::Array(converted) => converted,
            _ => Vec::new(),
        };
        if converted.len() != asked.len() {
            let why = format!("returned {} objects, expected {}", converted.len(), asked.len());
            return Err(Failure::new("partial_response", why));
        }
        let pairs = asked.iter().zip(converted);
        pairs
            .map(|(original, converted)| taken(original, converted, desired))
            .collect()
    }

    fn check(&self, review: &Value, uid: &str) -> Result<(), Failure> {
        const KIND: GroupVersionKind =
            GroupVersionKind::new("apiextensions.k8s.io", "v1", "ConversionReview");
        // Upstream checks neither kind nor uid in `v1beta1` responses.
        let is_strict = self.version == Some("v1");
        let got = kind_of(review);
        if is_strict && got != KIND {
            return Err(Failure::malformed(&format!(
                "expected webhook response of {KIND}, got {got}"
            )));
        }
        let response = &review["response"];
        if !response.is_object() {
            return Err(Failure::malformed("no response provided"));
        }
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        if is_strict && response["uid"] != uid {
            return Err(Failure::malformed(&format!(
                "expected response.uid={uid:?}, got {:?}",
                text(&response["uid"])
            )));
        }
        let result = &response["result"];
        match (text(&result["status"]), text(&result["message"])) {
            (status, _) if status == "Success" => Ok(()),
            (status, message) if message.is_empty() => Err(Failure::malformed(&format!(
                "response.result.status was '{status}', not 'Success'"
            ))),
            (_, message) => Err(Failure::malformed(&message)),
        }
    }
}

/// The type that an object declares.
pub fn kind_of(object: &Value) -> GroupVersionKind {
    let version = GroupVersion::parse(meta::api_version(object));
    let (group, version) = version.map_or_else(Default::default, |parsed| (parsed.group, parsed.version));
    GroupVersionKind {
        group,
        version,
        kind: meta::kind(object).to_owned().into(),
    }
}

/// One converted object in the place of its original.
fn taken(original: &Value, mut converted: Value, desired: &str) -> Result<Value, Failure> {
    let got = meta::api_version(&converted);
    if got != desired {
        return Err(Failure::invalid(&format!(
            "object at index 0: invalid groupVersion (expected {desired}, received {got})"
        )));
    }
    let (expected, got) = (meta::kind(original), meta::kind(&converted));
    if expected != got {
        return Err(Failure::invalid(&format!(
            "object at index 0: invalid kind (expected {expected}, received {got})"
        )));
    }
    let known_by = [
        ("name", meta::name(original), meta::name(&converted)),
        (
            "namespace",
            meta::namespace(original),
            meta::namespace(&converted),
        ),
        ("UID", meta::uid(original), meta::uid(&converted)),
    ];
    for (what, expected, got) in known_by {
        if expected != got {
            return Err(Failure::invalid(&format!(
                "object: must have the same {what}: {expected} != {got}"
            )));
        }
    }
    restore_metadata(original, &mut converted)?;
    Ok(converted)
}

/// The original's metadata, with the labels and annotations of the converted object.
fn restore_metadata(original: &Value, converted: &mut Value) -> Result<(), Failure> {
    let mut own = match converted.get_mut("metadata").map(Value::take) {
        None => return Err(Failure::metadata("missing metadata in converted object")),
        Some(Value::Object(own)) => own,
        Some(_) => return Err(Failure::metadata("invalid metadata in converted object")),
    };
    let mut restored = match &original["metadata"] {
        Value::Object(metadata) => metadata.clone(),
        _ => Map::new(),
    };
    for name in ["labels", "annotations"] {
        let before = restored.remove(name);
        let after = match own.remove(name) {
            None | Some(Value::Null) => continue,
            Some(Value::Object(after)) => after,
            Some(_) => {
                return Err(Failure::metadata(&format!(
                    "invalid metadata.{name} in converted object"
                )));
            }
        };
        if let Some((key, _)) = after.iter().find(|(_, value)| !value.is_string()) {
            return Err(Failure::metadata(&format!(
                "metadata.{name}[{key}] must be a string in converted object"
            )));
        }
        if before.as_ref().and_then(Value::as_object) != Some(&after) {
            judge(name, &after)?;
        }
        restored.insert(name.to_owned(), after.into());
    }
    converted["metadata"] = restored.into();
    Ok(())
}

/// Labels and annotations that the webhook made or changed.
fn judge(name: &str, map: &Map<String, Value>) -> Result<(), Failure> {
    let mut errors = FieldErrors::default();
    let is_labels = name == "labels";
    // Upstream's path of annotations has no `s`.
    let path = Path::new("metadata").child(if is_labels { "labels" } else { "annotation" });
    for (key, value) in map {
        let in_lowercase = key.to_lowercase();
        let judged = if is_labels { key } else { &in_lowercase };
        for why in names::is_qualified_name(judged) {
            errors.invalid(&path, key.as_str(), why);
        }
        let text = value.as_str().unwrap_or_default();
        if is_labels {
            for why in names::is_valid_label_value(text) {
                errors.invalid(&path, text, why);
            }
        }
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(Failure::metadata(&errors.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn webhook(versions: Value) -> Webhook {
        let client = json!({"service": {"namespace": "ns", "name": "hook", "path": "/c"}});
        let own = json!({"clientConfig": client, "conversionReviewVersions": versions});
        let definition = json!({"metadata": {"name": "as.b.c"},
            "spec": {"conversion": {"strategy": "Webhook", "webhook": own}}});
        Webhook::of(&definition).unwrap()
    }

    fn object(version: &str) -> Value {
        json!({"kind": "A", "apiVersion": format!("b.c/{version}"),
            "metadata": {"name": "a", "uid": "1", "labels": {"a": "b"}, "finalizers": ["f"]}})
    }

    fn answered(version: &str, change: impl FnOnce(&mut Value)) -> Result<Vec<Value>, String> {
        let webhook = webhook(json!(["v7", version, "v1"]));
        let review = webhook.review(&[object("v1")], "b.c/v2", "u").unwrap();
        assert_eq!(review["apiVersion"], format!("apiextensions.k8s.io/{version}"));
        assert_eq!(review["request"]["desiredAPIVersion"], "b.c/v2");
        let mut answer = json!({"kind": "ConversionReview", "apiVersion": review["apiVersion"],
            "response": {"uid": "u", "result": {"status": "Success"}, "convertedObjects": [object("v2")]}});
        change(&mut answer);
        let asked = [object("v1")];
        let taken = webhook.answer(answer.to_string().as_bytes(), "u", &asked, "b.c/v2");
        taken.map_err(|failure| failure.why)
    }

    #[test]
    fn a_webhook_decides_on_everything_but_what_an_object_is_known_by() {
        let taken = answered("v1", |answer| {
            let object = &mut answer["response"]["convertedObjects"][0];
            object["metadata"] = json!({"name": "a", "uid": "1", "annotations": {"x": "y"}, "generation": 9});
            object["spec"] = 1.into();
        });
        let wanted = json!({"kind": "A", "apiVersion": "b.c/v2", "spec": 1,
            "metadata": {"name": "a", "uid": "1", "annotations": {"x": "y"}, "finalizers": ["f"]}});
        assert_eq!(taken, Ok(vec![wanted]));
    }

    #[test]
    fn answers_are_refused_with_upstreams_texts() {
        type Change = fn(&mut Value);
        let cases: &[(Change, &str)] = &[
            (
                |answer| answer["kind"] = "Review".into(),
                "failed: expected webhook response of apiextensions.k8s.io/v1, Kind=ConversionReview, got \
                 apiextensions.k8s.io/v1, Kind=Review",
            ),
            (
                |answer| answer["response"] = Value::Null,
                "failed: no response provided",
            ),
            (
                |answer| answer["response"]["uid"] = "x".into(),
                "failed: expected response.uid=\"u\", got \"x\"",
            ),
            (
                |answer| answer["response"]["result"] = json!({"status": "Failure", "message": "no"}),
                "failed: no",
            ),
            (
                |answer| answer["response"]["result"] = json!({"status": "Failure"}),
                "failed: response.result.status was 'Failure', not 'Success'",
            ),
            (
                |answer| answer["response"]["convertedObjects"] = json!([]),
                "returned 0 objects, expected 1",
            ),
            (
                |answer| answer["response"]["convertedObjects"][0]["apiVersion"] = "b.c/v3".into(),
                "returned invalid object at index 0: invalid groupVersion (expected b.c/v2, received b.c/v3)",
            ),
            (
                |answer| answer["response"]["convertedObjects"][0]["kind"] = "B".into(),
                "returned invalid object at index 0: invalid kind (expected A, received B)",
            ),
            (
                |answer| answer["response"]["convertedObjects"][0]["metadata"]["uid"] = "2".into(),
                "returned invalid object: must have the same UID: 1 != 2",
            ),
            (
                |answer| answer["response"]["convertedObjects"][0]["metadata"]["labels"] = json!({"a": 1}),
                "returned invalid metadata: metadata.labels[a] must be a string in converted object",
            ),
        ];
        for (change, wanted) in cases {
            assert_eq!(answered("v1", change), Err((*wanted).to_owned()));
        }
        let invalid = answered("v1", |answer| {
            answer["response"]["convertedObjects"][0]["metadata"]["labels"] = json!({"a": "b c"});
        });
        assert!(
            invalid
                .unwrap_err()
                .starts_with("returned invalid metadata: metadata.labels: Invalid value: \"b c\""),
        );
    }

    #[test]
    fn of_beta_answers_kind_and_uid_are_not_looked_at() {
        let taken = answered("v1beta1", |answer| {
            answer["kind"] = "Review".into();
            answer["response"]["uid"] = Value::Null;
        });
        assert_eq!(taken.map(|objects| objects.len()), Ok(1));
        let unknown = webhook(json!(["v7"])).review(&[], "b.c/v2", "u");
        assert_eq!(unknown, Err("no supported conversion review versions".to_owned()));
    }
}
