//! AlwaysAdmit, AlwaysDeny and AlwaysPullImages, all off by default.

use keelson_auth::pod_references::containers;
use keelson_machinery::{Cursor, FieldErrors, ObjectReader, Status};
use serde_json::Value;

use crate::value::items_mut;
use crate::{Admission, AdmissionAttributes, Operation};

/// Lets everything pass.
pub struct AlwaysAdmit;

impl Admission for AlwaysAdmit {
    fn name(&self) -> &'static str {
        "AlwaysAdmit"
    }

    fn handles(&self, _: &AdmissionAttributes<'_>) -> bool {
        false
    }
}

/// Refuses everything.
pub struct AlwaysDeny;

impl Admission for AlwaysDeny {
    fn name(&self) -> &'static str {
        "AlwaysDeny"
    }

    fn handles(&self, _: &AdmissionAttributes<'_>) -> bool {
        true
    }

    fn validate(
        &self,
        a: &AdmissionAttributes<'_>,
        object: &Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        Err(a.forbidden(object, "admission control is denying all modifications"))
    }
}

/// Forces a pull at every container start, so that cached images still need credentials.
pub struct AlwaysPullImages;

impl Admission for AlwaysPullImages {
    fn name(&self) -> &'static str {
        "AlwaysPullImages"
    }

    fn handles(&self, a: &AdmissionAttributes<'_>) -> bool {
        matches!(a.operation, Operation::Create | Operation::Update)
            && a.is_any("", "pods")
            && matches!(a.subresource, "" | "ephemeralcontainers")
    }

    fn mutate(
        &self,
        a: &AdmissionAttributes<'_>,
        pod: &mut Value,
        _: &dyn ObjectReader,
    ) -> Result<(), Status> {
        for list in lists_to_enforce(a, pod) {
            for container in items_mut(&mut pod["spec"], list) {
                container["imagePullPolicy"] = "Always".into();
            }
        }
        if a.operation == Operation::Create {
            for volume in items_mut(&mut pod["spec"], "volumes").filter(|volume| volume["image"].is_object())
            {
                volume["image"]["pullPolicy"] = "Always".into();
            }
        }
        Ok(())
    }

    /// A webhook may have changed the policy again.
    fn validate(&self, a: &AdmissionAttributes<'_>, pod: &Value, _: &dyn ObjectReader) -> Result<(), Status> {
        let (mut e, spec) = (FieldErrors::default(), Cursor::root(pod).child("spec"));
        for container in lists_to_enforce(a, pod)
            .iter()
            .flat_map(|list| spec.child(list).items())
        {
            let policy = container.child("imagePullPolicy");
            if policy.str() != "Always" {
                e.not_supported(policy.path(), policy.str(), &["Always"]);
            }
        }
        for volume in spec.child("volumes").items() {
            let image = volume.child("image");
            let policy = image.child("pullPolicy");
            if a.operation == Operation::Create && !image.is_zero() && policy.str() != "Always" {
                e.not_supported(policy.path(), policy.str(), &["Always"]);
            }
        }
        if e.is_empty() {
            Ok(())
        } else {
            Err(a.forbidden(pod, &e.to_string()))
        }
    }
}

/// None for an update without a new image: the policy is immutable, and older pods must stay updatable.
fn lists_to_enforce(a: &AdmissionAttributes<'_>, pod: &Value) -> &'static [&'static str] {
    let lists: &[&str] = if a.subresource.is_empty() {
        &["initContainers", "containers"]
    } else {
        &["ephemeralContainers"]
    };
    let unchanged = a.old.is_some_and(|old| {
        containers(&pod["spec"])
            .all(|new| containers(&old["spec"]).any(|known| known["image"] == new["image"]))
    });
    if unchanged { &[] } else { lists }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Case;
    use serde_json::json;

    #[test]
    fn update_without_a_new_image_keeps_the_pull_policy() {
        let pod = json!({"spec": {"containers": [{"image": "a", "imagePullPolicy": "Never"}]}});
        let case = Case {
            old: Some(pod.clone()),
            ..Case::pod(Operation::Update, pod.clone())
        };
        assert_eq!(case.run(&AlwaysPullImages, &[]).object(), Some(pod));
    }

    #[test]
    fn images_are_always_pulled_and_all_is_denied() {
        let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "c"}]}});
        let done = Case::pod(Operation::Create, pod.clone())
            .run(&AlwaysPullImages, &[])
            .object()
            .unwrap();
        assert_eq!(done["spec"]["containers"][0]["imagePullPolicy"], "Always");
        assert_eq!(
            Case::pod(Operation::Create, pod).run(&AlwaysDeny, &[]).message(),
            "pods \"web\" is forbidden: admission control is denying all modifications"
        );
    }

    #[test]
    fn image_volumes_are_always_pulled() {
        let volumes = json!([{"image": {"reference": "a", "pullPolicy": "Never"}}, {"emptyDir": {}}]);
        let case = Case::pod(Operation::Create, json!({"spec": {"volumes": volumes}}));
        let objects = crate::testing::reader(&[]);
        assert!(
            AlwaysPullImages
                .validate(&case.attributes(), &case.object, &objects)
                .is_err()
        );
        let pod = case.run(&AlwaysPullImages, &[]).object().unwrap();
        assert_eq!(pod["spec"]["volumes"][0]["image"]["pullPolicy"], "Always");
        assert_eq!(pod["spec"]["volumes"][1], json!({"emptyDir": {}}));
    }
}
