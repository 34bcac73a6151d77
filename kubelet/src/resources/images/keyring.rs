//! Matches registry credentials to images by patterns such as `*.registry.io:5000/team`. Pure.

use keelson_proto::cri::v1::AuthConfig;

/// The fallback key for Docker Hub credentials.
const HUB: &str = "index.docker.io";

/// A user and a password, and the place they are for.
#[derive(Clone, PartialEq)]
pub struct Credential {
    pub place: String,
    pub auth: AuthConfig,
}

/// The credentials for a repository (`docker.io/library/nginx`), most specific first.
pub fn lookup(credentials: &[Credential], repository: &str) -> Vec<AuthConfig> {
    let mut places: Vec<(String, &AuthConfig)> =
        credentials.iter().map(|c| (normal(&c.place), &c.auth)).collect();
    places.sort_by(|(a, _), (b, _)| b.cmp(a));
    let fitting = |fits: &dyn Fn(&str) -> bool| -> Vec<AuthConfig> {
        let found = places.iter().filter(|(place, _)| fits(place));
        found.map(|(_, auth)| (*auth).clone()).collect()
    };
    let found = fitting(&|place| matches(place, repository));
    if found.is_empty() && repository.starts_with("docker.io/") {
        return fitting(&|place| place == HUB);
    }
    found
}

/// The place without scheme and API version: `https://index.docker.io/v1/` is `index.docker.io`.
fn normal(place: &str) -> String {
    let rest = place.strip_prefix("https://").or(place.strip_prefix("http://"));
    let rest = rest.unwrap_or(place);
    let (host, path) = rest.find('/').map_or((rest, ""), |at| rest.split_at(at));
    let path = match path.get(..4) {
        Some("/v1/" | "/v2/") => &path[3..],
        _ => path,
    };
    match path {
        "/" => host.to_owned(),
        path => format!("{host}{path}"),
    }
}

/// Whether a repository lies at a place: same port, same number of host labels, each of which fits, and its path a prefix.
pub fn matches(place: &str, repository: &str) -> bool {
    let ((host, port, path), (own_host, own_port, own_path)) = (parts(place), parts(repository));
    port == own_port
        && own_path.starts_with(path)
        && host.split('.').count() == own_host.split('.').count()
        && host
            .split('.')
            .zip(own_host.split('.'))
            .all(|(glob, label)| fits(glob.as_bytes(), label.as_bytes()))
}

fn parts(place: &str) -> (&str, &str, &str) {
    let (authority, path) = place.find('/').map_or((place, ""), |slash| place.split_at(slash));
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port, path),
        _ => (authority, "", path),
    }
}

/// `*` stands for any text within a label, `?` for one character. Globs come from anybody's Secrets: no glob takes longer
/// than its length times the label's.
fn fits(glob: &[u8], label: &[u8]) -> bool {
    let (mut at, mut from) = (0, 0);
    // Behind the last star, and the end of what it stands for so far.
    let mut star = None;
    while from < label.len() {
        match glob.get(at) {
            Some(b'*') => {
                at += 1;
                star = Some((at, from));
            }
            Some(one) if *one == b'?' || *one == label[from] => (at, from) = (at + 1, from + 1),
            _ => {
                let Some((after, end)) = star else { return false };
                (at, from) = (after, end + 1);
                star = Some((at, from));
            }
        }
    }
    glob[at..].iter().all(|rest| *rest == b'*')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn places_match_as_upstreams() {
        for (place, repository, expected) in [
            ("gcr.io", "gcr.io/a/b", true),
            ("gcr.io/a", "gcr.io/a/b", true),
            ("gcr.io/b", "gcr.io/a/b", false),
            ("*.azurecr.io", "me.azurecr.io/a", true),
            ("*.io", "me.azurecr.io/a", false),
            ("app*.k8s.io", "app1.k8s.io/a", true),
            ("app?.k8s.io", "app.k8s.io/a", false),
            (
                "*.dkr.ecr.*.amazonaws.com",
                "1.dkr.ecr.eu-west-1.amazonaws.com/a",
                true,
            ),
            ("registry.io:8080/path", "registry.io:8080/path/a", true),
            ("registry.io", "registry.io:8080/a", false),
            ("[::1]:5000", "[::1]:5000/a", true),
        ] {
            assert_eq!(matches(place, repository), expected, "{place} {repository}");
        }
    }

    #[test]
    fn a_glob_of_any_length_is_told_at_once() {
        assert!(matches(&"*".repeat(500_000), "gcr"));
        assert!(!matches(&format!("{}b", "*a".repeat(1_000)), &"a".repeat(10_000)));
    }

    #[test]
    fn the_most_specific_comes_first() {
        let credential = |place: &str| Credential {
            place: place.into(),
            auth: AuthConfig {
                username: place.into(),
                ..AuthConfig::default()
            },
        };
        let all = [
            credential("r.io"),
            credential("https://r.io/v2/team"),
            credential("other.io"),
            credential("https://index.docker.io/v1/"),
        ];
        let users = |repository| -> Vec<String> {
            let found = lookup(&all, repository);
            found.into_iter().map(|auth| auth.username).collect()
        };
        assert_eq!(users("r.io/team/a"), ["https://r.io/v2/team", "r.io"]);
        assert_eq!(users("r.io/a"), ["r.io"]);
        assert_eq!(users("docker.io/library/a"), ["https://index.docker.io/v1/"]);
        assert!(users("x.io/a").is_empty());
    }
}
