//! Clients' certificates. Each request is checked against its own CA. For an Ingress, the handshake only proves that the
//! client has the key.

use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue, StatusCode};
use keelson_base::tls::ClientTrust;
use parking_lot::Mutex;
use percent_encoding::percent_encode;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::objects::{oid_registry, oid2abbrev};
use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use super::error::Error;
use super::headers;
use super::shared::Shared;
use crate::credentials::{self, Authority};
use crate::routing::frontend::ClientValidation;
use crate::routing::options::tls::{ClientAuth, Verify};
use crate::routing::template::{Facts, RESERVED};

/// Asks for a certificate.
#[derive(Debug)]
pub struct ClientVerifier {
    /// Without them, any certificate or none is accepted.
    authorities: Option<Vec<Authority>>,
}

impl ClientVerifier {
    /// `None` if no CA is usable.
    pub(super) fn of_listener(shared: &Shared, validation: &ClientValidation) -> Option<Self> {
        let authorities = shared.materials().authorities(&validation.authorities);
        (!authorities.is_empty()).then(|| Self::new(validation.is_required.then_some(authorities)))
    }

    pub fn new(authorities: Option<Vec<Authority>>) -> Self {
        Self { authorities }
    }

    pub fn accepts(&self, shown: &ClientCertificate) -> bool {
        let versions = self
            .authorities
            .iter()
            .flatten()
            .map(|authority| authority.version.to_le_bytes());
        shown.is_valid(self, credentials::version(versions), usize::MAX)
    }
}

impl ClientTrust for ClientVerifier {
    fn requires_certificate(&self) -> bool {
        self.authorities.is_some()
    }

    fn verify(
        &self,
        leaf: &CertificateDer,
        intermediates: &[CertificateDer],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let Some(authorities) = &self.authorities else {
            return Ok(());
        };
        let verdicts = authorities
            .iter()
            .map(|authority| authority.verify(leaf, intermediates, now));
        verdicts
            .reduce(Result::or)
            .ok_or(rustls::CertificateError::UnknownIssuer)?
    }
}

impl ClientTrust for Authority {
    fn requires_certificate(&self) -> bool {
        true
    }

    fn verify(
        &self,
        leaf: &CertificateDer,
        intermediates: &[CertificateDer],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        self.clients
            .verify_client_cert(leaf, intermediates, now)
            .map(drop)
    }
}

/// What the client of one connection has shown.
pub struct ClientCertificate {
    leaf: CertificateDer<'static>,
    intermediates: Vec<CertificateDer<'static>>,
    subject: HeaderValue,
    issuer: HeaderValue,
    /// The last result of the verification.
    verdict: Mutex<Option<(Question, bool)>>,
}

/// The CA's version, the depth, and the minute.
type Question = (u128, usize, u64);

impl ClientCertificate {
    pub fn new(chain: &[CertificateDer<'static>]) -> Option<Box<Self>> {
        let (leaf, intermediates) = chain.split_first()?;
        let (_, parsed) = X509Certificate::from_der(leaf).ok()?;
        Some(Box::new(Self {
            subject: distinguished_name(parsed.subject())?,
            issuer: distinguished_name(parsed.issuer())?,
            leaf: leaf.clone(),
            intermediates: intermediates.to_vec(),
            verdict: Mutex::default(),
        }))
    }

    fn is_valid(&self, verifier: &dyn ClientTrust, version: u128, depth: usize) -> bool {
        let now = UnixTime::now();
        let (question, mut verdict) = ((version, depth, now.as_secs() / 60), self.verdict.lock());
        verdict.take_if(|(asked, _)| *asked != question);
        let intermediates = &self.intermediates[..depth.min(self.intermediates.len())];
        verdict
            .get_or_insert_with(|| (question, verifier.verify(&self.leaf, intermediates, now).is_ok()))
            .1
    }

    fn escaped_pem(&self) -> HeaderValue {
        let text = STANDARD.encode(&self.leaf);
        let lines = Vec::from_iter(text.as_bytes().chunks(64)).join(&b'\n');
        let pem = [
            b"-----BEGIN CERTIFICATE-----\n",
            &lines[..],
            b"\n-----END CERTIFICATE-----\n",
        ]
        .concat();
        percent_encode(&pem, RESERVED)
            .to_string()
            .try_into()
            .expect("percent-encoded text is printable")
    }
}

/// Checks the client. Returns the headers that describe it to the backend.
pub fn check(
    shared: &Shared,
    options: &ClientAuth,
    shown: Option<&ClientCertificate>,
    facts: &Facts,
) -> Result<HeaderMap, Error> {
    let credentials = shared.credentials(options.ca.as_ref().ok_or(Error::Forbidden)?)?;
    let authority = credentials.authority().ok_or(Error::NoCredentials)?;
    let shown = shown.filter(|_| options.verify() != Verify::Off);
    let is_valid =
        shown.map(|shown| shown.is_valid(authority, authority.version, options.intermediates_max()));
    let verdict = match (is_valid, options.verify()) {
        (Some(true), _) => "SUCCESS",
        (Some(false), Verify::OptionalWithoutCa) => "FAILED:certificate verify failed",
        (Some(false), _) | (None, Verify::Required) => {
            let page = options.error_page.as_ref().and_then(|page| page.header(facts));
            return Err(page.map_or(Error::ClientCertificate, |page| {
                Error::Redirect(StatusCode::FOUND, page)
            }));
        }
        (None, _) => "NONE",
    };
    if let Some(pattern) = &options.subject
        && !shown.is_some_and(|shown| is_valid == Some(true) && pattern.matches(shown.subject.as_bytes()))
    {
        return Err(Error::Forbidden);
    }
    let values = [
        Some(HeaderValue::from_static(verdict)),
        shown.map(|shown| shown.subject.clone()),
        shown.map(|shown| shown.issuer.clone()),
        shown
            .filter(|_| options.passes_certificate)
            .map(ClientCertificate::escaped_pem),
    ];
    let named = headers::CERTIFICATE_HEADERS
        .map(http::HeaderName::from_static)
        .into_iter()
        .zip(values);
    Ok(named.filter_map(|(name, value)| Some((name, value?))).collect())
}

/// In the form of RFC 2253.
fn distinguished_name(name: &X509Name) -> Option<HeaderValue> {
    let mut components = Vec::new();
    for component in name.iter() {
        let attributes = component.iter().map(|attribute| {
            let kind = attribute.attr_type();
            let kind = match oid2abbrev(kind, oid_registry()) {
                Ok("Email") => "emailAddress".to_owned(),
                Ok(short) => short.to_owned(),
                Err(_) => kind.to_id_string(),
            };
            format!("{kind}={}", escape(attribute.as_slice()))
        });
        components.push(Vec::from_iter(attributes).join("+"));
    }
    components.reverse();
    components.join(",").into_bytes().try_into().ok()
}

fn escape(value: &[u8]) -> String {
    let mut text = String::new();
    for (index, &byte) in value.iter().enumerate() {
        let is_edge = index == 0 && b" #".contains(&byte) || index + 1 == value.len() && byte == b' ';
        match byte {
            _ if is_edge || b",+\"\\<>;".contains(&byte) => text.extend(['\\', byte.into()]),
            b' '..=b'~' => text.push(byte.into()),
            _ => _ = write!(text, "\\{byte:02X}"),
        }
    }
    text
}
