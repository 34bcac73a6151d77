//! Compiles and runs the patterns of expressions, and charges the work that this really takes.
//!
//! A search uses a lazy DFA, whose work can be read from its cache. If the DFA needs too many states, the search is repeated by
//! simulating the NFA, and the worst case of that is charged beforehand.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson::pikevm::PikeVM;
use regex_automata::nfa::thompson::{self, NFA, WhichCaptures};
use regex_automata::{Anchored, HalfMatch, Input, MatchKind};
use regex_syntax::hir::Hir;

use super::alphabet::Alphabet;
use super::cache::{self, Key};
use super::{parse_work, translate};
use crate::budget::{Budget, EvaluateError};

/// The size limit of an NFA. It fits a Unicode class repeated as often as Go allows.
const NFA_BYTES_MAX: usize = 32 * 1024 * 1024;
/// The largest NFA that also gets a reverse one, which is several times larger.
const REVERSIBLE_BYTES_MAX: usize = 1024 * 1024;
const DFA_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The work of building one byte of an NFA or DFA.
const BUILD_WORK: usize = 16;
/// The work of setting up the compiler.
const COMPILE_WORK: usize = 30_000;
/// The work of one byte of text in a DFA, or in one state of an NFA.
const BYTE_WORK: usize = 3;
/// The work of spelling one byte of text in a smaller alphabet.
const SPELL_WORK: usize = 12;

#[derive(Debug)]
pub(super) struct Compiled {
    forward: DFA,
    /// Finds the start of a match from its end.
    reverse: Option<DFA>,
    simulation: PikeVM,
    /// The alphabet in which a text must be spelled. That moves its bytes, so a program that locates a match has none.
    alphabet: Option<Alphabet>,
}

/// The DFA states that earlier searches have built, forward and reverse.
#[derive(Debug, Default)]
pub(super) struct States([Option<Box<Cache>>; 2]);

impl States {
    pub(super) fn bytes(&self) -> usize {
        self.0
            .iter()
            .flatten()
            .map(|cache| size_of::<Cache>() + cache.memory_usage())
            .sum()
    }
}

impl Compiled {
    pub(super) fn new(key: &Key, budget: &mut Budget) -> Result<Self, EvaluateError> {
        budget.work(COMPILE_WORK)?;
        let mut hir = parse(&key.source, key.is_ascii, budget)?;
        let alphabet = (!key.is_ascii && !key.locates)
            .then(|| Alphabet::of(&hir))
            .flatten();
        if let Some(alphabet) = &alphabet {
            budget.work(alphabet.bytes() * BUILD_WORK)?;
            hir = alphabet.narrow(&hir);
        }
        let nfa = build(&hir, false, budget)?;
        let reverse = match key.locates && nfa.memory_usage() <= REVERSIBLE_BYTES_MAX {
            true => Some(determinize(build(&hir, true, budget)?, MatchKind::All)?),
            false => None,
        };
        Ok(Self {
            forward: determinize(nfa.clone(), MatchKind::LeftmostFirst)?,
            reverse,
            simulation: PikeVM::new_from_nfa(nfa).map_err(illegal)?,
            alphabet,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        let dfas = std::iter::once(&self.forward).chain(&self.reverse);
        size_of::<Self>()
            + self.alphabet.as_ref().map_or(0, Alphabet::bytes)
            + dfas
                .map(|dfa| size_of::<DFA>() + dfa.get_nfa().memory_usage())
                .sum::<usize>()
    }
}

fn illegal(error: impl std::fmt::Display) -> EvaluateError {
    EvaluateError::new(format!("Illegal regex: {error}"))
}

/// Checks the syntax of a pattern without compiling it.
pub(crate) fn check(source: &str, budget: &mut Budget) -> Result<(), EvaluateError> {
    parse_work::charge_syntax(source, budget)?;
    match super::Pattern::validate(source) {
        Ok(()) => Ok(()),
        Err(_) => parse(source, true, budget).map(drop),
    }
}

fn parse(source: &str, is_ascii: bool, budget: &mut Budget) -> Result<Hir, EvaluateError> {
    parse_work::charge_syntax(source, budget)?;
    let translated = translate(source, is_ascii);
    // Stored CRDs and policies may use syntax that only the `regex` crate accepts.
    let pattern = translated.as_deref().unwrap_or(source);
    let tree = regex_syntax::ast::parse::Parser::new().parse(pattern).ok();
    if let Some(tree) = &tree {
        parse_work::charge_classes(tree, budget)?;
    }
    let hir = tree.and_then(|tree| {
        regex_syntax::hir::translate::Translator::new()
            .translate(pattern, &tree)
            .ok()
    });
    hir.ok_or_else(|| match translated {
        Err(error) => illegal(error),
        Ok(_) => illegal("expression nests too deeply"),
    })
}

fn build(hir: &Hir, reverse: bool, budget: &mut Budget) -> Result<NFA, EvaluateError> {
    let captures = if reverse {
        WhichCaptures::None
    } else {
        WhichCaptures::Implicit
    };
    let config = NFA::config()
        .nfa_size_limit(Some(NFA_BYTES_MAX))
        .reverse(reverse)
        .which_captures(captures);
    let built = thompson::Compiler::new().configure(config).build_from_hir(hir);
    budget.work(built.as_ref().map_or(NFA_BYTES_MAX, NFA::memory_usage) * BUILD_WORK)?;
    built.map_err(illegal)
}

fn determinize(nfa: NFA, kind: MatchKind) -> Result<DFA, EvaluateError> {
    // One clearing makes room if earlier searches have filled the cache. At the second, the search gives up.
    let config = DFA::config()
        .match_kind(kind)
        .cache_capacity(DFA_BYTES_MAX)
        .skip_cache_capacity_check(true)
        .minimum_cache_clear_count(Some(1))
        .unicode_word_boundary(true);
    DFA::builder()
        .configure(config)
        .build_from_nfa(nfa)
        .map_err(illegal)
}

/// The searches of one call, for one pattern in one text. Dropping it returns its DFA states to the cache.
pub(crate) struct Search<'a> {
    text: Cow<'a, str>,
    key: Key,
    compiled: Arc<Compiled>,
    states: States,
}

impl<'a> Search<'a> {
    /// `locates`: the caller wants the place of a match.
    pub(crate) fn new(
        source: Arc<str>,
        text: &'a str,
        locates: bool,
        budget: &mut Budget,
    ) -> Result<Self, EvaluateError> {
        budget.steps(4)?;
        budget.traverse(source.len())?;
        budget.skim(text.len())?;
        let key = Key {
            source,
            is_ascii: text.is_ascii(),
            locates,
        };
        let (compiled, states) = match cache::get(&key) {
            Some(found) => found,
            None => (Arc::new(Compiled::new(&key, budget)?), States::default()),
        };
        let text = match &compiled.alphabet {
            Some(alphabet) => {
                budget.work(text.len() * SPELL_WORK)?;
                alphabet.spell(text).into()
            }
            None => text.into(),
        };
        Ok(Self {
            text,
            key,
            compiled,
            states,
        })
    }

