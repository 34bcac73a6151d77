//! The account at the CA. Its key is in a Secret in `kube-system`, which workers cannot read.

use instant_acme::{Account, Key};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{ListParams, PostParams};
use kube::{Api, Client};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::pki_types::pem::PemObject;

use super::error::OrderError;
use super::transport;
use crate::routing::settings::acme::Issuer;
use crate::watches::blocking;

const SECRET: &str = "keelson-ingress-acme";
const FIELD: &str = "account.key";

/// Finds the account of the stored key, or registers it. A CA that has lost the account thus needs no repair.
pub async fn open(client: &Client, issuer: &Issuer) -> Result<Account, OrderError> {
    let der = stored_key(client).await?;
    let key = Key::from_pkcs8_der(der.clone_key()).map_err(|_| OrderError::AccountKey)?;
    let setting = issuer.clone();
    let transport = blocking(move || transport::to_directory(&setting)).await;
    let failed = |error| OrderError::Account(Box::new(error));
    let (account, _) = Account::builder_with_http(Box::new(transport.map_err(OrderError::Tls)?))
        .create_from_key((key, der.into()), issuer.directory.clone())
        .await
        .map_err(failed)?;
    if let Some(email) = &issuer.email {
        let contact = format!("mailto:{email}");
        account.update_contacts(&[&contact]).await.map_err(failed)?;
    }
    Ok(account)
}

async fn stored_key(client: &Client) -> Result<PrivatePkcs8KeyDer<'static>, OrderError> {
    let api = Api::<Secret>::namespaced(client.clone(), "kube-system");
    let failed = |error| OrderError::AccountSecret(Box::new(error));
    let by_name = ListParams::default().fields(&format!("metadata.name={SECRET}"));
    let secret = match api.list(&by_name).await.map_err(failed)?.items.pop() {
        Some(secret) => secret,
        None => {
            let key = rcgen::KeyPair::generate().map_err(|_| OrderError::AccountKey)?;
            let mut secret = Secret::default();
            secret.metadata.name = Some(SECRET.to_owned());
            secret.data = Some([(FIELD.to_owned(), ByteString(key.serialize_pem().into()))].into());
            api.create(&PostParams::default(), &secret)
                .await
                .map_err(failed)?
        }
    };
    let pem = secret.data.as_ref().and_then(|data| data.get(FIELD));
    pem.and_then(|pem| PrivatePkcs8KeyDer::from_pem_slice(&pem.0).ok())
        .ok_or(OrderError::AccountKey)
}
