//! Tells the server its compiler and a fingerprint of its defaults. Commit and date come from the environment of the build (`src/build_info.rs`).

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::process::Command;

/// The sources that decide the stored form of an object (`src/registry/stored/stamp.rs`).
const DEFAULTS: &[&str] = &[
    "kinds/src",
    "../lib/machinery/src",
    "../lib/rules/src",
    "../lib/schema",
];

fn hash_files(path: &Path, hasher: &mut DefaultHasher) -> std::io::Result<()> {
    if !path.is_dir() {
        std::fs::read(path)?.hash(hasher);
        return Ok(());
    }
    let entries = std::fs::read_dir(path)?.map(|entry| Ok(entry?.path()));
    let mut paths = entries.collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    paths.iter().try_for_each(|path| hash_files(path, hasher))
}

fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=build.rs");
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let output = Command::new(rustc).arg("--version").output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    // `rustc 1.95.0 (59807616e 2026-04-14)`
    let version = text
        .ok()
        .and_then(|text| text.split(' ').nth(1).map(str::to_owned));
    println!(
        "cargo:rustc-env=KEELSON_RUSTC=rustc{}",
        version.unwrap_or_default()
    );
    let mut hasher = DefaultHasher::new();
    for path in DEFAULTS {
        println!("cargo:rerun-if-changed={path}");
        hash_files(Path::new(path), &mut hasher)?;
    }
    println!("cargo:rustc-env=KEELSON_DEFAULTS={:016x}", hasher.finish());
    Ok(())
}
