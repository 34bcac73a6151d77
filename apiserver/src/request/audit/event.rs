//! An audit event as upstream writes it (`audit.k8s.io/v1`), a line of JSON.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use keelson_auth::{Attributes, UserInfo};
use keelson_machinery::{Value, meta, time};
use serde::Serialize;

use super::policy::{Level, Stage};

/// What all events of one request say.
#[derive(Clone, Debug)]
pub struct About {
    pub level: Level,
    pub id: String,
    pub uri: String,
    pub verb: String,
    pub user: Arc<UserInfo>,
    pub source_ips: Vec<String>,
    pub user_agent: String,
    /// `None` where no resource is asked for.
    pub object: Option<ObjectRef>,
    pub received: Timestamp,
    /// Whom the user acts as.
    pub impersonated: Option<Arc<UserInfo>>,
    pub impersonation_constraint: Option<&'static str>,
    pub annotations: BTreeMap<Cow<'static, str>, String>,
    /// As it was sent.
    pub request: Option<Value>,
}

/// What was answered.
#[derive(Clone, Debug, Default)]
pub struct Answer {
    pub status: Option<Value>,
    pub object: Option<Value>,
}

/// The object that is asked for.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ObjectRef {
    #[serde(skip_serializing_if = "String::is_empty")]
    resource: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    uid: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_group: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    api_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    resource_version: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    subresource: String,
}

impl ObjectRef {
    pub fn of(request: &Attributes) -> Option<Self> {
        request.is_resource.then(|| Self {
            resource: request.resource.to_string(),
            namespace: request.namespace.clone(),
            name: request.name.clone(),
            api_group: request.group.to_string(),
            api_version: request.version.to_string(),
            subresource: request.subresource.to_string(),
            ..Self::default()
        })
    }

    /// Fills in what the path leaves open and the object says.
    pub fn complete(&mut self, object: &Value) {
        for (own, given) in [
            (&mut self.name, meta::name(object)),
            (&mut self.namespace, meta::namespace(object)),
            (&mut self.uid, meta::uid(object)),
            (&mut self.resource_version, meta::resource_version(object)),
        ] {
            if own.is_empty() {
                given.clone_into(own);
            }
        }
    }
}

/// In the order Go writes them.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Event<'a> {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID")]
    audit_id: &'a str,
    stage: Stage,
    #[serde(rename = "requestURI")]
    request_uri: &'a str,
    verb: &'a str,
    user: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_metadata: Option<Value>,
    #[serde(rename = "sourceIPs", skip_serializing_if = "<[String]>::is_empty")]
    source_ips: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    object_ref: Option<&'a ObjectRef>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_status: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_object: Option<&'a Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_object: Option<&'a Value>,
    request_received_timestamp: String,
    stage_timestamp: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: &'a BTreeMap<Cow<'static, str>, String>,
}

/// The event of one stage, with its line end.
pub fn line(about: &About, stage: Stage, answer: &Answer, now: Timestamp) -> Vec<u8> {
    let event = Event {
        kind: "Event",
        api_version: "audit.k8s.io/v1",
        level: about.level,
        audit_id: &about.id,
        stage,
        request_uri: &about.uri,
        verb: &about.verb,
        user: about.user.to_value(),
        impersonated_user: about.impersonated.as_ref().map(|user| user.to_value()),
        authentication_metadata: about
            .impersonation_constraint
            .map(|verb| serde_json::json!({"impersonationConstraint": verb})),
        source_ips: &about.source_ips,
        user_agent: &about.user_agent,
        object_ref: about.object.as_ref(),
        response_status: answer.status.as_ref(),
        request_object: about.request.as_ref(),
        response_object: answer.object.as_ref(),
        request_received_timestamp: time::format_micro(about.received),
        stage_timestamp: time::format_micro(now),
        annotations: &about.annotations,
    };
    let mut line = serde_json::to_vec(&event).expect("an event is serializable");
    line.push(b'\n');
    line
}

/// What a line begins with, and an event in a list does not.
const HEAD: &[u8] = br#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","#;

