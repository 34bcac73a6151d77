//! Chooses the recipients of a cleared request, and rewrites its head for them.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CONNECTION, UPGRADE};
use http::{HeaderValue, StatusCode, Uri};
use hyper::upgrade::OnUpgrade;

use super::protect::Cleared;
use super::{Additions, Step, Verdict};
use crate::proxy::frontend::{invalid_backend, upstream};
use crate::proxy::mirror::MirroredRequest;
use crate::proxy::upstream::Upstream;
use crate::proxy::{Error, Shared, headers};
use crate::routing::action::Filters;
use crate::routing::cross_origin::is_preflight;
use crate::routing::frontend::Frontend;
use crate::routing::template::Facts;

pub(in crate::proxy) struct Outgoing {
    pub verdict: Verdict,
    pub upstream: Upstream,
    pub upgrade: Option<OnUpgrade>,
    pub affinity_cookie: Option<HeaderValue>,
    pub accepts_gzip: bool,
    pub mirrors: Vec<MirroredRequest>,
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
        let chosen = match &self.frontend {
            Some(frontend) => changes.apply_action(shared, frontend, &self.verdict, &facts, additions)?,
            None => Step::Continue(changes.apply_options(shared, &self.verdict, &facts)?),
        };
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
        let ((head, authority), options) = (self.request.into_parts(), &self.verdict.route().options);
        let accepts_gzip = options.compression.is_accepted_by(head);
        if let Some(uri) = changes.uri {
            head.uri = uri;
        }
        if let Some(prefix) = &options.forwarded_prefix {
            head.headers.insert("x-forwarded-prefix", prefix.clone());
        }
        headers::set_identity(&mut head.headers, &options.login, self.identity.as_deref());
        for filters in filters {
            headers::change_request(&mut head.headers, &filters.request_headers);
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
            upgrade,
            affinity_cookie: changes.affinity_cookie,
            accepts_gzip,
            mirrors,
        })
    }
}

impl Changes {
    /// For the rule of an Ingress.
    fn apply_options(
        &mut self,
        shared: &Shared,
        verdict: &Verdict,
        facts: &Facts,
    ) -> Result<Upstream, Error> {
        let route = verdict.route();
        if let Some(host) = &route.options.upstream_host {
            self.host = Some(host.header(facts).ok_or(Error::BadRequest)?);
        }
        self.uri = route
            .rewritten(facts.path, facts.head.uri.query())
            .map_err(|_| Error::BadRequest)?;
        let (upstream, cookie) = Upstream::choose(shared, verdict, facts)?;
        self.affinity_cookie = cookie;
        Ok(upstream)
    }

    /// For the rule of a Gateway route.
    fn apply_action(
        &mut self,
        shared: &Shared,
        frontend: &Frontend,
        verdict: &Verdict,
        facts: &Facts,
        additions: &mut Additions,
    ) -> Result<Step<Upstream>, Error> {
        let route = verdict.route();
        let action = route.action.as_ref().ok_or(Error::NoRoute)?;
        let (target, prefix) = (action.next_target(), route.matcher.literal());
        for filters in action
            .filters
            .iter()
            .chain(target.and_then(|target| target.filters.as_ref()))
        {
            additions.filters.push(filters.clone());
            if let Some(cross_origin) = &filters.cross_origin {
                (additions.cors, additions.varies_by_origin) =
                    (cross_origin.grant(&facts.head.headers).map(Box::new), true);
                if is_preflight(facts.head) {
                    return Ok(Step::Answer(StatusCode::OK, Bytes::new()));
                }
            }
            if let Some(redirect) = &filters.redirect {
                let location = redirect
                    .location(facts, frontend.port, prefix)
                    .ok_or(Error::BadRequest)?;
                return Err(Error::Redirect(redirect.status, location));
            }
            if let Some(path) = &filters.path {
                self.uri = Some(
                    path.apply(&facts.head.uri, prefix)
                        .parse()
                        .map_err(|_| Error::BadRequest)?,
                );
            }
            self.host = filters.host.clone().or(self.host.take());
            let mirrors = filters.mirrors.iter().filter(|mirror| mirror.takes_next());
            self.mirrors.extend(
                mirrors.filter_map(|mirror| upstream(shared, frontend, verdict, &mirror.service).ok()),
            );
        }
        let service = target
            .and_then(|target| target.service.as_ref())
            .ok_or_else(|| invalid_backend(route))?;
        upstream(shared, frontend, verdict, service).map(Step::Continue)
    }
}
