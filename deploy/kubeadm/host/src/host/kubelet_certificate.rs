//! The kubelet's client certificate. The kubelet rotates it, but cannot once it has expired.

use jiff::Timestamp;

use super::{certs, services};
use crate::certificates::kubeconfig;
use crate::certificates::pki::Validity;
use crate::model::layout::Layout;
use crate::model::settings::Settings;

/// The certificate's validity; `None` if it is missing or damaged.
pub fn validity(layout: &Layout) -> Option<Validity> {
    Validity::of(&certs::embedded_certificate(&layout.conf("kubelet")).ok()?).ok()
}

pub fn is_valid(layout: &Layout, now: Timestamp) -> bool {
    validity(layout).is_some_and(|validity| (validity.start..=validity.end).contains(&now))
}

pub fn is_from_current_ca(layout: &Layout) -> anyhow::Result<bool> {
    certs::earlier_cas::is_from_current_ca(
        layout,
        "ca",
        &certs::embedded_certificate(&layout.conf("kubelet"))?,
    )
}

/// Issues a new certificate with this control node's CA key.
pub fn reissue(settings: &Settings) -> anyhow::Result<()> {
    kubeconfig::identities(settings)
        .iter()
        .filter(|identity| identity.file == "kubelet")
        .try_for_each(|identity| kubeconfig::write(settings, identity))
}

/// On a control node, replaces an expired certificate and restarts the kubelet.
pub fn renew_if_expired(settings: &Settings, now: Timestamp) -> anyhow::Result<()> {
    let layout = &settings.layout;
    if !layout.pki_file("ca.key").exists() || validity(layout).is_none_or(|validity| now <= validity.end) {
        return Ok(());
    }
    tracing::info!("replacing the kubelet's expired certificate");
    reissue(settings)?;
    services::restart(settings.manager, layout, &["kubelet"])
}

#[cfg(test)]
mod tests {
    use jiff::SignedDuration;

    use super::*;
    use crate::certificates::pki::{Policy, ensure_ca};

    #[test]
    fn replaces_only_an_expired_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(Some(dir.path().into()), None);
        let settings = Settings {
            layout: layout.clone(),
            ..crate::testing::sample()
        };
        ensure_ca(&layout.pki(), "ca", "kubernetes", Policy::default()).unwrap();
        assert!(!is_valid(&layout, Timestamp::now()));
        reissue(&settings).unwrap();
        let after_days = |days: i64| {
            renew_if_expired(
                &settings,
                Timestamp::now() + SignedDuration::from_hours(24 * days),
            )
            .unwrap();
            certs::embedded_certificate(&layout.conf("kubelet")).unwrap()
        };
        assert_eq!(after_days(0), after_days(364));
        assert_ne!(after_days(0), after_days(366));
        assert!(is_valid(&layout, Timestamp::now()));
    }
}
