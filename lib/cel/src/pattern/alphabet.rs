//! Keeps the programs of Unicode classes small.
//!
//! Each repetition of a class such as `\pL` compiles to hundreds of states, where Go needs one instruction. But a pattern cannot
//! tell apart characters that are in the same classes. So one character stands for all such characters, in the pattern and the text.

use std::collections::{BTreeMap, HashMap};

use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind, Repetition};

/// The different classes and literal characters beyond ASCII that an alphabet can separate: one for each bit of a mask.
const SETS_MAX: usize = u128::BITS as usize;
/// A pattern whose classes have at most so many ranges is small already.
const SMALL_RANGES_MAX: usize = 8;
const FIRST_NON_ASCII: char = '\u{80}';

/// For each run of characters beyond ASCII, in order: its first character, and the one that stands for it.
#[derive(Debug)]
pub(super) struct Alphabet(Vec<(char, char)>);

impl Alphabet {
    /// The alphabet of a pattern, if it gains from one.
    pub(super) fn of(pattern: &Hir) -> Option<Self> {
        let mut sets = Vec::new();
        gather(pattern, &mut sets)?;
        let is_small = sets.iter().all(|set| set.ranges().len() <= SMALL_RANGES_MAX);
        if is_small || pattern.properties().look_set().contains_word_unicode() {
            return None;
        }
        // The sets that start or end at each character.
        let mut edges = BTreeMap::from([(FIRST_NON_ASCII, 0_u128)]);
        for (bit, set) in sets.iter().enumerate() {
            for range in set.ranges() {
                let after = (range.end()..=char::MAX).nth(1);
                for edge in [range.start()].into_iter().chain(after) {
                    *edges.entry(edge.max(FIRST_NON_ASCII)).or_default() ^= 1 << bit;
                }
            }
        }
        let (mut within, mut chosen) = (0, HashMap::new());
        let runs = edges.into_iter().map(|(first, changes)| {
            within ^= changes;
            (first, *chosen.entry(within).or_insert(first))
        });
        Some(Self(runs.collect()))
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&self.0[..])
    }

    /// A text in this alphabet.
    pub(super) fn spell(&self, text: &str) -> String {
        let replace = |letter| match self.0.partition_point(|(first, _)| *first <= letter) {
            0 => letter,
            next => self.0[next - 1].1,
        };
        text.chars().map(replace).collect()
    }

    /// A pattern that matches the spelling of a text if `pattern` matches the text.
    pub(super) fn narrow(&self, pattern: &Hir) -> Hir {
        let letters = self
            .0
            .iter()
            .map(|(_, letter)| ClassUnicodeRange::new(*letter, *letter));
        let letters = ClassUnicode::new(letters.chain([ClassUnicodeRange::new('\0', '\x7f')]));
        narrow(pattern, &letters)
    }
}

/// Collects the different sets of characters beyond ASCII that a pattern names. Returns `None` if they are too many.
fn gather(pattern: &Hir, sets: &mut Vec<ClassUnicode>) -> Option<()> {
    let mut add = |set: &ClassUnicode| {
        if !set.is_ascii() && !sets.contains(set) {
            sets.push(set.clone());
        }
        (sets.len() <= SETS_MAX).then_some(())
    };
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) => add(class),
        HirKind::Literal(literal) => str::from_utf8(&literal.0)
            .ok()?
            .chars()
            .try_for_each(|letter| add(&ClassUnicode::new([ClassUnicodeRange::new(letter, letter)]))),
        other => other.subs().iter().try_for_each(|part| gather(part, sets)),
    }
}

fn narrow(pattern: &Hir, letters: &ClassUnicode) -> Hir {
    let all = |parts: &[Hir]| parts.iter().map(|part| narrow(part, letters)).collect();
    match pattern.kind() {
        HirKind::Class(Class::Unicode(class)) if class.ranges().len() > SMALL_RANGES_MAX => {
            let mut class = class.clone();
            class.intersect(letters);
            Hir::class(Class::Unicode(class))
        }
        HirKind::Repetition(repetition) => Hir::repetition(Repetition {
            sub: Box::new(narrow(&repetition.sub, letters)),
            ..*repetition
        }),
        HirKind::Capture(Capture { sub, .. }) => narrow(sub, letters),
        HirKind::Concat(parts) => Hir::concat(all(parts)),
        HirKind::Alternation(parts) => Hir::alternation(all(parts)),
        _ => pattern.clone(),
    }
}
