//! Executes plans: sends the requests, records events and reports the writes.

use futures::StreamExt;
use futures::stream;
use http::Request;
use keelson_client::{Informers, Recorder};
use kube::Client;
use tokio::time::Instant;

use crate::action::{Action, Guard, Note, Target, Verb};
use crate::answer::Answer;
use crate::barrier;
use crate::limits;
use crate::packed;
use crate::plan::Plan;
use crate::runtime::WorkError;
use crate::slow_pass;
use crate::unseen::{self, Written};

/// The first action of a plan that failed; given to the next reconcile of the key.
#[derive(Clone, Debug, PartialEq)]
pub struct Failure {
    /// What was tried.
    pub verb: Verb,
    /// On which kind.
    pub kind: String,
    /// HTTP code; 0 when there was no answer.
    pub code: u16,
    /// The server's message, or what kept it from answering.
    pub message: String,
    /// The namespace is being deleted.
    pub namespace_terminating: bool,
}

impl Failure {
    /// Whether the write may have been made all the same: there was no answer, or one that speaks of the server.
    fn is_open(&self) -> bool {
        self.code == 0 || self.code >= 500
    }

    /// Whether it was a creation in a namespace that goes away. That ends the plan's actions, but needs no retry.
    fn is_final(&self) -> bool {
        self.verb == Verb::Create && self.namespace_terminating
    }
}

/// Executes the plans of one controller.
#[derive(Clone)]
pub struct Executor {
    client: Client,
    informers: Informers,
    recorder: Recorder,
}

impl Executor {
    /// Requests go through `client`, Events through `recorder`; `informers` must show the kinds written.
    pub fn new(client: Client, informers: Informers, recorder: Recorder) -> Self {
        Self {
            client,
            informers,
            recorder,
        }
    }

    /// Everything a plan asks for; returns when the caches show it, or soon after without. The first failure, if any.
    ///
    /// For plans that may be made again on an older view and do no harm; others are run by [`crate::run`].
    pub async fn execute(&self, plan: Plan) -> Result<(), Failure> {
        self.execute_all(vec![plan]).await
    }

    /// Like [`Self::execute`], for plans that fail independently.
    pub async fn execute_all(&self, plans: Vec<Plan>) -> Result<(), Failure> {
        let mut writes = Vec::new();
        let failures = self.carry_out(plans, &mut writes).await;
        self.wait(&mut writes).await;
        failures.into_iter().next().map_or(Ok(()), Err)
    }

    /// Waits a moment for the caches to show `writes`; keeps those they do not show.
    pub(crate) async fn wait(&self, writes: &mut Vec<Written>) {
        barrier::wait(&self.informers, writes).await;
    }

    /// Asks the server what became of those of `writes` that had no answer.
    pub(crate) async fn ask(&self, writes: &mut [Written]) -> Result<(), WorkError> {
        barrier::ask(&self.informers, writes).await
    }

    /// Returns the first failure of each plan. Adds to `writes` what was written, and what may have been.
    pub(crate) async fn carry_out(&self, plans: Vec<Plan>, writes: &mut Vec<Written>) -> Vec<Failure> {
        let mut failures = Vec::new();
        let has_writes = |plan: &Plan| !plan.actions.is_empty() || plan.status.is_some();
        // The slow pass does not repeat the events of a settled object.
        if slow_pass::is_running() && !plans.iter().any(has_writes) {
            return failures;
        }
        let untriggered = slow_pass::untriggered().await;
        for plan in plans {
            failures.extend(self.carry_out_one(plan, writes).await.err());
        }
        if let Some((controller, write)) = untriggered.zip(writes.first()) {
            tracing::warn!(
                controller,
                "the slow pass found work: {}",
                write.target.path(true)
            );
        }
        failures
    }

    async fn carry_out_one(&self, plan: Plan, writes: &mut Vec<Written>) -> Result<(), Failure> {
        for note in &plan.report.notes {
            self.tell(note, "", "");
        }
        let mut outcome = Ok(());
        for run in runs(plan.actions) {
            // Boxed, because most plans are empty and each is spawned as a task of this future's size.
            outcome = Box::pin(self.run(run, writes)).await;
            if outcome.is_err() {
                break;
            }
        }
        if outcome.as_ref().is_err_and(Failure::is_final) {
            outcome = Ok(());
        }
        if let Some(status) = plan.status {
            let (write, told) = Box::pin(self.act(&status)).await;
            writes.extend(write);
            outcome = outcome.and(told);
        }
        outcome
    }

    async fn run(&self, run: Vec<Action>, writes: &mut Vec<Written>) -> Result<(), Failure> {
        let grow = match run.first().map(|action| action.verb) {
            Some(Verb::Create) => true,
            Some(_) => false,
            None => return Ok(()),
        };
        let mut batch = if grow { 1 } else { run.len() };
        let mut rest = run.as_slice();
        while !rest.is_empty() {
            let (now, later) = rest.split_at(batch.min(rest.len()));
            let mut requests = Vec::with_capacity(now.len());
            for action in now {
                requests.push(self.act(action));
            }
            let done: Vec<_> = stream::iter(requests)
                .buffered(limits::REQUESTS_MAX)
                .collect()
                .await;
            let mut first = Ok(());
            for (write, outcome) in done {
                if let Some(write) = write {
                    unseen::remember(writes, write);
                }
                first = first.and(outcome);
            }
            first?;
            rest = later;
            batch *= 2;
        }
        Ok(())
    }

