//! Tells the server its compiler. Commit and date come from the environment of the build (`src/build_info.rs`).

use std::process::Command;

fn main() {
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
}
