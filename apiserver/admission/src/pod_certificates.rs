//! The checks of a PodCertificateRequest's status that need the user or the clock. They are part of the API, so no flag
//! disables them.

use keelson_machinery::{FieldErrors, Path, Status, meta, time};
use serde_json::Value;

use crate::AdmissionAttributes;
use crate::plugins::certificates::may;
use crate::value::str_of;

pub const GROUP: &str = crate::plugins::certificates::GROUP;

/// How far from the server's time a new certificate's validity may start.
const CLOCK_SKEW_S: i64 = 300;

/// Checks a valid write in [`GROUP`].
///
/// # Errors
/// It changes a request's status without `sign` on the signer, or issues a certificate that does not start now.
pub fn authorize(a: &AdmissionAttributes<'_>, request: &Value) -> Result<(), Status> {
    let is_status = a.is_any(GROUP, "podcertificaterequests") && a.subresource == "status";
    let outcome = |request: &Value| request["status"]["conditions"][0].clone();
    // Validation allows no other change than adding the one final condition, with its certificate.
    if !is_status || a.old.is_some_and(|old| outcome(old) == outcome(request)) {
        return Ok(());
    }
    let (signer, start) = (
        str_of(&request["spec"]["signerName"]),
        str_of(&request["status"]["notBefore"]),
    );
    let mut e = FieldErrors::default();
    if time::parse(start).is_ok_and(|start| (start.as_second() - a.now.as_second()).abs() >= CLOCK_SKEW_S) {
        let detail = "must be set to within 5 minutes of kube-apiserver's current time";
        e.invalid(&Path::new("status.notBefore"), start, detail);
    } else if !may(a, "sign", signer) {
        let detail = format!(
            "User {:?} is not permitted to \"sign\" for signer {signer:?}",
            a.user.name
        );
        e.forbidden(&Path::new("spec.signerName"), detail);
    } else {
        return Ok(());
    }
    Err(Status::invalid(&a.kind.group_kind(), meta::name(request), &e))
}
