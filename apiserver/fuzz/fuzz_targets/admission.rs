//! The admission configuration file and the image policy backend's response.

#![no_main]

use std::path::Path;

use keelson_admission::plugins::image_policy::Verdict;
use keelson_admission::settings::Settings;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let _ = Settings::load(Path::new("admission.yaml"), |_| Ok(bytes.to_vec()), |_| true);
    let _ = serde_json::from_slice(bytes).and_then(|review| Verdict::of(&review));
});
