//! When a certificate is due for renewal, and which certificates are close to their end by design.

use jiff::{SignedDuration, Timestamp};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Subject;

/// How the users and groups of add-ons begin.
pub const ADDON_PREFIX: &str = "keelson:";
/// A day with its backdating is shorter.
const DAILY_PERIOD_MAX: SignedDuration = SignedDuration::from_hours(48);
/// How long a due renewal may take.
const RENEWAL_DELAY_MAX: SignedDuration = SignedDuration::from_hours(1);

/// Whether less than a third of the validity period is left.
pub fn is_due(start: Timestamp, end: Timestamp, now: Timestamp) -> bool {
    end.duration_since(now) < end.duration_since(start) / 3
}

/// Whether this DER certificate is a short-lived one of a worker's add-on, and its renewal is not overdue.
/// Reports of expiring certificates leave these out. The certificate is not verified.
pub fn is_renewed_daily(der: &[u8], now: Timestamp) -> bool {
    let is_on_time = |(start, end): (Timestamp, Timestamp)| {
        end.duration_since(start) < DAILY_PERIOD_MAX && !is_due(start, end, now - RENEWAL_DELAY_MAX)
    };
    period(der).is_some_and(is_on_time)
        && Subject::of_certificate(der).is_ok_and(|subject| is_addon(&subject))
}

fn period(der: &[u8]) -> Option<(Timestamp, Timestamp)> {
    let (_, certificate) = X509Certificate::from_der(der).ok()?;
    let validity = certificate.validity();
    let start = Timestamp::from_second(validity.not_before.timestamp()).ok()?;
    let end = Timestamp::from_second(validity.not_after.timestamp()).ok()?;
    Some((start, end))
}

/// On a worker, an add-on is the user `GROUP:NODE`.
fn is_addon(subject: &Subject) -> bool {
    subject.organizations().any(|group| {
        let node = subject.common_name().strip_prefix(group);
        group.starts_with(ADDON_PREFIX) && node.is_some_and(|node| node.starts_with(':'))
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn only_an_addons_short_certificate_is_renewed_daily_and_only_until_it_is_overdue() {
        let start: Timestamp = "2030-01-01T00:00:00Z".parse().unwrap();
        for (user, group, days, age_hours, expected) in [
            ("keelson:dns:two", "keelson:dns", 1, 0, true),
            ("keelson:dns:two", "keelson:dns", 1, 17, true),
            ("keelson:dns:two", "keelson:dns", 1, 18, false),
            ("keelson:dns:two", "keelson:dns", 1, 25, false),
            ("keelson:dns:two", "keelson:dns", 5, 0, false),
            ("keelson:dns", "keelson:dns", 1, 0, false),
            ("team:ann", "team", 1, 0, false),
        ] {
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, user);
            params.distinguished_name.push(DnType::OrganizationName, group);
            params.not_before = date_time_ymd(2030, 1, 1);
            params.not_after = date_time_ymd(2030, 1, 1 + days);
            let certificate = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            let found = is_renewed_daily(certificate.der(), start + SignedDuration::from_hours(age_hours));
            assert_eq!(found, expected, "{user}, {days} days, after {age_hours} hours");
        }
        assert!(!is_renewed_daily(b"damaged", start));
    }
}
