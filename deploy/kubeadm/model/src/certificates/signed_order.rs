//! Signs and verifies orders.
//!
//! The CA's key signs them directly. No certificate confers that right, so the CSR API is no way to obtain it, and
//! the signed text has a prefix with which no certificate begins.

use k8s_openapi::ByteString;
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::signatures;
use crate::io::age::{self, Identity};
use crate::model::orders::{Action, Order};

const PREFIX: &str = "keelson.io/order/v1\n";
/// Half of what a Node's annotations may hold.
const BYTES_MAX: usize = 128 << 10;

#[derive(Debug, PartialEq, thiserror::Error)]
pub enum Refusal {
    #[error("the order is larger than {BYTES_MAX} bytes")]
    TooLarge,
    #[error("it is not signed with the key of this node's CA")]
    NotSigned,
    #[error("it was used before, is superseded or is for another node")]
    WrongTicket,
    #[error("it has expired, or this node's clock is wrong")]
    Expired,
    #[error("it needs a newer release on this node")]
    Unknown,
}

#[derive(Deserialize, Serialize)]
struct Envelope {
    order: String,
    signatures: Vec<ByteString>,
}

/// Identifies a signed order in receipts.
pub fn id(text: &str) -> String {
    hex::encode(&Sha256::digest(text)[..16])
}

pub fn encrypt(action: &Action, ticket: age::Recipient) -> anyhow::Result<ByteString> {
    let mut bytes = Vec::new();
    age::encrypt(&[ticket], &*serde_json::to_vec(action)?, &mut bytes)?;
    Ok(ByteString(bytes))
}

pub fn sign(order: &Order, keys: &[KeyPair]) -> anyhow::Result<String> {
    let order = serde_json::to_string(order)?;
    let signatures = signatures::sign(&format!("{PREFIX}{order}"), keys)?;
    let text = serde_json::to_string(&Envelope { order, signatures })?;
    anyhow::ensure!(text.len() <= BYTES_MAX, Refusal::TooLarge);
    Ok(text)
}

/// Checks the signature. Only the bundle's first CA counts, because a joining node pins only that one.
pub fn verify(text: &str, ca_bundle: &str) -> Result<Order, Refusal> {
    if text.len() > BYTES_MAX {
        return Err(Refusal::TooLarge);
    }
    let Envelope { order, signatures } = serde_json::from_str(text).map_err(|_| Refusal::NotSigned)?;
    if !signatures::verify(&format!("{PREFIX}{order}"), &signatures, ca_bundle) {
        return Err(Refusal::NotSigned);
    }
    serde_json::from_str(&order).map_err(|_| Refusal::Unknown)
}

/// The action of a verified order, if this node is to carry it out now.
pub fn open(order: &Order, node: &str, ticket: &Identity, now_s: i64) -> Result<Action, Refusal> {
    let mut action = Vec::new();
    if order.node != node
        || age::decrypt(std::slice::from_ref(ticket), &*order.action.0, &mut action).is_err()
    {
        return Err(Refusal::WrongTicket);
    }
    if order.expires_s < now_s {
        return Err(Refusal::Expired);
    }
    serde_json::from_slice(&action).map_err(|_| Refusal::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::certificates::pki::{self, Leaf, Policy};
    use crate::io::files;
    use crate::model::configuration::KeyAlgorithm;
    use crate::testing::order_for;

    #[test]
    fn accepts_only_the_key_of_the_first_ca() {
        for algorithm in [KeyAlgorithm::P256, KeyAlgorithm::P384, KeyAlgorithm::Rsa2048] {
            let temporary = tempfile::tempdir().unwrap();
            let dir = temporary.path();
            pki::ensure_ca(
                dir,
                "ca",
                "ca",
                Policy {
                    algorithm,
                    ..Policy::default()
                },
            )
            .unwrap();
            pki::ensure_ca(dir, "appended", "ca", Policy::default()).unwrap();
            let admin = Leaf::client("admin", "ca", pki::subject("admin", &["system:masters"]));
            pki::ensure_leaf(dir, &admin, Policy::default()).unwrap();
            let bundle = ["ca.crt", "appended.crt"]
                .map(|name| files::read(&dir.join(name)).unwrap())
                .concat();
            let order = order_for(Identity::generate().recipient());
            let signed_by = |name| sign(&order, &[pki::read_key(dir, name).unwrap()]).unwrap();

            assert!(verify(&signed_by("ca"), &bundle).is_ok());
            let changed = signed_by("ca").replacen("one", "two", 1);
            for text in [
                signed_by("admin"),
                signed_by("appended"),
                sign(&order, &[]).unwrap(),
                changed,
                "{".into(),
            ] {
                assert_eq!(verify(&text, &bundle).err(), Some(Refusal::NotSigned));
            }
        }
    }

    #[test]
    fn binds_an_order_to_node_ticket_and_time() {
        let ticket = Identity::generate();
        let order = Order {
            expires_s: 10,
            ..order_for(ticket.recipient())
        };
        assert!(open(&order, "one", &ticket, 10).is_ok());
        assert_eq!(open(&order, "one", &ticket, 11).err(), Some(Refusal::Expired));
        assert_eq!(open(&order, "two", &ticket, 0).err(), Some(Refusal::WrongTicket));
        assert_eq!(
            open(&order, "one", &Identity::generate(), 0).err(),
            Some(Refusal::WrongTicket)
        );
    }
}
