//! Finds what would be ignored or blocked: in a cluster for `keelson-ingress check`, or an Ingress for the webhook.

mod command;
mod findings;
mod old_settings;

pub(crate) use command::Check;
pub(crate) use findings::annotation_warnings;

#[cfg(test)]
mod tests;
