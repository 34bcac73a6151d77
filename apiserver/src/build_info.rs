//! Build information for `/version` and `kubernetes_build_info`.
//!
//! It comes from `KEELSON_GIT_COMMIT`, `KEELSON_GIT_TREE_STATE` and `KEELSON_BUILD_DATE` at build time, with upstream's
//! placeholders as defaults. Only `deploy/release.sh` sets them, because a new value recompiles most programs.

use keelson_base::version::FULL;
use keelson_machinery::Value;
use serde_json::json;

/// The same in every answer of the API.
pub const MAJOR: &str = "1";
pub const MINOR: &str = concat!(keelson_base::kubernetes_minor!());
/// The oldest version whose clients and components are served; upstream's default is one behind.
const MIN_COMPATIBILITY_MINOR: u32 = keelson_base::version::MINOR - 1;

const GIT_COMMIT: &str = given(option_env!("KEELSON_GIT_COMMIT"), "");
const GIT_TREE_STATE: &str = given(option_env!("KEELSON_GIT_TREE_STATE"), "");
const BUILD_DATE: &str = given(option_env!("KEELSON_BUILD_DATE"), "1970-01-01T00:00:00Z");
/// The field is Go's; it holds what compiled this program.
const GO_VERSION: &str = env!("KEELSON_RUSTC");
const COMPILER: &str = "rustc";

const fn given(value: Option<&'static str>, otherwise: &'static str) -> &'static str {
    match value {
        Some(value) => value,
        None => otherwise,
    }
}

/// `linux/amd64`: Go's names for both.
const fn platform() -> &'static str {
    if cfg!(target_arch = "aarch64") {
        "linux/arm64"
    } else {
        "linux/amd64"
    }
}

/// `version.Info`.
pub fn version() -> Value {
    json!({
        "major": MAJOR,
        "minor": MINOR,
        "emulationMajor": MAJOR,
        "emulationMinor": MINOR,
        "minCompatibilityMajor": MAJOR,
        "minCompatibilityMinor": MIN_COMPATIBILITY_MINOR.to_string(),
        "gitVersion": FULL,
        "gitCommit": GIT_COMMIT,
        "gitTreeState": GIT_TREE_STATE,
        "buildDate": BUILD_DATE,
        "goVersion": GO_VERSION,
        "compiler": COMPILER,
        "platform": platform(),
    })
}

/// Labels of `kubernetes_build_info`.
pub fn labels() -> [(&'static str, &'static str); 9] {
    [
        ("major", MAJOR),
        ("minor", MINOR),
        ("git_version", FULL),
        ("git_commit", GIT_COMMIT),
        ("git_tree_state", GIT_TREE_STATE),
        ("build_date", BUILD_DATE),
        ("go_version", GO_VERSION),
        ("compiler", COMPILER),
        ("platform", platform()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_finds_every_field_in_a_form_it_can_parse() {
        let version = version();
        let text = |field: &str| version[field].as_str().unwrap().to_owned();
        assert!(FULL.starts_with(&format!("v{}.{}.", text("major"), text("minor"))));
        assert!(text("buildDate").parse::<jiff::Timestamp>().is_ok());
        assert!(text("goVersion").starts_with("rustc1."), "{}", text("goVersion"));
        assert!(["", "clean", "dirty"].contains(&text("gitTreeState").as_str()));
        let commit = text("gitCommit");
        assert!(commit.is_empty() || commit.len() == 40, "{commit}");
        assert_eq!(text("platform").split('/').next(), Some("linux"));
    }
}
