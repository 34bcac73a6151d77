//! Runs every transcript of `tests/scenarios` and `tests/scenarios/faults` as a test of its own.
//! `KEELSON_SUITES` names other directories instead.
//!
//! Needs a cluster: `KEELSON_DIR` is the directory of one that `deploy/up.sh` started (`tests/run.sh` does). Without
//! it every test fails: none is skipped in silence.
//!
//! `KEELSON_UPSTREAM` lists the cluster's components that are upstream's. A transcript that tests something only Keelson has
//! says so in a line `# Not with upstream's COMPONENT, COMPONENT: reason`, and is then reported as skipped.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use keelson_tests::transcript;
use libtest_mimic::{Arguments, Failed, Trial};

fn main() {
    let arguments = Arguments::from_args();
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let upstream = std::env::var("KEELSON_UPSTREAM").unwrap_or_default();
    let mut trials = Vec::new();
    let suites = std::env::var("KEELSON_SUITES").unwrap_or_else(|_| "scenarios faults".to_owned());
    for suite in suites.split_whitespace() {
        let directory = root.join(if suite == "scenarios" { "" } else { suite });
        let mut files: Vec<PathBuf> = std::fs::read_dir(directory)
            .expect("the suite's directory is part of the tree")
            .map(|entry| entry.expect("a readable directory entry").path())
            .filter(|path| path.extension().is_some_and(|ending| ending == "txt"))
            .collect();
        files.sort();
        for file in files {
            let name = file
                .file_stem()
                .unwrap_or_default()
                .to_string_lossy()
                .into_owned();
            let title = format!("{suite}::{name}");
            let text = std::fs::read_to_string(&file).expect("a readable transcript");
            let text = transcript::for_cluster(&text, &upstream);
            let skipped = excluded_components(&text).any(|component| upstream.contains(component));
            let run = move || scenario(&name, &text).map_err(|error| Failed::from(format!("{error:#}")));
            trials.push(Trial::test(title, run).with_ignored_flag(skipped));
        }
    }
    libtest_mimic::run(&arguments, trials).exit();
}

fn excluded_components(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .filter_map(|line| line.strip_prefix("# Not with upstream's ")?.split_once(':'))
        .flat_map(|(components, _reason)| components.split(", "))
}

fn scenario(name: &str, text: &str) -> anyhow::Result<()> {
    let Ok(dir) = std::env::var("KEELSON_DIR") else {
        bail!("KEELSON_DIR names no cluster: run tests/run.sh, or deploy/up.sh and set it to that directory");
    };
    let steps = transcript::parse(text)?;
    let scratch = tempfile::tempdir().context("create a directory for the scenario")?;
    let work = scratch.path();
    let namespace = format!("scn-{name}");
    let kubeconfig = work.join("kubeconfig");
    std::fs::copy(Path::new(&dir).join("admin.conf"), &kubeconfig)
        .context("copy the administrator's kubeconfig")?;
    let env: Vec<(String, String)> = [
        ("KUBECONFIG", kubeconfig.display().to_string()),
        ("DIR", dir),
        ("NS", namespace.clone()),
        ("REPO", concat!(env!("CARGO_MANIFEST_DIR"), "/../..").to_owned()),
        (
            "CERTIFICATE_REQUESTS",
            env!("CARGO_BIN_EXE_certificate-requests").to_owned(),
        ),
        ("CLIENTS", built("clients")),
        ("CLIENT_KUBE_RS", env!("CARGO_BIN_EXE_client-kube-rs").to_owned()),
        ("CSI_DRIVER", env!("CARGO_BIN_EXE_csi-driver").to_owned()),
        ("CHURN", env!("CARGO_BIN_EXE_churn").to_owned()),
        ("FALSE_WORKER", env!("CARGO_BIN_EXE_false-worker").to_owned()),
        ("HOME", work.display().to_string()),
        ("LC_ALL", "C".to_owned()),
        // Garbage collection is a quarter of a short kubectl run.
        ("GOGC", "1000".to_owned()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into();
    kubectl(&env, &["create", "namespace", &namespace])?;
    kubectl(
        &env,
        &["config", "set-context", "--current", "--namespace", &namespace],
    )?;
    // Pods are refused until a controller has created the service account.
    kubectl(
        &env,
        &["wait", "--for=create", "serviceaccount/default", "--timeout=90s"],
    )?;
    let outcome = transcript::run(&steps, work, &env);
    // A failed scenario may leave the API server down. Its own error says more than that of the cleanup.
    outcome.and(kubectl(
        &env,
        &["delete", "namespace", &namespace, "--wait=false"],
    ))?;
    scratch.close().context("remove the scenario's directory")
}

/// A directory among what is built or fetched for the tests.
fn built(name: &str) -> String {
    let target = std::env::var("CARGO_TARGET_DIR")
        .unwrap_or_else(|_| concat!(env!("CARGO_MANIFEST_DIR"), "/../../target").to_owned());
    format!("{target}/{name}")
}

fn kubectl(env: &[(String, String)], arguments: &[&str]) -> anyhow::Result<()> {
    let output = Command::new("kubectl")
        .args(arguments)
        .envs(env.iter().cloned())
        .output()
        .context("run kubectl")?;
    if !output.status.success() {
        bail!(
            "kubectl {}: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(())
}
