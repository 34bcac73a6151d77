//! CSR cleaner: deletes requests an hour after they were issued or refused, and others after a day.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use keelson_controller::{Action, Plan, Queue};

use super::{condition, is_issued};
use crate::clock::Now;
use crate::context::Context;
use crate::triggers;
use crate::unchanged::Unchanged;

const NAME: &str = "certificatesigningrequest-cleaner-controller";
const SETTLED_KEPT_S: i64 = 3600;
const PENDING_KEPT_S: i64 = 24 * 3600;
/// For how long a request must have been seen unchanged, whatever its stored times say.
const UNCHANGED_MIN: Duration = Duration::from_secs(3600);

/// Starts the controller.
pub fn start(context: &Context) {
    let requests = context.informer::<CertificateSigningRequest>();
    let queue = Queue::default();
    triggers::on_self(&requests, &queue);
    let unchanged = Unchanged::follow(&requests);
    context.run_each(NAME, &requests, queue, 1, move |csr, now| {
        unchanged.delay(csr, UNCHANGED_MIN, reconcile(csr, now), Now::monotonic())
    });
}

fn reconcile(csr: &CertificateSigningRequest, now: Timestamp) -> Plan {
    let Some(due) = due_s(csr).filter(|_| csr.metadata.deletion_timestamp.is_none()) else {
        return Plan::nothing();
    };
    let left = due - now.as_second();
    if left <= 0 {
        return Plan::of(vec![
            Action::delete(csr).at_version(csr.metadata.resource_version.as_deref()),
        ]);
    }
    let mut plan = Plan::nothing();
    plan.again_after(Duration::from_secs(left.unsigned_abs()));
    plan
}

/// When the request can be deleted.
fn due_s(csr: &CertificateSigningRequest) -> Option<i64> {
    let due = |type_, kept_s| Some(condition(csr, type_)?.last_update_time.as_ref()?.0.as_second() + kept_s);
    let decided = [
        due("Denied", SETTLED_KEPT_S),
        due("Failed", SETTLED_KEPT_S),
        due(
            "Approved",
            if is_issued(csr) {
                SETTLED_KEPT_S
            } else {
                PENDING_KEPT_S
            },
        ),
    ];
    if let Some(due) = decided.into_iter().flatten().min() {
        return Some(due);
    }
    let created = csr.metadata.creation_timestamp.as_ref()?.0.as_second();
    Some(created + PENDING_KEPT_S)
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;
    use k8s_openapi::api::certificates::v1::{
        CertificateSigningRequestCondition, CertificateSigningRequestStatus,
    };
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

    #[test]
    fn decided_requests_are_deleted_after_an_hour() {
        let at = |s| Timestamp::from_second(s).unwrap();
        let csr = |type_: Option<&str>, issued: bool| {
            let mut csr = CertificateSigningRequest::default();
            csr.metadata.creation_timestamp = Some(Time(at(0)));
            csr.status = Some(CertificateSigningRequestStatus {
                certificate: issued.then(|| ByteString(b"x".to_vec())),
                conditions: type_.map(|type_| {
                    vec![CertificateSigningRequestCondition {
                        type_: type_.into(),
                        status: "True".into(),
                        last_update_time: Some(Time(at(100))),
                        ..CertificateSigningRequestCondition::default()
                    }]
                }),
            });
            csr
        };
        let table = [
            (csr(None, false), Some(86_400)),
            (csr(Some("Denied"), false), Some(3700)),
            (csr(Some("Approved"), true), Some(3700)),
            (csr(Some("Approved"), false), Some(86_500)),
        ];
        for (csr, due) in table {
            assert_eq!(due_s(&csr), due);
            if let Some(due) = due {
                assert_eq!(reconcile(&csr, at(due)).actions.len(), 1);
                assert_eq!(
                    reconcile(&csr, at(due - 5)).retry_after,
                    Some(Duration::from_secs(5))
                );
            }
        }
    }
}
