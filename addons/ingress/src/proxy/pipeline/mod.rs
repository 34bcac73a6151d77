//! The stages that every HTTP request passes, for Ingresses and Gateways alike. No I/O.
//!
//! | Stage | Result |
//! |---|---|
//! | `normalize` | `Normalized`: one spelling of the host and path |
//! | `vouch` | `Vouched`: the proxy's statements about the client replace the client's own |
//! | `matching` | `Matched`: the rule |
//! | `protect` | `Protected`, with the `Verdict` |
//! | `login` | `Pending`, and after the login `Cleared` |
//! | `forward` | `Outgoing`: the backend or canary, the mirrors, and the heads that they get |
//!
//! Each stage consumes the result of the previous one, and the `Upstream` of a rule cannot be made without a `Verdict`.

mod context;
mod forward;
mod hops;
mod login;
mod matching;
mod normalize;
mod protect;
mod upstream;
mod vouch;

use http::StatusCode;
use http::request::Parts;

use crate::ingress::Table;
use crate::proxy::error::Error;
pub(super) use context::{Additions, Client, Entry, Step};
pub(super) use forward::{MirroredRequest, Outgoing};
pub(super) use login::{Pending, Server, Subrequest};
use normalize::Normalized;
pub(super) use protect::Verdict;
pub(super) use upstream::Upstream;

/// Runs the stages up to the login. `body_bytes` is the length that the client has announced.
pub(super) fn admit<'a>(
    client: &Client<'a>,
    table: &Table,
    head: &'a mut Parts,
    body_bytes: u64,
    additions: &mut Additions,
) -> Result<Step<Pending<'a>>, Error> {
    let request = Normalized::new(head)?.vouch(client.peer, &table.settings)?;
    if let Some(answer) = matching::challenge(client, table, &request) {
        return Ok(Step::Answer(StatusCode::OK, answer));
    }
    let matched = request.find_rule(client, table)?;
    additions.route = Some(matched.route.clone());
    Ok(match matched.protect(client, table, body_bytes, additions)? {
        Step::Answer(status, text) => Step::Answer(status, text),
        Step::Continue(protected) => Step::Continue(Pending::new(client.shared, table, protected)?),
    })
}
