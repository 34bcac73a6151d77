//! `--auth-token jwt,...`: signed tokens, compatible with etcd's.
//!
//! A token holds the user, the auth revision and an expiry, and is not stored. A member with only the public key
//! verifies tokens but issues none. Keys and tokens are never logged.

use std::path::{Path, PathBuf};
use std::time::Duration;

use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey, Header, Validation};
use keelson_store_mvcc::auth::Caller;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer};
use serde::{Deserialize, Serialize};
use x509_parser::prelude::{FromDer, X509Certificate};
use x509_parser::x509::SubjectPublicKeyInfo;

/// How long a token lives unless `ttl=` says otherwise (etcd's).
const TTL: Duration = Duration::from_secs(300);

/// Why `--auth-token` is refused.
#[derive(Debug, thiserror::Error)]
pub enum JwtError {
    #[error(
        "invalid jwt option {what}: use pub-key=FILE, priv-key=FILE, sign-method=NAME and ttl=DURATION, each \
         at most once"
    )]
    Option { what: String },
    #[error(
        "sign-method={name} is not supported: use one of RS256, RS384, RS512, PS256, PS384, PS512, ES256, \
         ES384, HS256, HS384, HS512, EdDSA"
    )]
    Method { name: String },
    #[error("ttl={text} is not a duration such as 10m")]
    Ttl { text: String },
    #[error("{method} needs {key}")]
    Missing { method: String, key: &'static str },
    #[error("cannot read the key {}", path.display())]
    Read {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("{} contains no key for {method}: {instead}", path.display())]
    Key {
        path: PathBuf,
        method: String,
        instead: &'static str,
    },
    #[error("pub-key does not match priv-key")]
    Mismatch,
}

/// What a token says.
#[derive(Debug, Serialize, Deserialize)]
struct Claims {
    username: String,
    revision: u64,
    exp: u64,
}

/// Signs and reads tokens.
pub struct Jwt {
    algorithm: Algorithm,
    signing: Option<EncodingKey>,
    reading: DecodingKey,
    ttl: Duration,
}

/// The options after `jwt,`.
#[derive(Debug, Default, PartialEq, Eq)]
struct Options<'a> {
    public: Option<&'a Path>,
    private: Option<&'a Path>,
    method: &'a str,
    ttl: Option<&'a str>,
}

impl Jwt {
    /// From the flag's options, which is what follows `jwt,`.
    pub fn new(options: &str, duration: impl Fn(&str) -> Option<Duration>) -> Result<Self, JwtError> {
        let options = parse(options)?;
        let name = options.method;
        let wrong = || JwtError::Method {
            name: name.to_owned(),
        };
        let algorithm: Algorithm = name.parse().map_err(|_| wrong())?;
        let ttl = match options.ttl {
            None => TTL,
            Some(text) => duration(text).ok_or_else(|| JwtError::Ttl {
                text: text.to_owned(),
            })?,
        };
        let (signing, reading) = match algorithm.family() {
            AlgorithmFamily::Hmac => secret(&options)?,
            family => pair(family, &options)?,
        };
        Ok(Self {
            algorithm,
            signing,
            reading,
            ttl,
        })
    }

    /// A token for a user at a revision of the auth store; `None` without a private key.
    pub fn sign(
        &self,
        user: &str,
        revision: u64,
        now_s: u64,
    ) -> Option<Result<String, jsonwebtoken::errors::Error>> {
        let claims = Claims {
            username: user.to_owned(),
            revision,
            exp: now_s + self.ttl.as_secs(),
        };
        let key = self.signing.as_ref()?;
        Some(jsonwebtoken::encode(&Header::new(self.algorithm), &claims, key))
    }

    /// Whose token this is, if it is one of ours that has not ended.
    pub fn read(&self, token: &str, now_s: u64) -> Option<Caller> {
        let mut validation = Validation::new(self.algorithm);
        // The end is compared here, with the caller's clock and without leeway.
        validation.validate_exp = false;
        validation.validate_aud = false;
        let claims = jsonwebtoken::decode::<Claims>(token, &self.reading, &validation)
            .ok()?
            .claims;
        (claims.exp > now_s).then_some(Caller {
            user: claims.username,
            revision: claims.revision,
        })
    }
}

fn parse(text: &str) -> Result<Options<'_>, JwtError> {
    let mut options = Options::default();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let wrong = || JwtError::Option {
            what: part.to_owned(),
        };
        let (key, value) = part.split_once('=').ok_or_else(wrong)?;
        let again = match key {
            "pub-key" => options.public.replace(Path::new(value)).is_some(),
            "priv-key" => options.private.replace(Path::new(value)).is_some(),
            "ttl" => options.ttl.replace(value).is_some(),
            "sign-method" => !std::mem::replace(&mut options.method, value).is_empty(),
            _ => true,
        };
        if again {
            return Err(wrong());
        }
    }
    Ok(options)
}

