//! The stored form of KMS v2: data under AES-GCM, beside the key's source as the plugin encrypted it.

use aws_lc_rs::hkdf::{HKDF_SHA256, Prk};
use keelson_machinery::names;
use prost::Message;

use crate::Error;
use crate::cipher::{Cipher, random};
use crate::proto::{EncryptedObject, SourceType};

pub(crate) const SEED_BYTES: usize = 32;
/// Upstream's bounds for the key ID and the encrypted source, and for all annotations.
const FIELD_BYTES_MAX: usize = 1024;
const ANNOTATION_BYTES_MAX: usize = 32 * 1024;

/// Splits a stored value into its header and its encrypted data.
pub fn parse(stored: &[u8]) -> Result<(EncryptedObject, Vec<u8>), Error> {
    let mut header = EncryptedObject::decode(stored).map_err(|_| Error::Envelope("not protobuf"))?;
    validate(&header)?;
    let data = std::mem::take(&mut header.data);
    Ok((header, data))
}

pub(crate) fn validate(header: &EncryptedObject) -> Result<(), Error> {
    let require = |holds: bool, why| holds.then_some(()).ok_or(Error::Envelope(why));
    let fits = |length| (1..=FIELD_BYTES_MAX).contains(&length);
    require(
        SourceType::try_from(header.source_type).is_ok(),
        "unknown key source type",
    )?;
    require(fits(header.key_id.len()), "the key ID is empty or over 1 KiB")?;
    require(
        fits(header.source.len()),
        "the encrypted key is empty or over 1 KiB",
    )?;
    let is_domain = |name: &str| name.contains('.') && names::is_dns1123_subdomain(name).is_empty();
    require(
        header
            .annotations
            .keys()
            .all(|name| is_domain(name.trim_end_matches('.'))),
        "an annotation name is not a domain name",
    )?;
    let sizes = header
        .annotations
        .iter()
        .map(|(name, value)| name.len() + value.len());
    require(
        sizes.sum::<usize>() <= ANNOTATION_BYTES_MAX,
        "the annotations are over 32 KiB",
    )
}

/// Encrypts with a key that is derived from the seed for this one value.
pub fn seal(header: &EncryptedObject, seed: &[u8], path: &[u8], plain: &[u8]) -> Result<Vec<u8>, Error> {
    let info = random::<32>()?;
    let data = Cipher::AesGcm.encrypt(&derive(seed, &info)?, path, plain)?;
    Ok(EncryptedObject {
        data: [&info[..], &data].concat(),
        ..header.clone()
    }
    .encode_to_vec())
}

/// `source` is the plugin's plaintext of the header's source.
pub fn open(header: &EncryptedObject, source: &[u8], path: &[u8], data: &[u8]) -> Result<Vec<u8>, Error> {
    if header.source_type() == SourceType::Key {
        return Ok(Cipher::AesGcm.decrypt(source, path, data)?);
    }
    let (info, data) = data.split_first_chunk::<32>().ok_or(Error::Cipher)?;
    Ok(Cipher::AesGcm.decrypt(&derive(source, info)?, path, data)?)
}

fn derive(seed: &[u8], info: &[u8]) -> Result<[u8; 32], Error> {
    if seed.len() != SEED_BYTES {
        return Err(Error::Envelope("the seed is not 32 bytes"));
    }
    let mut key = [0; 32];
    Prk::new_less_safe(HKDF_SHA256, seed)
        .expand(&[info], HKDF_SHA256)?
        .fill(&mut key)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mutated_envelopes_never_yield_other_data() {
        let header = EncryptedObject {
            key_id: "1".to_owned(),
            source: vec![1],
            source_type: SourceType::Seed.into(),
            ..EncryptedObject::default()
        };
        let read =
            |stored: &[u8]| parse(stored).and_then(|(header, data)| open(&header, &[7; 32], b"/a", &data));
        let stored = seal(&header, &[7; 32], b"/a", b"plain").unwrap();
        assert_eq!(read(&stored).unwrap(), b"plain");
        keelson_testkit::mutations::feed(&[&stored], &["\n", "("], 5_000, |bytes| {
            assert!(read(bytes).ok().is_none_or(|plain| plain == b"plain"))
        });
    }
}
