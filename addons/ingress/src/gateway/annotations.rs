//! The options that annotations set on routes, Gateways and ListenerSets. The cluster-wide defaults do not apply.

use std::sync::{Arc, LazyLock};

use super::objects::{Kind, Object};
use crate::routing::options::login::Authenticator;
use crate::routing::options::{self, Options};
use crate::routing::protection::{Block, OWN_PREFIX, is_restriction};
use crate::routing::values::OptionError;

#[derive(Clone)]
pub struct Annotations {
    pub options: Arc<Options>,
    /// The reasons and messages of events.
    pub problems: Vec<(&'static str, String)>,
}

impl Default for Annotations {
    fn default() -> Self {
        static DEFAULTS: LazyLock<Arc<Options>> = LazyLock::new(Arc::default);
        Self {
            options: DEFAULTS.clone(),
            problems: Vec::new(),
        }
    }
}

/// The Gateway API has fields for most of the other options.
fn is_supported(kind: Kind, name: &str) -> bool {
    let starts = |starts: &[&str]| {
        starts
            .iter()
            .any(|start| options::canonical(name).starts_with(start))
    };
    match kind {
        Kind::Gateway | Kind::ListenerSet => name == "acme",
        Kind::HttpRoute | Kind::GrpcRoute if starts(&["auth-", "satisfy", "proxy-body-size"]) => {
            !starts(&["auth-tls-"])
        }
        _ => starts(&["allowlist-", "denylist-", "limit-"]),
    }
}

/// Routes can match on the client's headers, so a client could choose the rule that answers a request to `$host`.
fn check_authenticator(options: &Options) -> Result<(), (&'static str, OptionError)> {
    match options.login.url.as_ref().map(|url| (&url.server, url.https)) {
        None | Some((Authenticator::Service(_), _) | (Authenticator::Host(_), true)) => Ok(()),
        _ => Err((
            "auth-url",
            OptionError::Invalid("the URL of a Service, or HTTPS with a fixed host"),
        )),
    }
}

impl Annotations {
    pub fn read(kind: Kind, object: &Object) -> Self {
        if object.options().next().is_none() {
            return Self::default();
        }
        let (mut options, mut ignored, mut blocking) = (Options::default(), Vec::new(), Vec::new());
        let mut address_lists = Default::default();
        for (name, value) in object.options() {
            let (error, blocks) = if is_supported(kind, name) {
                let Err(error) = options.set_annotation(name, value, &mut address_lists) else {
                    continue;
                };
                let blocks = options.fail(name, value, &error);
                (error, blocks)
            } else {
                (
                    OptionError::Unsupported,
                    Kind::ROUTES.contains(&kind) && is_restriction(name, value),
                )
            };
            let list = if blocks { &mut blocking } else { &mut ignored };
            list.push(format!("{OWN_PREFIX}{name} {error}"));
        }
        if let Err((name, error)) = options
            .complete(object.namespace())
            .and(check_authenticator(&options))
        {
            blocking.push(format!("{name} {error}"));
        }
        options.block = (!blocking.is_empty()).then_some(Block::Paths);
        Self {
            options: Arc::new(options),
            problems: options::problems(&ignored, &blocking).collect(),
        }
    }
}
