//! Images: names, pull policy, back-off, pulls.

pub mod access;

pub mod credentials;
pub(super) mod intent;
pub mod keyring;
pub mod name;
pub mod providers;
pub mod puller;

pub use puller::{Ensured, ImageError, Images};
