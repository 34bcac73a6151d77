//! The generators. Each takes a seeded source of randomness and a number of requests, and returns suites.

mod edits;
mod fields;
mod grammar;
mod listed;
mod patches;
mod samples;
mod values;

use anyhow::Result;
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::Options;
use crate::case::Suite;
use crate::known::Known;
use crate::servers::Server;

pub async fn suites(options: &Options, known: &Known, upstream: &Server) -> Result<Vec<Suite>> {
    let random = || StdRng::seed_from_u64(options.seed);
    let percent = |share: usize| options.requests * share / 100;
    let mut suites = listed::suites(&options.data.join("requests.yaml"))?;
    suites.extend(patches::suites(&mut random(), percent(10)));
    let grammars = options.data.join("grammars");
    for (cases, files) in [
        (percent(10), grammar::REQUESTS),
        (percent(3), grammar::HISTORIES),
        (percent(1), grammar::STORED_FORMS),
    ] {
        suites.extend(grammar::suites(&mut random(), cases, &grammars, files)?);
    }
    suites.extend(fields::suites(&mut random(), percent(80), options, known, upstream).await?);
    Ok(suites)
}
