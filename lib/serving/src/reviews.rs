//! Cached TokenReviews and SubjectAccessReviews against the API server.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::authentication::v1::{TokenReview, TokenReviewSpec};
use k8s_openapi::api::authorization::v1::{
    NonResourceAttributes, ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec,
};
use keelson_identity::cache::{ExpiringCache, Key};
use keelson_identity::{Attributes, UserInfo};
use kube::api::{Api, PostParams};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::limits::{ANSWERS_MAX, REVIEW_TIMEOUT};

/// How long answers count.
#[derive(Clone, Copy, Debug)]
pub struct Lifetimes {
    /// Whose a token is.
    pub token: Duration,
    /// That a user may do something.
    pub allowed: Duration,
    /// That a user may not.
    pub denied: Duration,
}

/// Asks the API server, and remembers.
pub struct Reviews {
    client: kube::Client,
    lifetimes: Lifetimes,
    /// `None` for an invalid token.
    users: ExpiringCache<Option<Arc<UserInfo>>>,
    verdicts: ExpiringCache<bool>,
}

impl Reviews {
    /// `client` must be allowed to create TokenReviews and SubjectAccessReviews.
    pub fn new(client: kube::Client, lifetimes: Lifetimes) -> Self {
        Self {
            client,
            lifetimes,
            users: ExpiringCache::new(ANSWERS_MAX),
            verdicts: ExpiringCache::new(ANSWERS_MAX),
        }
    }

    /// Whose token this is; `None`: nobody's.
    ///
    /// # Errors
    /// The API server did not say, with the reason for the log.
    pub async fn user(&self, token: &str) -> Result<Option<Arc<UserInfo>>, String> {
        let key = Key::of([token]);
        if let Some(known) = self.users.get(&key, Instant::now()) {
            return Ok(known);
        }
        let review = TokenReview {
            spec: TokenReviewSpec {
                token: token.to_owned(),
                audiences: None,
            },
            ..TokenReview::default()
        };
        let status = self.ask(review).await?.status.unwrap_or_default();
        let user = status.user.filter(|_| status.authenticated == Some(true));
        let user = user.map(|user| {
            Arc::new(UserInfo {
                name: user.username.unwrap_or_default(),
                uid: user.uid.unwrap_or_default(),
                groups: user.groups.unwrap_or_default(),
                extra: user.extra.unwrap_or_default(),
            })
        });
        let until = Instant::now() + self.lifetimes.token;
        self.users.insert(key, user.clone(), until);
        Ok(user)
    }

    /// Whether a user may do what `request` says.
    ///
    /// # Errors
    /// As [`Reviews::user`].
    pub async fn allowed(&self, request: &Attributes) -> Result<bool, String> {
        let spec = question(request);
        let text = serde_json::to_string(&spec).map_err(|error| error.to_string())?;
        let key = Key::of([text.as_str()]);
        if let Some(known) = self.verdicts.get(&key, Instant::now()) {
            return Ok(known);
        }
        let review = SubjectAccessReview {
            spec,
            ..SubjectAccessReview::default()
        };
        let allowed = self
            .ask(review)
            .await?
            .status
            .is_some_and(|status| status.allowed);
        let lifetime = match allowed {
            true => self.lifetimes.allowed,
            false => self.lifetimes.denied,
        };
        self.verdicts.insert(key, allowed, Instant::now() + lifetime);
        Ok(allowed)
    }

    async fn ask<K>(&self, review: K) -> Result<K, String>
    where
        K: kube::Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned,
    {
        let api: Api<K> = Api::all(self.client.clone());
        match timeout(REVIEW_TIMEOUT, api.create(&PostParams::default(), &review)).await {
            Ok(answer) => answer.map_err(|error| keelson_base::error::chain(&error)),
            Err(_) => Err(format!("{} request timed out", K::kind(&()))),
        }
    }
}

fn question(request: &Attributes) -> SubjectAccessReviewSpec {
    let user = &request.user;
    let text = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let resource = || ResourceAttributes {
        verb: text(&request.verb),
        namespace: text(&request.namespace),
        group: text(&request.group),
        version: text(&request.version),
        resource: text(&request.resource),
        subresource: text(&request.subresource),
        name: text(&request.name),
        ..ResourceAttributes::default()
    };
    let path = || NonResourceAttributes {
        verb: text(&request.verb),
        path: text(&request.path),
    };
    SubjectAccessReviewSpec {
        user: text(&user.name),
        uid: text(&user.uid),
        groups: Some(user.groups.clone()),
        extra: (!user.extra.is_empty()).then(|| user.extra.clone()),
        resource_attributes: request.is_resource.then(resource),
        non_resource_attributes: (!request.is_resource).then(path),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn questions_name_the_resource_or_the_path() {
        let mut request = Attributes {
            user: Arc::new(UserInfo::new("ann", &["dev"])),
            verb: "get".into(),
            path: "/metrics".to_owned(),
            ..Attributes::default()
        };
        let spec = question(&request);
        assert!(spec.resource_attributes.is_none());
        assert_eq!(spec.non_resource_attributes.unwrap().path.unwrap(), "/metrics");
        request.is_resource = true;
        request.resource = "nodes".into();
        let spec = question(&request);
        assert!(spec.non_resource_attributes.is_none());
        assert_eq!(spec.resource_attributes.unwrap().resource.unwrap(), "nodes");
    }
}
