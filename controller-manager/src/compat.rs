//! Items that lower layers re-export under their earlier public paths.

pub use crate::flags::Flags;
