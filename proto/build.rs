//! Generates the Rust code of the wire definitions; needs protoc.

use std::fs;
use std::path::{Path, PathBuf};

type Outcome = Result<(), Box<dyn std::error::Error>>;

/// Marks a field that the frozen type in `compat` lacks.
const ADDED: &str = "// since 0.4";
/// Messages that were released as one type for the frozen and the current device plugin API.
const SHARED: [&str; 4] = ["ContainerAllocateResponse", "CDIDevice", "DeviceSpec", "Mount"];

fn main() -> Outcome {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    tonic_prost_build::configure()
        .bytes(".")
        .file_descriptor_set_path(out.join("etcd.bin"))
        .compile_protos(
            &[
                "proto/etcd/kv.proto",
                "proto/etcd/auth.proto",
                "proto/etcd/rpc.proto",
                "proto/etcd/v3lock.proto",
                "proto/etcd/v3election.proto",
            ],
            &["proto"],
        )?;
    tonic_prost_build::configure().bytes(".").compile_protos(
        &[
            "proto/cri/api.proto",
            "proto/csi/csi.proto",
            "proto/dra/api.proto",
            "proto/pluginregistration/api.proto",
        ],
        &["proto"],
    )?;
    for name in ["deviceplugin", "podresources"] {
        compile_frozen(name, &out)?;
    }
    for name in ["deviceplugin", "drahealth", "podresources", "pods"] {
        compile_apart(name, &out)?;
    }
    fs::create_dir_all(out.join("alpha"))?;
    tonic_prost_build::configure()
        .build_client(false)
        .out_dir(out.join("alpha"))
        .extern_path(".v1", "crate::podresources::v1")
        .compile_protos(&["proto/podresources/v1alpha1.proto"], &["proto"])?;
    println!("cargo:rerun-if-changed=proto");
    Ok(())
}

/// Compiles `proto/NAME/api.proto` without the added fields, for `compat`.
fn compile_frozen(name: &str, out: &Path) -> Outcome {
    let text = fs::read_to_string(format!("proto/{name}/api.proto"))?;
    let lines: Vec<_> = text.lines().filter(|line| !line.ends_with(ADDED)).collect();
    let path = out.join(format!("{name}.proto"));
    fs::write(&path, lines.join("\n"))?;
    let mut builder = tonic_prost_build::configure().bytes(".");
    for message in SHARED {
        builder = builder.extern_path(format!(".v1beta1.{message}"), message.replace("CDI", "Cdi"));
    }
    Ok(builder.compile_protos(&[path], &[out.into()])?)
}

/// Compiles `proto/NAME/api.proto` into its own directory, because several packages are called `v1`.
fn compile_apart(name: &str, out: &Path) -> Outcome {
    fs::create_dir_all(out.join(name))?;
    Ok(tonic_prost_build::configure()
        .bytes(".")
        .out_dir(out.join(name))
        .compile_protos(&[format!("proto/{name}/api.proto")], &["proto".into()])?)
}
