//! Passes the user to an aggregated API server in the `X-Remote-*` headers.

use http::{HeaderMap, HeaderName, HeaderValue};
use keelson_auth::UserInfo;
use keelson_machinery::Status;

const USER: HeaderName = HeaderName::from_static("x-remote-user");
const UID: HeaderName = HeaderName::from_static("x-remote-uid");
const GROUP: HeaderName = HeaderName::from_static("x-remote-group");
const EXTRA_PREFIX: &str = "x-remote-extra-";

/// Puts the user in place of whatever the client says of itself.
///
/// # Errors
/// What no header can carry: a user without one of its groups would be another.
pub fn set(headers: &mut HeaderMap, user: &UserInfo) -> Result<(), Status> {
    let claimed: Vec<HeaderName> = headers
        .keys()
        .filter(|name| [USER, UID, GROUP].contains(name) || name.as_str().starts_with(EXTRA_PREFIX))
        .cloned()
        .collect();
    for name in claimed {
        headers.remove(name);
    }
    headers.insert(USER, value(&user.name)?);
    if !user.uid.is_empty() {
        headers.insert(UID, value(&user.uid)?);
    }
    for group in &user.groups {
        headers.append(GROUP, value(group)?);
    }
    for (key, values) in &user.extra {
        let name = HeaderName::try_from(format!("{EXTRA_PREFIX}{}", encoded(key)));
        let name = name.map_err(|_| unfit(key))?;
        for text in values {
            headers.append(name.clone(), value(text)?);
        }
    }
    Ok(())
}

fn value(text: &str) -> Result<HeaderValue, Status> {
    HeaderValue::from_bytes(text.as_bytes()).map_err(|_| unfit(text))
}

fn unfit(text: &str) -> Status {
    Status::internal(format!("user attribute {text:?} is not valid in an HTTP header"))
}

/// A key with everything percent-encoded that no header's name may hold.
fn encoded(key: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&'*+-.^_`|~".contains(&byte);
    let encoded = key.bytes().map(|byte| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    });
    encoded.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_takes_the_place_of_what_the_client_claims() {
        let mut headers = HeaderMap::new();
        for name in [
            "x-remote-user",
            "x-remote-uid",
            "x-remote-group",
            "x-remote-extra-scopes",
            "x-other",
        ] {
            headers.append(name, HeaderValue::from_static("claimed"));
            headers.append(name, HeaderValue::from_static("twice"));
        }
        let mut user = UserInfo::new("ann".to_owned(), &["a", "b"]);
        let extra = ("example.com/a%b".to_owned(), vec!["1".to_owned(), "2".to_owned()]);
        user.extra.extend([extra]);
        set(&mut headers, &user).unwrap();
        let all = |name: &str| -> Vec<&str> {
            let values = headers.get_all(name).iter();
            values.map(|value| value.to_str().unwrap()).collect()
        };
        assert_eq!(all("x-remote-user"), ["ann"]);
        assert_eq!(all("x-remote-uid"), [""; 0]);
        assert_eq!(all("x-remote-group"), ["a", "b"]);
        assert_eq!(all("x-remote-extra-scopes"), [""; 0]);
        assert_eq!(all("x-remote-extra-example.com%2fa%25b"), ["1", "2"]);
        assert_eq!(all("x-other"), ["claimed", "twice"]);
    }

    #[test]
    fn a_group_that_no_header_can_carry_is_not_left_out() {
        let user = UserInfo::new("ann".to_owned(), &["a\nb"]);
        assert_eq!(set(&mut HeaderMap::new(), &user).unwrap_err().code, 500);
    }
}