fn read(path: &Path) -> Result<Vec<u8>, JwtError> {
    std::fs::read(path).map_err(|source| JwtError::Read {
        path: path.to_owned(),
        source,
    })
}

/// A secret that signs and reads.
fn secret(options: &Options<'_>) -> Result<(Option<EncodingKey>, DecodingKey), JwtError> {
    let path = options.private.ok_or_else(|| JwtError::Missing {
        method: options.method.to_owned(),
        key: "priv-key=FILE",
    })?;
    let bytes = read(path)?;
    if bytes.is_empty() {
        return Err(wrong_key(path, options, "it is empty"));
    }
    Ok((
        Some(EncodingKey::from_secret(&bytes)),
        DecodingKey::from_secret(&bytes),
    ))
}

fn wrong_key(path: &Path, options: &Options<'_>, instead: &'static str) -> JwtError {
    JwtError::Key {
        path: path.to_owned(),
        method: options.method.to_owned(),
        instead,
    }
}

/// A private key that signs, and the public one that reads: given, or the private one's.
fn pair(
    family: AlgorithmFamily,
    options: &Options<'_>,
) -> Result<(Option<EncodingKey>, DecodingKey), JwtError> {
    let private = options
        .private
        .map(|path| private_key(path, family, options))
        .transpose()?;
    let given = options.public.map(|path| public_key(path, options)).transpose()?;
    let (signing, own) = private.unzip();
    if own.is_some() && given.is_some() && own != given {
        return Err(JwtError::Mismatch);
    }
    let public = own.or(given).ok_or_else(|| JwtError::Missing {
        method: options.method.to_owned(),
        key: "pub-key=FILE or priv-key=FILE",
    })?;
    let reading = match family {
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_der(&public),
        AlgorithmFamily::Ec => DecodingKey::from_ec_der(&public),
        _ => DecodingKey::from_ed_der(&public),
    };
    Ok((signing, reading))
}

/// The signing key, and the key in its public half.
fn private_key(
    path: &Path,
    family: AlgorithmFamily,
    options: &Options<'_>,
) -> Result<(EncodingKey, Vec<u8>), JwtError> {
    let pem = read(path)?;
    // jsonwebtoken does not read SEC 1.
    let ecdsa = match PrivateKeyDer::from_pem_slice(&pem) {
        Ok(PrivateKeyDer::Sec1(der)) => rcgen::KeyPair::try_from(der.secret_sec1_der()).ok(),
        _ => None,
    };
    let signing = match (family, ecdsa.as_ref().map(keelson_base::tls::pkcs8_of)) {
        (AlgorithmFamily::Rsa, _) => EncodingKey::from_rsa_pem(&pem),
        (AlgorithmFamily::Ec, Some(der)) => Ok(EncodingKey::from_ec_der(der.secret_pkcs8_der())),
        (AlgorithmFamily::Ec, None) => EncodingKey::from_ec_pem(&pem),
        _ => EncodingKey::from_ed_pem(&pem),
    };
    let instead = "use a PKCS#8 PEM file (convert with `openssl pkcs8 -topk8 -nocrypt`)";
    let wrong = || wrong_key(path, options, instead);
    let signing = signing.map_err(|_| wrong())?;
    let der = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| wrong())?;
    let key = rustls::crypto::aws_lc_rs::sign::any_supported_type(&der).map_err(|_| wrong())?;
    let public = key.public_key().ok_or_else(wrong)?;
    Ok((signing, bits(&public).ok_or_else(wrong)?))
}

/// The key in a public key's file or a certificate's.
fn public_key(path: &Path, options: &Options<'_>) -> Result<Vec<u8>, JwtError> {
    let pem = read(path)?;
    let key = SubjectPublicKeyInfoDer::from_pem_slice(&pem).ok();
    let found = key.and_then(|key| bits(&key)).or_else(|| {
        let certificate = CertificateDer::from_pem_slice(&pem).ok()?;
        let (_, parsed) = X509Certificate::from_der(&certificate).ok()?;
        Some(parsed.public_key().subject_public_key.data.to_vec())
    });
    found.ok_or_else(|| wrong_key(path, options, "use a PEM file with a PUBLIC KEY or a CERTIFICATE"))
}

/// The key itself, without the name of its kind.
fn bits(key: &[u8]) -> Option<Vec<u8>> {
    let (_, parsed) = SubjectPublicKeyInfo::from_der(key).ok()?;
    Some(parsed.subject_public_key.data.to_vec())
}

#[cfg(test)]
mod tests {
    use rcgen::KeyPair;

    use super::*;

    const NOW: u64 = 1_700_000_000;

    struct Keys {
        dir: PathBuf,
    }

