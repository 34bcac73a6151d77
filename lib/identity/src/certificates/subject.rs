//! The subject of a certificate or a signing request, read by the rules of Go's `crypto/x509`.

use x509_parser::asn1_rs::{Any, Class, Tag};
use x509_parser::prelude::{AttributeTypeAndValue, FromDer, X509Certificate, X509Name};
use yasna::models::ObjectIdentifier;

use crate::user::{MASTERS, NODE_USER_PREFIX, NODES};

/// The last arcs of attribute types under 2.5.4 (RFC 4519).
const COMMON_NAME: u8 = 3;
const SERIAL_NUMBER: u8 = 5;
const ORGANIZATION: u8 = 10;
/// The other types that a signer keeps: country, locality, province, street, organizational unit and postal code.
const DESCRIPTIVE: [u8; 6] = [6, 7, 8, 9, 11, 17];
/// 1.3.6.1.4.1.57683.2, the type of a user's uid.
const UID: &[u8] = &[0x2b, 6, 1, 4, 1, 0x83, 0xc2, 0x53, 2];

/// Why a subject names nobody.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubjectError {
    #[error("the certificate cannot be read")]
    Certificate,
    #[error("the subject is malformed")]
    Malformed,
    #[error("the subject's UID must occur once and must not be empty")]
    Uid,
    #[error("suspected forgery: a certificate of system:nodes has the common names {0:?}")]
    SeveralNodeNames(Vec<String>),
    #[error("suspected forgery: the group system:masters is in an obsolete string encoding")]
    DisguisedMasters,
}

/// Whom a certificate names. Of several common names, the last one counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// Types and values in their original order, with at most one common name and one serial number.
    attributes: Vec<(u8, String)>,
    uid: String,
}

impl Subject {
    /// A user in these groups.
    pub fn new(common_name: &str, organizations: &[String]) -> Self {
        let groups = organizations.iter().map(|name| (ORGANIZATION, name.clone()));
        Self {
            attributes: groups.chain([(COMMON_NAME, common_name.to_owned())]).collect(),
            uid: String::new(),
        }
    }

    /// Reads the subject of a DER certificate. The caller verifies the certificate.
    ///
    /// # Errors
    /// The subject is malformed, or has a form that earlier releases of the signer issued without checking it.
    pub fn of_certificate(der: &[u8]) -> Result<Self, SubjectError> {
        let (_, certificate) = X509Certificate::from_der(der).map_err(|_| SubjectError::Certificate)?;
        let name = certificate.subject();
        let mut subject = Self::of_name(name)?;
        let of_type = |kind| {
            name.iter_attributes()
                .filter(move |one| type_of(one) == Some(kind))
        };
        if subject.is_in(NODES) && of_type(COMMON_NAME).count() > 1 {
            let names = of_type(COMMON_NAME).filter_map(text);
            return Err(SubjectError::SeveralNodeNames(names.collect()));
        }
        if of_type(ORGANIZATION)
            .any(|group| group.as_str().is_err() && text(group).as_deref() == Some(MASTERS))
        {
            return Err(SubjectError::DisguisedMasters);
        }
        for uid in name
            .iter_attributes()
            .filter(|one| one.attr_type().as_bytes() == UID)
        {
            let is_first = subject.uid.is_empty();
            subject.uid = text(uid)
                .filter(|uid| is_first && !uid.is_empty())
                .ok_or(SubjectError::Uid)?;
        }
        Ok(subject)
    }

