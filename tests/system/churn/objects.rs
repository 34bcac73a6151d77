//! The objects that are churned, and their edits.

use rand::Rng;
use serde_json::{Value, json};

const IMAGE: &str = "keelson.local/web:1";
/// All names start with this, those of generated pods and claims too.
pub const PREFIX: &str = "churn";

#[derive(Clone, Copy, Debug)]
pub enum Kind {
    Namespace,
    Volume,
    Pod,
    Job,
    StatefulSet,
    Claim,
}

impl Kind {
    pub const NAMESPACED: [Self; 4] = [Self::Pod, Self::Job, Self::StatefulSet, Self::Claim];

    /// The path of the collection in one namespace, or in all.
    pub fn collection(self, namespace: Option<usize>) -> String {
        let scope = namespace.map_or(String::new(), |index| format!("namespaces/{PREFIX}-{index}/"));
        match self {
            Self::Namespace => "/api/v1/namespaces".to_owned(),
            Self::Volume => "/api/v1/persistentvolumes".to_owned(),
            Self::Pod => format!("/api/v1/{scope}pods"),
            Self::Job => format!("/apis/batch/v1/{scope}jobs"),
            Self::StatefulSet => format!("/apis/apps/v1/{scope}statefulsets"),
            Self::Claim => format!("/api/v1/{scope}persistentvolumeclaims"),
        }
    }

    pub fn path(self, namespace: usize, index: usize) -> String {
        format!("{}/{PREFIX}-{index}", self.collection(Some(namespace)))
    }

    pub fn object(self, index: usize) -> Value {
        let name = format!("{PREFIX}-{index}");
        let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": PREFIX,
            "resources": {"requests": {"storage": "1Mi"}}});
        let spec = match self {
            Self::Namespace => json!({}),
            Self::Volume => json!({
                "accessModes": ["ReadWriteOnce"], "storageClassName": PREFIX,
                "capacity": {"storage": "1Mi"}, "hostPath": {"path": "/usr/share"},
            }),
            Self::Pod => pod_spec("sleep 3600", "Always"),
            Self::Job => json!({
                "completions": 3, "backoffLimit": 2,
                "template": {"spec": pod_spec(&format!("sleep 1; exit {}", index % 2), "Never")},
            }),
            Self::StatefulSet => json!({
                "selector": {"matchLabels": {"set": name}},
                "template": {"metadata": {"labels": {"set": name}}, "spec": pod_spec("sleep 3600", "Always")},
                "volumeClaimTemplates": [{"metadata": {"name": PREFIX}, "spec": claim}],
            }),
            Self::Claim => claim,
        };
        json!({"metadata": {"name": name}, "spec": spec})
    }

    /// A strategic merge patch.
    pub fn edit(self, random: &mut impl Rng) -> Value {
        let number = random.random_range(0..3_usize);
        let annotated = json!({"metadata": {"annotations": {"edit": number.to_string()}}});
        match (self, random.random()) {
            (Self::Pod, true) => {
                json!({"spec": {"containers": [{"name": "main", "image": format!("keelson.local/web:{number}")}]}})
            }
            (Self::Pod, false) => json!({"spec": {"activeDeadlineSeconds": number + 1}}),
            (Self::Job, true) => json!({"spec": {"suspend": number == 0}}),
            (Self::Job, false) => json!({"spec": {"parallelism": number}}),
            (Self::StatefulSet, true) => json!({"spec": {"replicas": number}}),
            (Self::StatefulSet, false) => json!({"spec": {"template": annotated}}),
            _ => annotated,
        }
    }
}

fn pod_spec(script: &str, restart_policy: &str) -> Value {
    json!({
        "restartPolicy": restart_policy,
        "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": PREFIX, "emptyDir": {"medium": "Memory"}}],
        "containers": [{
            "name": "main", "image": IMAGE, "imagePullPolicy": "Never", "command": ["sh", "-c", script],
            "volumeMounts": [{"name": PREFIX, "mountPath": "/data", "readOnly": true}],
        }],
    })
}
