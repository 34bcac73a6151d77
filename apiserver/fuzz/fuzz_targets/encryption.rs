//! Encryption at rest: the configuration file, KMS envelopes and ciphertexts.

#![no_main]

use keelson_encryption::cipher::Cipher;
use keelson_encryption::{config, envelope};
use libfuzzer_sys::fuzz_target;

const KEY: &[u8] = &[7; 32];

fuzz_target!(|bytes: &[u8]| {
    let _ = config::parse(bytes);
    if let Ok((header, data)) = envelope::parse(bytes) {
        assert!(envelope::open(&header, KEY, b"/a", &data).is_err());
    }
    for cipher in [Cipher::AesCbc, Cipher::AesGcm, Cipher::Secretbox] {
        let _ = cipher.decrypt(KEY, b"/a", bytes);
        let stored = cipher.encrypt(KEY, b"/a", bytes).unwrap();
        assert_eq!(cipher.decrypt(KEY, b"/a", &stored).unwrap(), bytes);
    }
});
