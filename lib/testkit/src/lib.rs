//! Test support for several crates: sample objects, interface tables, mutated and generated inputs, and upstream's programs.

use std::path::{Path, PathBuf};

pub mod gzip;
pub mod mutations;
pub mod nests;
pub mod objects;
pub mod specification;
pub mod sweep;
pub mod upstream;

pub use objects::Objects;

/// A free TCP port that stays so until the caller uses it.
///
/// It is below the ports that the kernel gives to other sockets. A UDP socket of the same number, which lives as long as
/// this process, keeps other tests from choosing it.
pub fn free_port() -> u16 {
    let reserve = |port: &u16| {
        let Ok(claim) = std::net::UdpSocket::bind(("127.0.0.1", *port)) else {
            return false;
        };
        std::net::TcpListener::bind(("127.0.0.1", *port))
            .map(|_| std::mem::forget(claim))
            .is_ok()
    };
    let mut candidates = std::iter::repeat_with(|| rand::random_range(20_000..30_000)).take(1000);
    candidates.find(reserve).expect("some port is free")
}

/// The root of the source tree.
pub fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}