    /// Leaves out the uid and all unknown attributes, as upstream's signer does.
    pub(super) fn of_name(name: &X509Name<'_>) -> Result<Self, SubjectError> {
        // The parser stops silently at the first element that it cannot read.
        if count_attributes(name.as_raw()) != Some(name.iter_attributes().count()) {
            return Err(SubjectError::Malformed);
        }
        let mut attributes = Vec::new();
        let mut seen = Vec::new();
        for attribute in Vec::from_iter(name.iter_attributes()).into_iter().rev() {
            match (type_of(attribute), text(attribute)) {
                (Some(COMMON_NAME | ORGANIZATION), None) => return Err(SubjectError::Malformed),
                (Some(kind @ (COMMON_NAME | SERIAL_NUMBER)), Some(value)) if !seen.contains(&kind) => {
                    seen.push(kind);
                    attributes.extend((!value.is_empty()).then_some((kind, value)));
                }
                (Some(kind), Some(value)) if kind == ORGANIZATION || DESCRIPTIVE.contains(&kind) => {
                    attributes.push((kind, value));
                }
                _ => {}
            }
        }
        attributes.reverse();
        Ok(Self {
            attributes,
            uid: String::new(),
        })
    }

    /// The user's name; empty if there is none.
    pub fn common_name(&self) -> &str {
        self.values(COMMON_NAME).next().unwrap_or_default()
    }

    /// The user's groups.
    pub fn organizations(&self) -> impl Iterator<Item = &str> {
        self.values(ORGANIZATION)
    }

    pub fn is_in(&self, group: &str) -> bool {
        self.organizations().any(|own| own == group)
    }

    /// The node whose kubelet this is.
    pub fn node_name(&self) -> Option<&str> {
        let name = self.common_name().strip_prefix(NODE_USER_PREFIX);
        name.filter(|_| self.is_in(NODES))
    }

    /// Empty if there is none.
    pub(crate) fn uid(&self) -> &str {
        &self.uid
    }

    pub fn is_empty(&self) -> bool {
        self.attributes.is_empty()
    }

    /// The `Name` that a signer writes. It is built from the values that were read, so every reader finds the same in it.
    pub fn to_der(&self) -> Vec<u8> {
        let write = |writer: &mut yasna::DERWriterSeq<'_>, kind: u8, value: &str| {
            let kind = ObjectIdentifier::from_slice(&[2, 5, 4, kind.into()]);
            writer.next().write_oid(&kind);
            let is_printable = |byte: u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?".contains(&byte);
            let tag = match value.bytes().all(is_printable) {
                true => yasna::tags::TAG_PRINTABLESTRING,
                false => yasna::tags::TAG_UTF8STRING,
            };
            writer
                .next()
                .write_tagged_implicit(tag, |string| string.write_bytes(value.as_bytes()));
        };
        yasna::construct_der(|writer| {
            writer.write_sequence(|name| {
                for (kind, value) in &self.attributes {
                    name.next()
                        .write_set(|set| set.next().write_sequence(|pair| write(pair, *kind, value)));
                }
            });
        })
    }

    fn values(&self, kind: u8) -> impl Iterator<Item = &str> {
        let found = self.attributes.iter().filter(move |(own, _)| *own == kind);
        found.map(|(_, value)| value.as_str())
    }
}

fn type_of(attribute: &AttributeTypeAndValue<'_>) -> Option<u8> {
    match attribute.attr_type().as_bytes() {
        [0x55, 4, kind] => Some(*kind),
        _ => None,
    }
}

fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    if value.class() != Class::Universal || value.header.is_constructed() {
        return None;
    }
    match value.tag() {
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, []) = value.data.as_chunks::<2>() else {
                return None;
            };
            let units = units.strip_suffix(&[[0, 0]]).unwrap_or(units);
            let decode = |unit: &[u8; 2]| char::from_u32(u16::from_be_bytes(*unit).into());
            units.iter().map(decode).collect()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

/// The attributes in a DER `Name`. `None` unless every byte belongs to a pair of a type and a value.
fn count_attributes(name: &[u8]) -> Option<usize> {
    let [components] = contents(name)?[..] else {
        return None;
    };
    let mut count = 0;
    for component in contents(components)? {
        for attribute in contents(component)? {
            count += (contents(attribute)?.len() == 2).then_some(1)?;
        }
    }
    Some(count)
}

