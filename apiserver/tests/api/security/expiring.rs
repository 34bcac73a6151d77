//! Which client certificates the series of remaining lifetimes counts. kube-prometheus alerts on it.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

use super::server::{Files, Secured};
use crate::cluster::Store;

const COUNT: &str = "apiserver_client_certificate_expiration_seconds_count ";
const HOUR_S: u64 = 3600;

/// A certificate that is valid for a day, followed by its key.
fn issue(issuer: &Issuer<'_, KeyPair>, user: &str, group: &str, age_hours: u64) -> String {
    let start_s = jiff::Timestamp::now().as_second().unsigned_abs() - age_hours * HOUR_S;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, user);
    params.distinguished_name.push(DnType::OrganizationName, group);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params.not_before = date_time_ymd(1970, 1, 1) + Duration::from_secs(start_s);
    params.not_after = params.not_before + Duration::from_secs(24 * HOUR_S);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    [params.signed_by(&key, issuer).unwrap().pem(), key.serialize_pem()].concat()
}

#[tokio::test]
async fn daily_certificates_of_addons_count_as_expiring_only_when_overdue() {
    if std::env::var_os("KEELSON_TEST_UPSTREAM").is_some() {
        return;
    }
    let (store, files, key) = (
        Store::start().await,
        Files::new(),
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    );
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    files.write("clients.crt", ca.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(ca, key);
    let server = Secured::start(&store, &files, "--client-ca-file=clients.crt").await;
    for (user, group, age_hours, total) in [
        ("keelson:kube-proxy:n1", "keelson:kube-proxy", 1, "0"),
        ("keelson:kube-proxy:n1", "keelson:kube-proxy", 20, "1"),
        ("ann", "developers", 1, "2"),
    ] {
        let certificate = files.write("client.pem", issue(&issuer, user, group, age_hours));
        let output = tokio::process::Command::new("curl")
            .args(["--silent", "--insecure", "--fail", "--noproxy", "*", "--cert"])
            .arg(certificate)
            .arg(format!("https://127.0.0.1:{}/version", server.port))
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{user}: {output:?}");
        let metrics = server.get("root", "/metrics").await.text;
        let count = metrics.lines().find_map(|line| line.strip_prefix(COUNT));
        assert_eq!(count, Some(total), "{user} after {age_hours} hours");
    }
}
