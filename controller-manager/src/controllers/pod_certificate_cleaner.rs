//! Deletes PodCertificateRequests 15 minutes after their creation, whether or not they were answered.

use std::time::Duration;

use jiff::Timestamp;
use keelson_controller::{Action, Plan, Queue};
use keelson_rules::kinds::{PodCertificateRequest, PodCertificateRequestSpec};

use crate::context::Context;
use crate::triggers;

const NAME: &str = "podcertificaterequest-cleaner-controller";
const KEPT_S: i64 = 15 * 60;

/// Starts the controller once the kind is served.
pub fn start(context: &Context) {
    context.once_served::<PodCertificateRequest>(|context| {
        let requests = context.trimmed_informer(|request: &mut PodCertificateRequest| {
            request.spec = PodCertificateRequestSpec::default();
            request.status = None;
        });
        let queue = Queue::default();
        triggers::on_self(&requests, &queue);
        context.run_each(NAME, &requests, queue, 1, reconcile);
    });
}

fn reconcile(request: &PodCertificateRequest, now: Timestamp) -> Plan {
    let meta = &request.metadata;
    let (Some(created), None) = (&meta.creation_timestamp, &meta.deletion_timestamp) else {
        return Plan::nothing();
    };
    match created.0.as_second() + KEPT_S - now.as_second() {
        ..=0 => Plan::of(vec![Action::delete(request)]),
        left_s => Plan::after(Duration::from_secs(left_s.unsigned_abs())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::{at, object};

    #[test]
    fn deletes_a_request_after_fifteen_minutes() {
        let request = object(json!({"metadata": {"name": "r", "creationTimestamp": at(100)}}));
        assert_eq!(reconcile(&request, at(999)), Plan::after(Duration::from_secs(1)));
        assert_eq!(reconcile(&request, at(1000)).actions, [Action::delete(&request)]);
    }
}
