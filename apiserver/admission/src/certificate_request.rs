//! Reads a CertificateSigningRequest's `spec.request`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use keelson_identity::certificates::{RequestError, SigningRequest};
use serde_json::Value;

use crate::value::str_of;

pub(crate) fn request_of(object: &Value) -> Result<SigningRequest, RequestError> {
    let pem = STANDARD.decode(str_of(&object["spec"]["request"]));
    SigningRequest::from_pem(&pem.map_err(|_| RequestError::Pem)?)
}
