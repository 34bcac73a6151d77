//! Image references, such as `registry.example/team/app:1`, read as container runtimes read them.

const DOCKER_HUB: &str = "docker.io";
const DEFAULT_TAG: &str = "latest";
const PATH_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
/// The digest algorithms, with the number of their hexadecimal digits.
const ALGORITHMS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// Why a text is no image reference. The messages are upstream's.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    #[error("invalid reference format")]
    Format,
    #[error("invalid reference format: repository name ({0}) must be lowercase")]
    UppercasePath(String),
    #[error("repository name must be lowercase")]
    Uppercase,
    #[error("invalid repository name ({0}), cannot specify 64-byte hexadecimal strings")]
    ImageId(String),
    #[error("repository name must not be more than {PATH_BYTES_MAX} characters")]
    TooLong,
    #[error("unsupported digest algorithm")]
    DigestAlgorithm,
    #[error("invalid checksum digest length")]
    DigestLength,
    #[error("invalid checksum digest format")]
    DigestFormat,
}

/// A valid reference.
#[derive(Debug, PartialEq, Eq)]
pub struct Reference<'a> {
    text: &'a str,
    repository: String,
    /// The tag and the digest, each with its separator.
    version: &'a str,
}

impl<'a> Reference<'a> {
    /// # Errors
    /// The text is no reference.
    pub fn parse(text: &'a str) -> Result<Self, Error> {
        if text.len() == 64 && is_lower_hex(text) {
            return Err(Error::ImageId(text.to_owned()));
        }
        let (registry, rest) = split_registry(text);
        let library = if registry == DOCKER_HUB && !rest.contains('/') {
            "library/"
        } else {
            ""
        };
        let before_colon = rest.split(':').next().unwrap_or_default();
        if before_colon.to_lowercase() != before_colon {
            return Err(Error::UppercasePath(format!("{library}{before_colon}")));
        }
        let (path, version) = rest.split_at(rest.find([':', '@']).unwrap_or(rest.len()));
        let (tag, digest) = version
            .split_once('@')
            .map_or((version, None), |(tag, digest)| (tag, Some(digest)));
        let is_valid = path.split('/').all(is_component)
            && tag.strip_prefix(':').is_none_or(is_tag)
            && digest.is_none_or(has_digest_form);
        // A first part that is no host still counts as a component of the path.
        let prefix = match registry {
            _ if !is_valid => return Err(Error::Format),
            host if is_host(host) => library.len(),
            part if is_component(part) => part.len() + 1,
            part if is_component(&part.to_lowercase()) => return Err(Error::Uppercase),
            _ => return Err(Error::Format),
        };
        if prefix + path.len() > PATH_BYTES_MAX {
            return Err(Error::TooLong);
        }
        digest.map_or(Ok(()), check_digest)?;
        Ok(Self {
            text,
            repository: format!("{registry}/{library}{path}"),
            version,
        })
    }

    /// The reference as it was written.
    pub fn as_str(&self) -> &'a str {
        self.text
    }

    /// The name that selects credentials: `docker.io/library/nginx` for `nginx:1`.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Whether the tag is `latest`, as it is if neither a tag nor a digest is given.
    pub fn is_latest(&self) -> bool {
        let tag = self.version.split('@').next().unwrap_or_default();
        self.version.is_empty() || tag.strip_prefix(':') == Some(DEFAULT_TAG)
    }

    /// The reference as a runtime is asked for it: `nginx:latest` for `nginx`.
    pub fn with_default_tag(&self) -> String {
        match self.version {
            "" => format!("{}:{DEFAULT_TAG}", self.text),
            _ => self.text.to_owned(),
        }
    }

    /// The name under which a runtime stores the image: `docker.io/library/nginx:latest` for `nginx`.
    pub fn full_name(&self) -> String {
        match self.version {
            "" => format!("{}:{DEFAULT_TAG}", self.repository),
            version => format!("{}{version}", self.repository),
        }
    }
}

fn split_registry(text: &str) -> (&str, &str) {
    let names_registry =
        |first: &str| first.contains(['.', ':']) || first == "localhost" || first.to_lowercase() != first;
    match text.split_once('/') {
        Some(("index.docker.io", rest)) => (DOCKER_HUB, rest),
        Some((first, rest)) if names_registry(first) => (first, rest),
        _ => (DOCKER_HUB, text),
    }
}

fn consists_of(text: &str, allowed: impl Fn(char) -> bool) -> bool {
    !text.is_empty() && text.chars().all(allowed)
}

