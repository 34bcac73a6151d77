//! Generates the KMS v2 client and messages; needs protoc.

fn main() -> std::io::Result<()> {
    println!("cargo:rerun-if-changed=kms.proto");
    tonic_prost_build::configure()
        .btree_map(".")
        .compile_protos(&["kms.proto"], &["."])
}
