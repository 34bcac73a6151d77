//! Chooses the recipients of a cleared request, and rewrites its head for them.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONNECTION, UPGRADE};
use http::request::Parts;
use http::{HeaderValue, Uri};
use hyper::upgrade::OnUpgrade;

use super::context::{Additions, Step};
use super::login::Cleared;
use super::protect::Verdict;
use super::upstream::Upstream;
use crate::proxy::error::Error;
use crate::proxy::headers;
use crate::proxy::shared::Shared;
use crate::routing::action::Filters;
use crate::routing::frontend::Frontend;
use crate::routing::template::Facts;

pub(in crate::proxy) struct Outgoing {
    pub verdict: Verdict,
    pub upstream: Upstream,
    /// Only the first of several hops retries, or the attempts of a loop would multiply.
    pub may_retry: bool,
    pub upgrade: Option<OnUpgrade>,
    pub affinity_cookie: Option<HeaderValue>,
    pub accepts_gzip: bool,
    pub mirrors: Vec<MirroredRequest>,
}

pub struct MirroredRequest {
    pub head: Parts,
    pub upstream: Upstream,
}

/// What a rule makes of a request, besides choosing its backend.
#[derive(Default)]
struct Changes {
    uri: Option<Uri>,
    host: Option<HeaderValue>,
    mirrors: Vec<Upstream>,
    affinity_cookie: Option<HeaderValue>,
}

impl Cleared<'_> {
    pub(in crate::proxy) fn forward(
        self,
        shared: &Shared,
        has_body: bool,
        additions: &mut Additions,
    ) -> Result<Step<Outgoing>, Error> {
        let (facts, mut changes) = (self.request.facts(), Changes::default());
        let chosen =
            changes.apply_action(shared, self.frontend.as_deref(), &self.verdict, &facts, additions)?;
        Ok(match chosen {
            Step::Answer(status, text) => Step::Answer(status, text),
            Step::Continue(upstream) => {
                Step::Continue(self.rewrite(upstream, changes, &additions.filters, has_body)?)
            }
        })
    }

    fn rewrite(
        self,
        mut upstream: Upstream,
        changes: Changes,
        filters: &[Arc<Filters>],
        has_body: bool,
    ) -> Result<Outgoing, Error> {
        let hops = self.request.hops();
        let ((head, authority), options) = (self.request.into_parts(), &self.verdict.route().options);
        let accepts_gzip = options.compression.is_accepted_by(head);
        if let Some(uri) = changes.uri {
            head.uri = uri;
        }

        // The next Gateway may trust this node as a proxy, so a rule must not speak in its name.
        let forwarded = upstream
            .endpoints
            .is_proxy
            .then(|| headers::take_forwarded(&mut head.headers));
        headers::set_identity(&mut head.headers, &options.login, self.identity.as_deref());
        for filters in filters {
            headers::change_request(&mut head.headers, &filters.request_headers);
        }
        let may_retry = !upstream.endpoints.is_proxy || hops.is_zero();
        upstream.may_repeat &= may_retry;
        if let Some(forwarded) = forwarded {
            headers::take_forwarded(&mut head.headers);
            head.headers.extend(forwarded);
            hops.next()?.write(&mut head.headers);
        }
        let (host, mut mirrors, mut upgrade) = (changes.host.unwrap_or(authority), Vec::new(), None);
        if head.headers.contains_key(UPGRADE) {
            upstream.protocol.http2 = false;
            head.headers
                .insert(CONNECTION, HeaderValue::from_static("Upgrade"));
            upgrade = head.extensions.remove();
        } else {
            for upstream in changes.mirrors {
                let mut head = head.clone();
                let converted = headers::convert(&mut head, &host, upstream.protocol, has_body);
                mirrors.extend(converted.map(|()| MirroredRequest { head, upstream }));
            }
        }
        headers::convert(head, &host, upstream.protocol, has_body).ok_or(Error::BadRequest)?;
        Ok(Outgoing {
            verdict: self.verdict,
            upstream,
            may_retry,
            upgrade,
            affinity_cookie: changes.affinity_cookie,
            accepts_gzip,
            mirrors,
        })
    }
}

impl Changes {
    fn apply_action(
        &mut self,
        shared: &Shared,
        frontend: Option<&Frontend>,
        verdict: &Verdict,
        facts: &Facts,
        additions: &mut Additions,
    ) -> Result<Step<Upstream>, Error> {
        let route = verdict.route();
        let pinned = route.options.affinity.requested(facts);
        let target = route.action.target_for(facts, pinned, rand::random);
        let of_target = target.and_then(|target| target.filters.as_ref());
        if let Some(status) = additions.add(of_target, facts) {
            return Ok(Step::Answer(status, Bytes::new()));
        }
        let upstream = |backend| Upstream::of_target(shared, frontend, verdict, backend);
        for filters in route.action.filters.iter().chain(of_target) {
            if let Some(redirect) = &filters.redirect {
                let location =
                    redirect.location(facts, frontend.map(|frontend| frontend.port), &route.matcher);
                return Err(Error::Redirect(
                    redirect.status,
                    location.ok_or(Error::BadRequest)?,
                ));
            }
            if let Some(path) = &filters.path {
                let target = path.apply(&facts.head.uri, facts.path, &route.matcher);
                self.uri = Some(
                    target
                        .and_then(|target| target.parse().ok())
                        .ok_or(Error::BadRequest)?,
                );
            }
            if let Some(host) = &filters.host {
                self.host = Some(host.header(facts).ok_or(Error::BadRequest)?);
            }
            let mirrors = filters.mirrors.iter().filter(|mirror| mirror.takes_next());
            self.mirrors
                .extend(mirrors.filter_map(|mirror| upstream(Some(&mirror.service)).ok()));
        }
        let mut upstream = upstream(target.and_then(|target| target.backend.as_ref()))?;
        self.affinity_cookie = upstream.apply_affinity(route, facts, pinned);
        Ok(Step::Continue(upstream))
    }
}
