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