/// The contents of consecutive DER elements.
fn contents(mut der: &[u8]) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    while !der.is_empty() {
        let (rest, element) = Any::from_der(der).ok()?;
        found.push(element.data);
        der = rest;
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair};

    use super::*;

    const CN: DnType = DnType::CommonName;
    const O: DnType = DnType::OrganizationName;

    fn oid(arcs: &[u64]) -> DnType {
        DnType::CustomDnType(arcs.to_vec())
    }

    fn read(attributes: Vec<(DnType, DnValue)>) -> Result<Subject, SubjectError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        for (kind, value) in attributes {
            params.distinguished_name.push(kind, value);
        }
        Subject::of_certificate(
            params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap()
                .der(),
        )
    }

    fn bmp(text: &str) -> DnValue {
        DnValue::BmpString(text.try_into().unwrap())
    }

    #[test]
    fn last_common_name_counts_and_only_it_is_written() {
        let second_name = oid(&[2, 5, 4, 3]);
        let subject = read(vec![
            (CN, "Users".into()),
            (O, "dev".into()),
            (second_name, "zoë".into()),
        ])
        .unwrap();
        assert_eq!(subject.common_name(), "zoë");
        let der = subject.to_der();
        let (_, written) = X509Name::from_der(&der).unwrap();
        assert_eq!(written.to_string(), "O=dev, CN=zoë");
        assert_eq!(Subject::of_name(&written), Ok(subject));
    }

    #[test]
    fn refuses_a_node_certificate_with_several_common_names() {
        let mut attributes = vec![(O, NODES.into()), (CN, "system:node:a".into())];
        assert_eq!(read(attributes.clone()).unwrap().node_name(), Some("a"));
        attributes.push((oid(&[2, 5, 4, 3]), "admin".into()));
        let names = vec!["system:node:a".to_owned(), "admin".to_owned()];
        assert_eq!(read(attributes), Err(SubjectError::SeveralNodeNames(names)));
    }

    #[test]
    fn reads_obsolete_encodings_except_for_system_masters() {
        let teletex = |text: &str| DnValue::TeletexString(text.try_into().unwrap());
        let subject = read(vec![(CN, bmp("zoë")), (O, teletex("a_b"))]).unwrap();
        assert_eq!(subject.common_name(), "zoë");
        assert!(subject.organizations().eq(["a_b"]));
        for disguised in [bmp(MASTERS), teletex(MASTERS)] {
            assert_eq!(read(vec![(O, disguised)]), Err(SubjectError::DisguisedMasters));
        }
        assert!(read(vec![(O, MASTERS.into())]).unwrap().is_in(MASTERS));
        let universal = DnValue::UniversalString("a".try_into().unwrap());
        assert_eq!(read(vec![(O, universal)]), Err(SubjectError::Malformed));
    }

    #[test]
    fn uid_is_read_but_never_written() {
        let uid = oid(&[1, 3, 6, 1, 4, 1, 57683, 2]);
        let subject = read(vec![(CN, "a".into()), (uid.clone(), "7".into())]).unwrap();
        assert_eq!(subject.uid(), "7");
        assert_eq!(subject.to_der(), read(vec![(CN, "a".into())]).unwrap().to_der());
        assert_eq!(read(vec![(uid, "".into())]), Err(SubjectError::Uid));
    }

    #[test]
    fn refuses_a_name_that_the_parser_reads_only_in_part() {
        let element =
            |tag: u8, parts: &[&[u8]]| [vec![tag, parts.concat().len() as u8], parts.concat()].concat();
        let pair = [6, 3, 0x55, 4, COMMON_NAME, 12, 1, b'a'];
        let attribute = element(0x30, &[&pair]);
        let component = element(0x31, &[&attribute]);
        for (rest, is_valid) in [
            (component.clone(), true),
            ([element(0x31, &[]), component.clone()].concat(), false),
            (element(0x31, &[&attribute, &element(0x31, &[&pair])]), false),
            (element(0x31, &[&element(0x30, &[&pair, &pair])]), false),
        ] {
            let der = element(0x30, &[&component, &rest]);
            let (_, name) = X509Name::from_der(&der).unwrap();
            assert_eq!(Subject::of_name(&name).is_ok(), is_valid, "{der:02x?}");
        }
    }
}
