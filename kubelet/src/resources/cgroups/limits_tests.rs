//! Tests of the pods' limits against a directory that stands for a cgroup v2 tree.

use super::*;

const POD: &str = "kubepods/burstable/podu";
const MIB: i64 = 1 << 20;

/// A tree with a pod that has a limit of 80 MiB and uses 40 MiB.
fn tree() -> (tempfile::TempDir, Cgroups) {
    let root = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(root.path().join(POD)).unwrap();
    for (file, text) in [
        ("memory.max", (80 * MIB).to_string()),
        ("memory.current", (40 * MIB).to_string()),
        ("memory.stat", "inactive_file 0".into()),
        ("cgroup.procs", String::new()),
        ("cpu.stat", "usage_usec 1".into()),
    ] {
        std::fs::write(root.path().join(POD).join(file), text).unwrap();
    }
    let cgroups = Cgroups {
        v2: true,
        enabled: true,
        trees: vec![root.path().into()],
        ..Cgroups::default()
    };
    (root, cgroups)
}

fn pod(memory: &str) -> Pod {
    let container = serde_json::json!({"name": "c", "resources": {"limits": {"memory": memory}}});
    serde_json::from_value(serde_json::json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}}))
        .unwrap()
}

fn limit_mib(cgroups: &Cgroups) -> i64 {
    cgroups.limits(&format!("/{POD}")).memory_limit_in_bytes / MIB
}

#[test]
fn refuses_a_memory_limit_below_the_usage() {
    let (_root, cgroups) = tree();
    let error = cgroups.create_pod(&pod("20Mi")).unwrap_err();
    assert!(
        error.to_string().ends_with("below current usage (41943040)"),
        "{error}"
    );
    assert_eq!(limit_mib(&cgroups), 80);
    cgroups.create_pod(&pod("60Mi")).unwrap();
    assert_eq!(limit_mib(&cgroups), 60);
}

#[test]
fn reports_a_refused_write_and_applies_the_other_limits() {
    let (root, cgroups) = tree();
    std::fs::create_dir(root.path().join(POD).join("cpu.weight")).unwrap();
    let error = cgroups.create_pod(&pod("90Mi")).unwrap_err();
    assert!(error.to_string().contains("cpu.weight"), "{error}");
    assert_eq!(limit_mib(&cgroups), 90);
}

#[test]
fn widening_raises_a_limit_and_never_lowers_it() {
    let (_root, cgroups) = tree();
    for (memory, expected) in [("20Mi", (true, 80)), ("80Mi", (false, 80)), ("90Mi", (false, 90))] {
        assert_eq!(
            (cgroups.widen_pod(&pod(memory)).unwrap(), limit_mib(&cgroups)),
            expected
        );
    }
}
