//! A node's key, and the proof that ties its public half to the node's name. Pure.
//!
//! WireGuard identifies a peer by its public key, which any Node could copy from another. So a node publishes an
//! Ed25519 key with a signature of its own name, and WireGuard uses the equivalent X25519 key (RFC 7748, section 4.1).

use aws_lc_rs::digest::{SHA512, digest};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use base64::prelude::{BASE64_STANDARD, Engine};
use curve25519_dalek::edwards::CompressedEdwardsY;

pub type Seed = [u8; 32];

/// Has no `Debug`, so that it cannot be logged.
pub struct Key {
    /// WireGuard's keys, in base64.
    pub private: String,
    pub public: String,
    /// The value of the Node's annotation.
    pub proof: String,
}

impl Key {
    pub fn new(seed: &Seed, node: &str) -> Self {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed).expect("any 32 bytes are a seed");
        let proof = BASE64_STANDARD
            .encode([pair.public_key().as_ref(), pair.sign(&statement(node)).as_ref()].concat());
        Self {
            private: BASE64_STANDARD.encode(&digest(&SHA512, seed).as_ref()[..32]),
            public: verify(&proof, node).expect("the proof was just made"),
            proof,
        }
    }
}

/// Returns the WireGuard public key, if the holder of its private key has made `proof` for this node.
pub fn verify(proof: &str, node: &str) -> Option<String> {
    let bytes = BASE64_STANDARD.decode(proof).ok()?;
    let (public, signature) = bytes.split_first_chunk()?;
    UnparsedPublicKey::new(&ED25519, public)
        .verify(&statement(node), signature)
        .ok()?;
    let point = CompressedEdwardsY(*public)
        .decompress()
        .filter(|point| !point.is_small_order())?;
    Some(BASE64_STANDARD.encode(point.to_montgomery().as_bytes()))
}

fn statement(node: &str) -> Vec<u8> {
    format!("keelson-network WireGuard key of node {node}").into()
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::agreement::{PrivateKey, X25519};

    use super::*;

    #[test]
    fn the_proof_gives_the_x25519_key_for_one_name_only() {
        let key = Key::new(&[7; 32], "a");
        let private = PrivateKey::from_private_key(&X25519, &BASE64_STANDARD.decode(&key.private).unwrap());
        let public = BASE64_STANDARD.encode(private.unwrap().compute_public_key().unwrap());
        assert_eq!(verify(&key.proof, "a"), Some(public));
        assert_eq!(verify(&key.proof, "b"), None);
        assert!((0..key.proof.len()).all(|length| verify(&key.proof[..length], "a").is_none()));
    }

    #[test]
    fn refuses_the_neutral_point_whose_signature_fits_every_name() {
        let mut proof = [0; 96];
        (proof[0], proof[32]) = (1, 1);
        assert_eq!(verify(&BASE64_STANDARD.encode(proof), "a"), None);
    }
}
