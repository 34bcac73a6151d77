//! Which pods count against the node's resources.

use super::*;

fn table(pod: &Arc<Pod>) -> HashMap<String, Handle> {
    let handle = Handle {
        mailbox: Arc::new(Mailbox::new(pod.clone())),
        rejected: false,
        requested: pod.clone(),
        resized: Instant::now(),
        successor: None,
    };
    HashMap::from([(pod::uid(pod).to_owned(), handle)])
}

#[test]
fn a_static_pod_that_has_stopped_leaves_its_room() {
    let manifest = "{apiVersion: v1, kind: Pod, metadata: {name: once}, spec: {containers: [{name: c}]}}";
    let once = Arc::new(manifests::parse(manifest, "n1").unwrap());
    let workers = table(&once);
    assert_eq!(active(&workers, "").len(), 1);
    workers[pod::uid(&once)].mailbox.set_stopped();
    assert_eq!(active(&workers, "").len(), 0);
}

#[test]
fn a_resize_leaves_room_for_the_rest_of_the_first_list() {
    let listed = |uid: &str, phase: &str| -> (String, Arc<Pod>) {
        let pod = serde_json::json!({"metadata": {"uid": uid}, "status": {"phase": phase}});
        (uid.into(), Arc::new(serde_json::from_value(pod).unwrap()))
    };
    let awaited = HashMap::from([
        listed("earlier", "Running"),
        listed("resized", "Running"),
        listed("later", "Running"),
        listed("done", "Succeeded"),
    ]);
    let coming = yet_to_start(&awaited, &table(&awaited["earlier"]), "resized");
    assert_eq!(Vec::from_iter(coming.iter().map(|pod| pod::uid(pod))), ["later"]);
}
