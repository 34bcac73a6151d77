//! Warns about credentials that outlive a CA rotation, and that a holder of leaked ones could have.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use keelson_identity::certificates::Subject;
use kube::{Api, ResourceExt};

use super::Rollout;
use super::members::Member;
use crate::io::output::warn;
use crate::io::text::printable;
use crate::model::addons;
use crate::operations::tokens;

const NAME_BYTES_MAX: usize = 300;
/// How many requests of one user are named.
const REQUESTS_MAX: usize = 10;

/// `id` is the rotation's, with which the new CA's name ends.
pub(super) async fn report(rollout: &Rollout, id: i64) -> anyhow::Result<()> {
    let client = rollout.client().await?;
    if tokens::any_exist(&client).await? {
        warn("earlier bootstrap tokens still work: see 'kubeadm token list'");
    }
    let requests = Api::<CertificateSigningRequest>::all(client)
        .list(&Default::default())
        .await?;
    warnings(&requests.items, id, &rollout.members("").await?)
        .into_iter()
        .for_each(warn);
    Ok(())
}

/// Names all requests of a user who has too many, since the API does not say which of them a node uses.
fn warnings(requests: &[CertificateSigningRequest], id: i64, members: &[Member]) -> Vec<String> {
    let issued = Vec::from_iter(
        requests
            .iter()
            .filter_map(|request| Some((user_of(request, id)?, request))),
    );
    let describe = |(user, count): (String, usize)| {
        let own = issued
            .iter()
            .filter(|(other, _)| *other == user)
            .take(REQUESTS_MAX);
        let names = Vec::from_iter(own.map(|(_, request)| printable(&request.name_any(), NAME_BYTES_MAX)));
        format!(
            "the new CA has issued {count} more certificates to {} than the rotation needs: \
             see 'kubectl get csr' for {}",
            printable(&user, NAME_BYTES_MAX),
            names.join(", ")
        )
    };
    let counts = unexpected(issued.iter().map(|(user, _)| user.clone()), members);
    counts.into_iter().map(describe).collect()
}

/// The user in a request's certificate, if that is from the new CA.
fn user_of(request: &CertificateSigningRequest, id: i64) -> Option<String> {
    let pem = pem::parse(&request.status.as_ref()?.certificate.as_ref()?.0).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(pem.contents()).ok()?;
    let is_new = certificate.issuer().to_string().ends_with(&format!("-{id}"));
    is_new.then(|| match Subject::of_certificate(pem.contents()) {
        Ok(subject) if subject.common_name().is_empty() => "no name".to_owned(),
        Ok(subject) => subject.common_name().to_owned(),
        Err(error) => format!("an invalid subject ({error})"),
    })
}

/// Counts the certificates beyond one for each identity of each worker. Control nodes request none.
fn unexpected(users: impl Iterator<Item = String>, members: &[Member]) -> BTreeMap<String, usize> {
    let workers = members.iter().filter(|member| !member.is_control);
    let mut expected = BTreeSet::from_iter(workers.flat_map(|worker| addons::worker_users(&worker.name)));
    let mut counts = BTreeMap::new();
    for user in users.filter(|user| !expected.remove(user)) {
        *counts.entry(user).or_default() += 1;
    }
    counts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::certificates::pki::{self, Leaf, Policy};

    #[test]
    fn expects_one_certificate_for_each_identity_of_a_worker() {
        let worker = super::super::members::tests::member(&json!({}), "Healthy");
        let others = ["system:node:one", "system:node:gone"].map(str::to_owned);
        let counts = unexpected(addons::worker_users("one").into_iter().chain(others), &[worker]);
        assert_eq!(
            json!(counts),
            json!({"system:node:one": 1, "system:node:gone": 1})
        );
    }

    #[test]
    fn names_the_requests_of_a_second_renewal_by_the_new_ca() {
        let dir = tempfile::tempdir().unwrap();
        let requests = [("old", "ca-1"), ("own", "ca-2"), ("copy", "ca-2")].map(|(name, ca)| {
            pki::ensure_ca(dir.path(), ca, ca, Policy::default()).unwrap();
            let leaf = Leaf::client(name, ca, pki::subject("system:node:one", &[]));
            let issued = pki::issue(dir.path(), &leaf, Policy::default()).unwrap();
            let status = json!({"certificate": k8s_openapi::ByteString(issued.cert.into_bytes())});
            serde_json::from_value(json!({"metadata": {"name": name}, "status": status})).unwrap()
        });
        let workers = [super::super::members::tests::member(&json!({}), "Healthy")];
        assert!(warnings(&requests[..2], 2, &workers).is_empty());
        assert!(warnings(&requests, 2, &workers)[0].ends_with("for own, copy"));
    }
}