fn is_lower_hex(text: &str) -> bool {
    consists_of(text, |c| matches!(c, '0'..='9' | 'a'..='f'))
}

/// A DNS name or an IPv6 address in brackets, with an optional port.
fn is_host(text: &str) -> bool {
    let with_port = text
        .rsplit_once(':')
        .filter(|(_, port)| consists_of(port, |c| c.is_ascii_digit()));
    let host = with_port.map_or(text, |(host, _)| host);
    let is_label = |label: &str| {
        consists_of(label, |c| c.is_ascii_alphanumeric() || c == '-')
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => consists_of(address, |c| c.is_ascii_hexdigit() || c == ':'),
        None => host.split('.').all(is_label),
    }
}

/// Lower-case letters and digits, separated by `.`, `_`, `__` or dashes.
fn is_component(part: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    part.starts_with(is_plain) && part.ends_with(is_plain) && part.split(is_plain).all(is_separator)
}

fn is_tag(tag: &str) -> bool {
    tag.len() <= TAG_BYTES_MAX
        && !tag.starts_with(['.', '-'])
        && consists_of(tag, |c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn has_digest_form(digest: &str) -> bool {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && consists_of(word, |c| c.is_ascii_alphanumeric())
    };
    digest.split_once(':').is_some_and(|(algorithm, digits)| {
        algorithm.split(['-', '_', '+', '.']).all(is_word)
            && digits.len() >= 32
            && consists_of(digits, |c| c.is_ascii_hexdigit())
    })
}

fn check_digest(digest: &str) -> Result<(), Error> {
    let (algorithm, digits) = digest.split_once(':').unwrap_or_default();
    match ALGORITHMS.iter().find(|(name, _)| *name == algorithm) {
        None if algorithm.to_lowercase() != algorithm => Err(Error::DigestFormat),
        None => Err(Error::DigestAlgorithm),
        Some((_, length)) if digits.len() != *length => Err(Error::DigestLength),
        Some(_) if !is_lower_hex(digits) => Err(Error::DigestFormat),
        Some(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_digits(text: &str) -> String {
        text.replace('#', &"0a".repeat(32))
    }

    #[test]
    fn completes_valid_references() {
        for (text, full_name, is_latest) in [
            ("app", "docker.io/library/app:latest", true),
            ("a__b-c.d:1.15", "docker.io/library/a__b-c.d:1.15", false),
            ("team/app:latest", "docker.io/team/app:latest", true),
            ("index.docker.io/app:V1", "docker.io/library/app:V1", false),
            ("localhost/app", "localhost/app:latest", true),
            ("Upper/app", "Upper/app:latest", true),
            ("a_b.example/app", "a_b.example/app:latest", true),
            ("[fd00::1]:5000/a/b", "[fd00::1]:5000/a/b:latest", true),
            ("host:5000/app@sha256:#", "host:5000/app@sha256:#", false),
            (
                "app:latest@sha512:##",
                "docker.io/library/app:latest@sha512:##",
                true,
            ),
        ] {
            let text = with_digits(text);
            let reference = Reference::parse(&text).unwrap();
            assert_eq!(
                (reference.full_name(), reference.is_latest()),
                (with_digits(full_name), is_latest)
            );
        }
        let short = Reference::parse("app").unwrap();
        assert_eq!(
            (short.repository(), &*short.with_default_tag()),
            ("docker.io/library/app", "app:latest")
        );
    }

    #[test]
    fn refuses_other_texts() {
        let malformed = [
            "",
            "a:",
            "a b",
            "-a",
            "a..b",
            "a:b:c",
            "a@x",
            "/a",
            "http://a",
            "host:/a",
            "[a.b]/c",
            "a.b/c:1/x",
        ];
        for text in malformed {
            assert_eq!(Reference::parse(text), Err(Error::Format), "{text}");
        }
        for (text, error) in [
            ("App:1", Error::UppercasePath("library/App".into())),
            ("A_b/c", Error::Uppercase),
            ("#", Error::ImageId(with_digits("#"))),
            ("a.example/####", Error::TooLong),
            ("app@md5:#", Error::DigestAlgorithm),
            ("app@sha512:#", Error::DigestLength),
            ("app:1@SHA256:#", Error::DigestFormat),
        ] {
            assert_eq!(Reference::parse(&with_digits(text)), Err(error), "{text}");
        }
    }
}