/// The lines as one list, as the webhook is sent them.
pub fn list(lines: &[Bytes]) -> Bytes {
    let mut list = br#"{"kind":"EventList","apiVersion":"audit.k8s.io/v1","metadata":{},"items":["#.to_vec();
    for (at, line) in lines.iter().enumerate() {
        if at > 0 {
            list.push(b',');
        }
        let line = line.trim_ascii_end();
        match line.strip_prefix(HEAD) {
            Some(rest) => {
                list.push(b'{');
                list.extend_from_slice(rest);
            }
            None => list.extend_from_slice(line),
        }
    }
    list.extend_from_slice(b"]}\n");
    list.into()
}

/// An object without `metadata.managedFields`, of a list each item's.
pub fn without_managed_fields(mut object: Value) -> Value {
    let drop_of = |object: &mut Value| {
        if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }
    };
    drop_of(&mut object);
    let items = object.get_mut("items").and_then(Value::as_array_mut);
    items.into_iter().flatten().for_each(drop_of);
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn events_are_written_as_upstream_does() {
        let mut object = ObjectRef {
            resource: "configmaps".to_owned(),
            namespace: "default".to_owned(),
            api_version: "v1".to_owned(),
            ..ObjectRef::default()
        };
        object.complete(&json!({"metadata": {"name": "a", "namespace": "other", "uid": "u"}}));
        let about = About {
            level: Level::Request,
            id: "1".to_owned(),
            uri: "/api/v1/namespaces/default/configmaps".to_owned(),
            verb: "create".to_owned(),
            user: Arc::new(UserInfo::new("ann", &["dev"])),
            source_ips: vec!["10.0.0.1".to_owned()],
            user_agent: "curl".to_owned(),
            object: Some(object),
            received: Timestamp::UNIX_EPOCH,
            impersonated: None,
            impersonation_constraint: None,
            annotations: [("authorization.k8s.io/decision".into(), "allow".to_owned())].into(),
            request: Some(json!({"data": {}})),
        };
        let answer = Answer {
            status: Some(json!({"metadata": {}, "code": 201})),
            object: None,
        };
        let now = "1970-01-01T00:00:01.5Z".parse().unwrap();
        let wanted = concat!(
            r#"{"kind":"Event","apiVersion":"audit.k8s.io/v1","level":"Request","auditID":"1","stage":"ResponseComplete","#,
            r#""requestURI":"/api/v1/namespaces/default/configmaps","verb":"create","user":{"username":"ann","groups":["dev"]},"#,
            r#""sourceIPs":["10.0.0.1"],"userAgent":"curl","objectRef":{"resource":"configmaps","namespace":"default","#,
            r#""name":"a","uid":"u","apiVersion":"v1"},"responseStatus":{"metadata":{},"code":201},"requestObject":{"data":{}},"#,
            r#""requestReceivedTimestamp":"1970-01-01T00:00:00.000000Z","stageTimestamp":"1970-01-01T00:00:01.500000Z","#,
            r#""annotations":{"authorization.k8s.io/decision":"allow"}}"#,
            "\n"
        );
        let line = line(&about, Stage::ResponseComplete, &answer, now);
        let (line, wanted): (Value, Value) = (
            serde_json::from_slice(&line).unwrap(),
            serde_json::from_str(wanted).unwrap(),
        );
        assert_eq!(line, wanted);
    }

    #[test]
    fn a_list_names_its_kind_once() {
        let line = |id: &str| {
            Bytes::from(format!(
                "{}\"auditID\":\"{id}\"}}\n",
                std::str::from_utf8(HEAD).unwrap()
            ))
        };
        let list: Value = serde_json::from_slice(&list(&[line("1"), line("2")])).unwrap();
        assert_eq!(
            list,
            json!({"kind": "EventList", "apiVersion": "audit.k8s.io/v1", "metadata": {},
                "items": [{"auditID": "1"}, {"auditID": "2"}]})
        );
    }

    #[test]
    fn managed_fields_are_left_out_of_lists_too() {
        let one = json!({"metadata": {"name": "a", "managedFields": []}});
        let left = without_managed_fields(json!({"metadata": {"managedFields": []}, "items": [one]}));
        assert_eq!(
            left,
            json!({"metadata": {}, "items": [{"metadata": {"name": "a"}}]})
        );
    }
}
