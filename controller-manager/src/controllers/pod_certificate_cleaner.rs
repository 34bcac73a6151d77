//! Deletes PodCertificateRequests 15 minutes after their last change, whether or not they were answered.

use std::time::{Duration, Instant};

use keelson_controller::{Action, Plan, Queue};
use keelson_rules::kinds::{PodCertificateRequest, PodCertificateRequestSpec};

use crate::clock::Now;
use crate::context::Context;
use crate::triggers;
use crate::unchanged::Unchanged;

const NAME: &str = "podcertificaterequest-cleaner-controller";
const KEPT: Duration = Duration::from_secs(15 * 60);

/// Starts the controller once the kind is served.
pub fn start(context: &Context) {
    context.once_served::<PodCertificateRequest>(|context| {
        let requests = context.trimmed_informer(|request: &mut PodCertificateRequest| {
            request.spec = PodCertificateRequestSpec::default();
            request.status = None;
        });
        let queue = Queue::default();
        triggers::on_self(&requests, &queue);
        let unchanged = Unchanged::follow(&requests);
        context.run_each(NAME, &requests, queue, 1, move |request, _| {
            reconcile(request, &unchanged, Now::monotonic())
        });
    });
}

fn reconcile(request: &PodCertificateRequest, unchanged: &Unchanged, now: Instant) -> Plan {
    match request.metadata.deletion_timestamp {
        Some(_) => Plan::nothing(),
        None => unchanged.delay(request, KEPT, Plan::of(vec![Action::delete(request)]), now),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, instant, object};

    #[test]
    fn waits_fifteen_minutes_whatever_the_creation_time() {
        let request = object(json!({"metadata": {"name": "r", "creationTimestamp": at(0)}}));
        assert_eq!(
            reconcile(&request, &Unchanged::default(), instant(0)),
            Plan::after(KEPT)
        );
    }
}
