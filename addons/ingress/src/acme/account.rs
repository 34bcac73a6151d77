//! The account at the CA. Its key is in a Secret in `kube-system`, which workers cannot read.

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use instant_acme::{Account, AccountBuilder, ExternalAccountKey, Key, NewAccount};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use keelson_base::tls::{parse_key, pkcs8_of};
use kube::api::{ListParams, PostParams};
use kube::{Api, Client};
use rustls::pki_types::PrivateKeyDer;

use super::error::OrderError;
use super::secret::{digest, field};
use super::transport::ToDirectory;
use crate::routing::settings::acme::Issuer;

const SECRET: &str = "keelson-ingress-acme";
/// Written as PKCS #8, because releases up to 0.5 read nothing else.
const FIELD: &str = "account.key";

#[derive(Default)]
pub struct Registration {
    /// The Secret of a bound account until it is written. Some CAs accept a binding's credentials only once.
    unsaved: Option<Secret>,
}

impl Registration {
    /// Finds the account of the stored key, or registers it. A CA that has lost an unbound account needs no repair.
    pub async fn open(
        &mut self,
        client: &Client,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Account, OrderError> {
        let api = Api::<Secret>::namespaced(client.clone(), "kube-system");
        let secret = match &issuer.external_account_secret {
            Some(name) => self.bound_secret(&api, name, issuer, transport).await?,
            None => unbound_secret(&api).await?,
        };
        let key = key(&secret).ok_or(OrderError::AccountKey)?;
        let (builder, directory) = (builder(transport), issuer.directory.clone());
        let opened = match issuer.external_account_secret {
            Some(_) => builder.from_key(key, directory).await,
            None => builder.create_from_key(key, directory).await,
        };
        let (account, _) = opened.map_err(refused)?;
        if let Some(contact) = contact(issuer) {
            account.update_contacts(&[&contact]).await.map_err(refused)?;
        }
        Ok(account)
    }

    /// Each directory and key id has an account and a Secret of its own.
    async fn bound_secret(
        &mut self,
        api: &Api<Secret>,
        credentials: &str,
        issuer: &Issuer,
        transport: &ToDirectory,
    ) -> Result<Secret, OrderError> {
        let binding = fetch(api, credentials).await?.as_ref().and_then(binding);
        let (id, hmac_key) = binding.ok_or_else(|| OrderError::ExternalAccount(credentials.into()))?;
        // The URL cannot contain a space.
        let name = format!(
            "{SECRET}-{:.16}",
            digest(format!("{} {id}", issuer.directory).as_bytes())
        );
        let stored = fetch(api, &name).await?;
        let unsaved = self
            .unsaved
            .take()
            .filter(|secret| secret.metadata.name.as_ref() == Some(&name));
        let secret = match (stored, unsaved) {
            (Some(stored), _) => return Ok(stored),
            (None, Some(unsaved)) => unsaved,
            (None, None) => render(
                &name,
                register(issuer, transport, &ExternalAccountKey::new(id, &hmac_key)).await?,
            ),
        };
        let stored = write(api, self.unsaved.insert(secret)).await?;
        self.unsaved = None;
        Ok(stored)
    }
}

async fn unbound_secret(api: &Api<Secret>) -> Result<Secret, OrderError> {
    if let Some(secret) = fetch(api, SECRET).await? {
        return Ok(secret);
    }
    let key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|_| OrderError::AccountKey)?;
    write(api, &render(SECRET, key.serialize_pem())).await
}

/// Returns the new account's key as PEM. The library binds only keys that it has made.
async fn register(
    issuer: &Issuer,
    transport: &ToDirectory,
    binding: &ExternalAccountKey,
) -> Result<String, OrderError> {
    let contact = contact(issuer);
    let contact = contact.as_deref();
    let account = NewAccount {
        contact: contact.as_slice(),
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let created = builder(transport)
        .create(&account, issuer.directory.clone(), Some(binding))
        .await;
    let (_, credentials) = created.map_err(refused)?;
    let key = rcgen::KeyPair::try_from(credentials.private_key()).map_err(|_| OrderError::AccountKey)?;
    Ok(key.serialize_pem())
}

fn builder(transport: &ToDirectory) -> AccountBuilder {
    Account::builder_with_http(Box::new(transport.clone()))
}

fn refused(error: instant_acme::Error) -> OrderError {
    OrderError::Account(Box::new(error))
}

fn contact(issuer: &Issuer) -> Option<String> {
    issuer.email.as_ref().map(|email| format!("mailto:{email}"))
}

/// The key id and the decoded HMAC key.
fn binding(secret: &Secret) -> Option<(String, Vec<u8>)> {
    let text = |name| Some(str::from_utf8(field(secret, name)?).ok()?.trim()).filter(|text| !text.is_empty());
    let key = text("hmac-key")?;
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(key.trim_end_matches('='));
    Some((
        text("key-id")?.into(),
        decoded.or_else(|_| BASE64_STANDARD.decode(key)).ok()?,
    ))
}

fn key(secret: &Secret) -> Option<(Key, PrivateKeyDer<'static>)> {
    let der = pkcs8_of(&parse_key(str::from_utf8(field(secret, FIELD)?).ok()?).ok()?);
    Some((Key::from_pkcs8_der(der.clone_key()).ok()?, der.into()))
}

fn render(name: &str, key: String) -> Secret {
    let mut secret = Secret::default();
    secret.metadata.name = Some(name.to_owned());
    secret.data = Some([(FIELD.to_owned(), ByteString(key.into()))].into());
    secret
}

async fn fetch(api: &Api<Secret>, name: &str) -> Result<Option<Secret>, OrderError> {
    let found = api
        .list(&ListParams::default().fields(&format!("metadata.name={name}")))
        .await;
    Ok(found
        .map_err(|error| OrderError::AccountSecret(Box::new(error)))?
        .items
        .pop())
}

async fn write(api: &Api<Secret>, secret: &Secret) -> Result<Secret, OrderError> {
    let created = api.create(&PostParams::default(), secret).await;
    created.map_err(|error| OrderError::AccountSecret(Box::new(error)))
}
