//! Publishes the root CA as the ClusterTrustBundle of the signer `kubernetes.io/kube-apiserver-serving`.

use std::sync::Arc;

use jiff::Timestamp;
use keelson_client::{Informer, Key};
use keelson_controller::{Action, Controller, Failure, Plan, Queue};
use keelson_rules::kinds::ClusterTrustBundle;
use kube::Api;
use kube::runtime::watcher;
use sha2::{Digest, Sha256};

use crate::context::Context;
use crate::triggers;

const NAME: &str = "kube-apiserver-serving-clustertrustbundle-publisher-controller";
const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

/// Starts the controller once the kind is served.
pub fn start(context: &Context) {
    let Some(wanted) = context.config.root_ca.as_deref().and_then(bundle) else {
        tracing::info!(
            controller = NAME,
            "not started: --root-ca-file gives no CA certificate"
        );
        return;
    };
    context.once_served::<ClusterTrustBundle>(|context| {
        let of_signer = watcher::Config::default().fields(&format!("spec.signerName={SIGNER}"));
        let bundles = context.filtered(Api::all(context.watch_client()), of_signer);
        let queue = Queue::default();
        queue.add(Key::new("", SIGNER));
        queue.add_source(|| vec![Key::new("", SIGNER)]);
        triggers::on_change(&bundles, &queue, |_| [Key::new("", SIGNER)]);
        context.run(Arc::new(Publisher { bundles, wanted }), queue, NAME, 1);
    });
}

struct Publisher {
    bundles: Informer<ClusterTrustBundle>,
    wanted: ClusterTrustBundle,
}

impl Controller for Publisher {
    fn name(&self) -> &'static str {
        NAME
    }

    fn plan(&self, _: &Key, _: Timestamp, _: Option<&Failure>) -> Plan {
        reconcile(&self.wanted, &self.bundles.list())
    }
}

/// The bundle of a PEM file, named after its content. The API accepts only distinct CA certificates without headers.
fn bundle(root_ca: &str) -> Option<ClusterTrustBundle> {
    let mut certificates = Vec::new();
    for block in pem::parse_many(root_ca).ok()? {
        let der = block.into_contents();
        let is_ca = x509_parser::parse_x509_certificate(&der).is_ok_and(|(_, parsed)| parsed.is_ca());
        if is_ca && !certificates.contains(&der) {
            certificates.push(der);
        }
    }
    let mut bundle = ClusterTrustBundle::default();
    bundle.spec.signer_name = Some(SIGNER.to_owned());
    bundle.spec.trust_bundle = crate::config::pem_bundle(&certificates);
    let digest = Sha256::digest(&bundle.spec.trust_bundle);
    let hex = hex::encode(&digest[..12]);
    bundle.metadata.name = Some(format!("{}:{hex}", SIGNER.replace('/', ":")));
    (!certificates.is_empty()).then_some(bundle)
}

/// The signer's other bundles are deleted only once the wanted one exists.
fn reconcile(wanted: &ClusterTrustBundle, existing: &[Arc<ClusterTrustBundle>]) -> Plan {
    let (current, others): (Vec<_>, Vec<_>) = existing
        .iter()
        .partition(|bundle| bundle.metadata.name == wanted.metadata.name);
    Plan::of(match current.first() {
        None => vec![Action::create(wanted)],
        Some(current) if current.spec != wanted.spec => {
            let mut restored = ClusterTrustBundle::clone(current);
            restored.spec = wanted.spec.clone();
            vec![Action::update(&restored)]
        }
        Some(_) => others
            .iter()
            .filter(|other| other.metadata.deletion_timestamp.is_none())
            .map(|other| Action::delete(other.as_ref()))
            .collect(),
    })
}

#[cfg(test)]
mod tests {
    use keelson_controller::Verb;
    use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};

    use super::*;

    fn certificate(is_ca: IsCa) -> String {
        let mut params = CertificateParams::default();
        params.is_ca = is_ca;
        params
            .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
            .unwrap()
            .pem()
    }

    fn ca() -> String {
        certificate(IsCa::Ca(BasicConstraints::Unconstrained))
    }

    #[test]
    fn bundle_holds_only_distinct_authorities() {
        let (ca, leaf) = (ca(), certificate(IsCa::NoCa));
        assert_eq!(
            bundle(&format!("# root\n{ca}{leaf}{ca}"))
                .unwrap()
                .spec
                .trust_bundle,
            ca
        );
        assert_eq!(bundle(&leaf), None);
    }

    #[test]
    fn old_bundle_is_deleted_after_the_new_one_exists() {
        let [old, new] = [ca(), ca()].map(|ca| Arc::new(bundle(&ca).unwrap()));
        let mut edited = ClusterTrustBundle::clone(&new);
        edited.spec = old.spec.clone();
        for (existing, expected) in [
            (vec![old.clone()], vec![Verb::Create]),
            (vec![old.clone(), Arc::new(edited)], vec![Verb::Update]),
            (vec![old, new.clone()], vec![Verb::Delete]),
            (vec![new.clone()], vec![]),
        ] {
            let actions = reconcile(&new, &existing).actions;
            assert_eq!(Vec::from_iter(actions.iter().map(|action| action.verb)), expected);
        }
    }
}