    /// One action; what it wrote or may have written, if anything, and whether it went well.
    async fn act(&self, action: &Action) -> (Option<Written>, Result<(), Failure>) {
        let answer = self.request(action).await;
        let cache = self.informers.cache(&action.target.group, &action.target.kind);
        let then = cache.map(|cache| cache.progress());
        match answer {
            Ok(answer) => {
                let name = match answer.metadata.name.as_str() {
                    "" => action.target.name.as_str(),
                    name => name,
                };
                if let Some(note) = &action.on_success {
                    self.tell(note, name, "");
                }
                let write = then.and_then(|then| Written::answered(action, &answer, then, Instant::now()));
                (write, Ok(()))
            }
            Err(failure) if action.tolerated.contains(&failure.code) => (None, Ok(())),
            Err(failure) if failure.is_final() => (None, Err(failure)),
            Err(failure) => {
                if let Some(note) = &action.on_failure {
                    self.tell(note, &action.target.name, &failure.message);
                }
                let then = then.filter(|_| failure.is_open());
                let write = then.and_then(|then| Written::unanswered(action, then, Instant::now()));
                (write, Err(failure))
            }
        }
    }

    async fn request(&self, action: &Action) -> Result<Answer, Failure> {
        let request = async {
            if let Some(guard) = &action.guard {
                self.check(guard).await?;
            }
            self.send(action).await
        };
        match tokio::time::timeout(limits::REQUEST_TIMEOUT, request).await {
            Ok(answer) => answer.map_err(|error| failure(action, &error)),
            Err(_) => Err(Failure {
                verb: action.verb,
                kind: action.target.kind.clone(),
                code: 0,
                message: "the request timed out".to_owned(),
                namespace_terminating: false,
            }),
        }
    }

    async fn check(&self, guard: &Guard) -> Result<(), kube::Error> {
        let request = Request::get(guard.target.path(true)).body(Vec::new());
        let request = request.map_err(kube::Error::HttpError)?;
        let answer: Answer = match self.client.request(request).await {
            Err(kube::Error::Api(status)) if guard.gone && status.code == 404 => return Ok(()),
            answer => answer?,
        };
        let is_same = answer.metadata.uid == guard.uid;
        let Target { kind, name, .. } = &guard.target;
        let message = match guard.gone {
            true if !is_same => return Ok(()),
            true => format!("{kind} {name} still exists"),
            false if is_same && answer.metadata.deletion_timestamp.is_none() => return Ok(()),
            false => format!("{kind} {name} is gone or being deleted"),
        };
        let status = kube::core::Status::failure(&message, "Conflict").with_code(409);
        Err(kube::Error::Api(status.boxed()))
    }

    async fn send(&self, action: &Action) -> Result<Answer, kube::Error> {
        let target = &action.target;
        let (builder, content_type) = match action.verb {
            Verb::Create => (Request::post(target.path(false)), "application/json"),
            Verb::Post => (Request::post(target.path(true)), "application/json"),
            Verb::Update => (Request::put(target.path(true)), "application/json"),
            Verb::Delete => (Request::delete(target.path(true)), "application/json"),
            Verb::StrategicPatch => (
                Request::patch(target.path(true)),
                "application/strategic-merge-patch+json",
            ),
            Verb::MergePatch => (Request::patch(target.path(true)), "application/merge-patch+json"),
        };
        let body = packed::encode(action).map_err(kube::Error::SerdeError)?;
        let request = builder
            .header(http::header::CONTENT_TYPE, content_type)
            .body(body)
            .map_err(kube::Error::HttpError)?;
        self.client.request(request).await
    }

    fn tell(&self, note: &Note, name: &str, error: &str) {
        let message = note.message.replace("{name}", name).replace("{error}", error);
        self.recorder
            .event_on(note.object.clone(), note.type_, note.reason, message);
    }
}

/// Neighbours that may share a batch: creations or patches of one kind, deletions; everything else alone.
fn runs(actions: Vec<Action>) -> Vec<Vec<Action>> {
    let mut runs: Vec<Vec<Action>> = Vec::new();
    for action in actions {
        let joins = runs.last().and_then(|run| run.last()).is_some_and(|last| {
            last.verb == action.verb
                && match action.verb {
                    Verb::Create => last.target.kind == action.target.kind,
                    Verb::Delete => true,
                    // Ascending names are distinct objects, so their order cannot matter.
                    Verb::StrategicPatch => {
                        last.target.kind == action.target.kind && last.target.name < action.target.name
                    }
                    _ => false,
                }
        });
        match runs.last_mut() {
            Some(run) if joins => run.push(action),
            _ => runs.push(vec![action]),
        }
    }
    runs
}

fn failure(action: &Action, error: &kube::Error) -> Failure {
    let (code, message) = match error {
        kube::Error::Api(status) => (status.code, status.message.clone()),
        other => (0, keelson_base::error::chain(other)),
    };
    Failure {
        verb: action.verb,
        kind: action.target.kind.clone(),
        code,
        message,
        namespace_terminating: namespace_terminating(error),
    }
}

fn namespace_terminating(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };
    let causes = status.details.iter().flat_map(|details| &details.causes);
    status.code == 403
        && causes
            .into_iter()
            .any(|cause| cause.reason == "NamespaceTerminating")
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{ConfigMap, Pod};

    #[test]
    fn neighbours_share_a_batch() {
        let pod = Pod::default();
        let map = ConfigMap::default();
        let actions = vec![
            Action::create(&pod),
            Action::create(&pod),
            Action::create(&map),
            Action::delete(&pod),
            Action::delete(&map),
            Action::update(&pod),
            Action::update(&pod),
        ];
        let lengths: Vec<usize> = runs(actions).iter().map(Vec::len).collect();
        assert_eq!(lengths, [2, 1, 2, 1, 1]);
    }
}