    pub(crate) fn is_match(&mut self, budget: &mut Budget) -> Result<bool, EvaluateError> {
        let input = Input::new(&*self.text).earliest(true);
        match run(&self.compiled.forward, &mut self.states.0[0], &input, budget)? {
            Some(found) => Ok(found.is_some()),
            None => Ok(self.simulate(input, budget)?.is_some()),
        }
    }

    /// The first match that starts at the byte `from` or later.
    pub(crate) fn find(
        &mut self,
        from: usize,
        budget: &mut Budget,
    ) -> Result<Option<Range<usize>>, EvaluateError> {
        let mut input = Input::new(&*self.text).range(from..);
        if let Some(found) = run(&self.compiled.forward, &mut self.states.0[0], &input, budget)? {
            let Some(end) = found.map(|end| end.offset()) else {
                return Ok(None);
            };
            input.set_end(end);
            let backwards = input.clone().anchored(Anchored::Yes);
            if let Some(reverse) = &self.compiled.reverse
                && let Some(Some(start)) = run(reverse, &mut self.states.0[1], &backwards, budget)?
            {
                return Ok(Some(start.offset()..end));
            }
        }
        self.simulate(input, budget)
    }

    fn simulate(&self, input: Input<'_>, budget: &mut Budget) -> Result<Option<Range<usize>>, EvaluateError> {
        let simulation = &self.compiled.simulation;
        let states = simulation.get_nfa().states().len();
        budget.work(states.saturating_mul((input.get_span().len() + BUILD_WORK) * BYTE_WORK))?;
        Ok(simulation
            .find(&mut simulation.create_cache(), input)
            .map(|found| found.range()))
    }
}

impl Drop for Search<'_> {
    fn drop(&mut self) {
        cache::put(&self.key, &self.compiled, std::mem::take(&mut self.states));
    }
}

/// Runs a DFA in its direction. Returns `None` if it gave up.
fn run(
    dfa: &DFA,
    states: &mut Option<Box<Cache>>,
    input: &Input<'_>,
    budget: &mut Budget,
) -> Result<Option<Option<HalfMatch>>, EvaluateError> {
    let bytes_before = states.as_ref().map_or(0, |cache| cache.memory_usage());
    let cache = states.get_or_insert_with(|| Box::new(dfa.create_cache()));
    let searched_before = cache.search_total_len();
    let outcome = match dfa.get_nfa().is_reverse() {
        true => dfa.try_search_rev(cache, input),
        false => dfa.try_search_fwd(cache, input),
    };
    let (mut built, mut searched) = (
        cache.memory_usage().saturating_sub(bytes_before),
        cache.search_total_len().saturating_sub(searched_before),
    );
    if cache.clear_count() > 0 || outcome.is_err() {
        (built, searched) = (
            2 * DFA_BYTES_MAX.max(cache.memory_usage()),
            input.get_span().len(),
        );
        *states = None;
    }
    budget.work(built * BUILD_WORK + searched * BYTE_WORK)?;
    Ok(outcome.ok())
}
