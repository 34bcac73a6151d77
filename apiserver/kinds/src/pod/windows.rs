//! `windowsOptions` of security contexts: GMSA credentials, user names and HostProcess containers.

use keelson_machinery::{Cursor, FieldErrors, names};

use super::all_containers;
use crate::check;

const CREDENTIALS_KIB_MAX: usize = 64;
const DOMAIN_BYTES_MAX: usize = 256;
const USER_BYTES_MAX: usize = 104;
const NETBIOS_CHARS_MAX: usize = 15;
const DNS_LABEL_BYTES_MAX: usize = 63;

/// `windowsOptions` of a pod or a container.
pub fn options(e: &mut FieldErrors, c: &Cursor) {
    let name = c.child("gmsaCredentialSpecName");
    if !name.is_absent() {
        check::named(e, &name, names::is_dns1123_subdomain);
    }
    let credentials = c.child("gmsaCredentialSpec");
    if !credentials.is_absent() {
        if credentials.str().is_empty() {
            check::invalid_str(e, &credentials, "gmsaCredentialSpec cannot be an empty string");
        } else if credentials.str().len() > CREDENTIALS_KIB_MAX * 1024 {
            let detail = format!("gmsaCredentialSpec size must be under {CREDENTIALS_KIB_MAX} KiB");
            check::invalid_str(e, &credentials, detail);
        }
    }
    let user = c.child("runAsUserName");
    if !user.is_absent() {
        for detail in user_name(user.str()) {
            check::invalid_str(e, &user, format!("runAsUserName{detail}"));
        }
    }
}

/// What is wrong with `DOMAIN\USER` or `USER`, to be read behind the field's name.
fn user_name(text: &str) -> Vec<String> {
    if text.is_empty() {
        return vec![" cannot be an empty string".to_owned()];
    }
    if text.chars().any(|letter| letter.is_ascii_control()) {
        return vec![" cannot contain control characters".to_owned()];
    }
    let (domain, user) = match text.split_once('\\') {
        Some((_, user)) if user.contains('\\') => {
            return vec![" cannot contain more than one backslash".to_owned()];
        }
        Some((domain, user)) => (Some(domain), user),
        None => (None, text),
    };
    let mut wrong = Vec::new();
    if let Some(domain) = domain {
        if domain.len() >= DOMAIN_BYTES_MAX {
            wrong.push(format!(
                "'s Domain length must be under {DOMAIN_BYTES_MAX} characters"
            ));
        }
        if !is_netbios_name(domain) && !domain.split('.').all(is_dns_label) {
            wrong.push("'s Domain doesn't match the NetBios nor the DNS format".to_owned());
        }
    }
    if user.is_empty() {
        wrong.push("'s User cannot be empty".to_owned());
    } else if user.len() > USER_BYTES_MAX {
        wrong.push(format!(
            "'s User length must not be longer than {USER_BYTES_MAX} characters"
        ));
    }
    if !user.is_empty() && user.chars().all(|letter| ['.', ' '].contains(&letter)) {
        wrong.push("'s User cannot contain only periods or spaces".to_owned());
    }
    if user.contains([
        '"', '/', '\\', ':', ';', '|', '=', ',', '+', '*', '?', '<', '>', '@', '[', ']',
    ]) {
        wrong.push(r#"'s User cannot contain the following characters: "/\:;|=,+*?<>@[]"#.to_owned());
    }
    wrong
}

fn is_netbios_name(text: &str) -> bool {
    let length = text.chars().count();
    (1..=NETBIOS_CHARS_MAX).contains(&length)
        && !text.starts_with('.')
        && !text.contains(['\\', '/', ':', '*', '?', '"', '<', '>', '|'])
}

fn is_dns_label(text: &str) -> bool {
    let outer = |letter: char| letter.is_ascii_alphanumeric();
    (1..=DNS_LABEL_BYTES_MAX).contains(&text.len())
        && text.starts_with(outer)
        && text.ends_with(outer)
        && text.chars().all(|letter| outer(letter) || letter == '-')
}

/// Containers that run as processes of the host: all or none, and in the host's network.
pub fn host_process(e: &mut FieldErrors, spec: &Cursor) {
    let option = |c: &Cursor| {
        c.child("securityContext")
            .child("windowsOptions")
            .child("hostProcess")
            .bool()
    };
    let whole = option(spec);
    let (mut all, mut found) = (0, 0);
    for container in all_containers(spec) {
        let own = option(&container);
        all += 1;
        found += usize::from(own.or(whole) == Some(true));
        if let (Some(pod), Some(own)) = (whole, own)
            && pod != own
        {
            let at = container
                .child("securityContext")
                .child("windowsOptions")
                .child("hostProcess");
            let detail = format!("pod hostProcess value must be identical if both are specified, was {pod}");
            e.invalid(at.path(), own, detail);
        }
    }
    if found == 0 {
        return;
    }
    if found != all {
        let detail =
            "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        e.invalid(spec.path(), "", detail);
    }
    let network = spec.child("hostNetwork");
    if network.bool() != Some(true) {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        e.invalid(network.path(), false, detail);
    }
}
