//! What Pod Security admission found in a write, for the server's metrics.

/// One finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Exempt,
    /// The namespace has an invalid Pod Security label.
    InvalidLabels,
    Evaluated {
        /// `enforce`, `audit` or `warn`.
        mode: &'static str,
        level: &'static str,
        /// `None` for `latest`.
        minor: Option<u32>,
        is_allowed: bool,
    },
}