    impl Keys {
        fn new(name: &str) -> Self {
            let dir = std::env::temp_dir().join(format!("kube-store-jwt-{name}-{}", std::process::id()));
            std::fs::create_dir_all(&dir).unwrap();
            Self { dir }
        }

        fn write(&self, name: &str, text: &str) -> String {
            let path = self.dir.join(name);
            std::fs::write(&path, text).unwrap();
            path.display().to_string()
        }
    }

    impl Drop for Keys {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }

    fn jwt(options: &str) -> Result<Jwt, JwtError> {
        Jwt::new(options, |text| {
            text.strip_suffix('s')?.parse().ok().map(Duration::from_secs)
        })
    }

    #[test]
    fn token_verifies_until_expiry_and_only_with_its_key() {
        let keys = Keys::new("pairs");
        for (name, algorithm) in [
            ("ES256", &rcgen::PKCS_ECDSA_P256_SHA256),
            ("ES384", &rcgen::PKCS_ECDSA_P384_SHA384),
            ("EdDSA", &rcgen::PKCS_ED25519),
            ("RS256", &rcgen::PKCS_RSA_SHA256),
            ("PS512", &rcgen::PKCS_RSA_SHA256),
        ] {
            let (own, other) = (
                KeyPair::generate_for(algorithm).unwrap(),
                KeyPair::generate_for(algorithm).unwrap(),
            );
            let private = keys.write("private", &keelson_base::tls::render_key(&own));
            let public = keys.write("public", &own.public_key_pem());
            let stranger = keys.write("stranger", &other.public_key_pem());
            let signer = jwt(&format!("priv-key={private},sign-method={name},ttl=10s")).unwrap();
            let token = signer.sign("ann", 7, NOW).unwrap().unwrap();
            let reader = jwt(&format!("pub-key={public},sign-method={name}")).unwrap();
            for jwt in [&signer, &reader] {
                let caller = jwt.read(&token, NOW + 9).unwrap();
                assert_eq!((caller.user.as_str(), caller.revision), ("ann", 7), "{name}");
                assert!(jwt.read(&token, NOW + 10).is_none(), "{name} has ended");
                assert!(
                    jwt.read(&token[..token.len() - 2], NOW).is_none(),
                    "{name} is cut"
                );
            }
            assert!(reader.sign("ann", 7, NOW).is_none(), "a public key signs nothing");
            let other = jwt(&format!("pub-key={stranger},sign-method={name}")).unwrap();
            assert!(other.read(&token, NOW).is_none(), "{name} is another's");
            let mixed = jwt(&format!(
                "pub-key={stranger},priv-key={private},sign-method={name}"
            ));
            assert!(matches!(mixed, Err(JwtError::Mismatch)), "{name}");
        }
    }

    #[test]
    fn public_key_is_not_accepted_as_an_hmac_secret() {
        let keys = Keys::new("confusion");
        let own = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let private = keys.write("private", &own.serialize_pem());
        let public = keys.write("public", &own.public_key_pem());
        let forger = jwt(&format!("priv-key={public},sign-method=HS256")).unwrap();
        let forged = forger.sign("root", 1, NOW).unwrap().unwrap();
        let honest = jwt(&format!("priv-key={private},sign-method=ES256")).unwrap();
        assert!(honest.read(&forged, NOW).is_none());
        assert_eq!(forger.read(&forged, NOW).unwrap().user, "root");
    }

    #[test]
    fn rejects_invalid_options() {
        let keys = Keys::new("options");
        let secret = keys.write("secret", "s3cret");
        for (options, part) in [
            (String::new(), "sign-method="),
            ("sign-method=ES512".to_owned(), "ES512 is not supported"),
            (
                "sign-method=RS256".to_owned(),
                "RS256 needs pub-key=FILE or priv-key=FILE",
            ),
            ("sign-method=HS256".to_owned(), "HS256 needs priv-key=FILE"),
            ("sign-method=HS256,priv-key=/no/such".to_owned(), "/no/such"),
            (format!("sign-method=RS256,priv-key={secret}"), "PKCS#8"),
            (format!("sign-method=RS256,pub-key={secret}"), "PUBLIC KEY"),
            (
                format!("sign-method=HS256,priv-key={secret},ttl=long"),
                "ttl=long",
            ),
            ("sign-method=HS256,sign-method=HS256".to_owned(), "at most once"),
            ("key=/k".to_owned(), "invalid jwt option key=/k"),
        ] {
            let refused = jwt(&options).map(drop).unwrap_err().to_string();
            assert!(refused.contains(part), "{options}: {refused}");
            assert!(!refused.contains("s3cret"), "{refused}");
        }
        assert!(jwt(&format!("sign-method=HS512,priv-key={secret},ttl=5s")).is_ok());
    }
}
