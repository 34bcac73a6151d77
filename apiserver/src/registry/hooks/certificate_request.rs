//! A CertificateSigningRequest records the authenticated user, replacing whatever the client sent.

use keelson_auth::UserInfo;
use keelson_machinery::{Status, Value};

use super::Hooks;
use crate::registry::Backend;

pub struct CertificateRequest;

impl Hooks for CertificateRequest {
    fn prepare(
        &self,
        _: &Backend,
        new: &mut Value,
        old: Option<&Value>,
        user: &UserInfo,
        strategy: &dyn Fn(&mut Value),
    ) -> Result<(), Status> {
        strategy(new);
        if old.is_none()
            && let Some(spec) = new.get_mut("spec").and_then(Value::as_object_mut)
        {
            for field in ["username", "uid", "groups", "extra"] {
                spec.remove(field);
            }
            if let Value::Object(fields) = user.to_value() {
                spec.extend(fields);
            }
        }
        Ok(())
    }
}
