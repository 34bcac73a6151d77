//! Runs suites against both servers and prints the unexplained differences.

use std::cell::RefCell;
use std::collections::BTreeMap;

use anyhow::Result;
use futures::{StreamExt, TryStreamExt};

use crate::case::{Case, Request, Suite};
use crate::compare::{self, Difference};
use crate::known::{Known, Reason};
use crate::servers::{Response, Servers};

const CONCURRENT_CASES: usize = 4;

/// Counts of compared requests.
#[derive(Clone, Default)]
pub struct Totals {
    pub requests: usize,
    pub accepted: usize,
    /// Each request counts once, under the least harmless of its reasons.
    pub explained: BTreeMap<Reason, usize>,
    pub unexplained: usize,
}

pub struct Runner<'a> {
    servers: &'a Servers,
    known: &'a Known,
    totals: RefCell<Totals>,
}

impl<'a> Runner<'a> {
    pub fn new(servers: &'a Servers, known: &'a Known) -> Self {
        Self {
            servers,
            known,
            totals: RefCell::default(),
        }
    }

    pub fn totals(&self) -> Totals {
        self.totals.borrow().clone()
    }

    /// Returns the suite with only its failed cases, if it has any.
    pub async fn run(&self, mut suite: Suite) -> Result<Option<Suite>> {
        let mut setup = Case::new("setup", Vec::new());
        for request in &suite.setup {
            let responses = self.send(request).await?;
            if responses.0.code >= 300 {
                setup.differences.push(Difference::new(
                    "setup",
                    &responses.0.body["message"],
                    &responses.1.body["message"],
                ));
            } else if !request.wait {
                let name = format!("{} setup", suite.name);
                let (differences, _) = self.compare(&name, std::slice::from_ref(request), responses);
                setup.differences.extend(differences);
            }
        }
        let cases = futures::stream::iter(std::mem::take(&mut suite.cases))
            .map(|case| self.run_case(&suite.name, case));
        suite.cases = cases.buffered(CONCURRENT_CASES).try_collect().await?;
        for request in &suite.teardown {
            self.send(request).await?;
        }
        suite.cases.insert(0, setup);
        suite.cases.retain(|case| !case.differences.is_empty());
        for case in &suite.cases {
            println!("{} {:.300}", suite.name, case.name);
            for difference in &case.differences {
                println!(
                    "  {}\n    upstream: {:.600}\n    keelson:  {:.600}",
                    difference.at, difference.upstream, difference.keelson
                );
            }
        }
        Ok((!suite.cases.is_empty()).then_some(suite))
    }

    async fn run_case(&self, suite: &str, mut case: Case) -> Result<Case> {
        let name = format!("{suite} {}", case.name);
        case.differences.clear();
        for (index, request) in case.requests.iter().enumerate() {
            let responses = self.send(request).await?;
            // After different outcomes, even explained ones, the stored objects differ too.
            let mut diverged = responses.0.code != responses.1.code;
            if !request.wait {
                let reason;
                (case.differences, reason) = self.compare(&name, &case.requests[..=index], responses);
                diverged |= reason == Some(Reason::Timing);
            }
            if diverged || !case.differences.is_empty() {
                case.requests.truncate(index + 1);
                break;
            }
        }
        Ok(case)
    }

    /// Upstream's response and Keelson's. A dropped connection counts as a response with code 599.
    async fn send(&self, request: &Request) -> Result<(Response, Response)> {
        let [upstream, keelson] = [&self.servers.upstream, &self.servers.keelson].map(|server| async move {
            match server.send(request).await {
                Err(error) if !request.wait => {
                    server.send(&Request::get("/livez")).await?;
                    Ok(Response {
                        code: 599,
                        warnings: Vec::new(),
                        body: serde_json::json!({"message": error.to_string()}),
                    })
                }
                outcome => outcome,
            }
        });
        tokio::try_join!(upstream, keelson)
    }

    /// The unexplained differences, and the reason for the others.
    fn compare(
        &self,
        case: &str,
        requests: &[Request],
        (upstream, keelson): (Response, Response),
    ) -> (Vec<Difference>, Option<Reason>) {
        let mut totals = self.totals.borrow_mut();
        totals.requests += 1;
        totals.accepted += usize::from(upstream.code < 300);
        let request = requests.last().expect("responses follow a request");
        let mut differences = compare::responses(request, upstream, keelson);
        if differences.is_empty() {
            return (differences, None);
        }
        let reason = self.known.remove_from(&mut differences, case, requests);
        match reason {
            Some(reason) if differences.is_empty() => *totals.explained.entry(reason).or_default() += 1,
            _ => totals.unexplained += 1,
        }
        (differences, reason)
    }
}
