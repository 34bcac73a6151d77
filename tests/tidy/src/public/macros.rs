//! Expands a crate's own `macro_rules!`, which define some of its public types. The input is known to compile.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Group, Ident, TokenStream, TokenTree};
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};

use crate::source::is;

/// A part of a rule's matcher or body.
enum Pattern {
    Token(TokenTree),
    Group(Delimiter, Vec<Pattern>),
    /// `$name`, and in a matcher its fragment specifier.
    Variable(Ident, String),
    /// `$(...)`, and its separator.
    Repetition(Vec<Pattern>, Option<TokenTree>),
}

/// The tokens of each variable, by its name and its round in each enclosing repetition.
type Captures = BTreeMap<(String, Vec<usize>), TokenStream>;

/// The matcher and the body of each rule.
pub(super) struct Macro(Vec<(Vec<Pattern>, Vec<Pattern>)>);

impl Macro {
    pub fn new(definition: TokenStream) -> Self {
        let mut groups = definition.into_iter().filter_map(|token| match token {
            TokenTree::Group(group) => Some(group.stream()),
            _ => None,
        });
        let next_rule = || Some((patterns(groups.next()?, true), patterns(groups.next()?, false)));
        Self(std::iter::from_fn(next_rule).collect())
    }

    /// None if no rule matches.
    pub fn expand(&self, input: &TokenStream) -> Option<TokenStream> {
        self.0.iter().find_map(|(matcher, body)| {
            let mut captures = Captures::new();
            let parser = |input: ParseStream| capture(matcher, input, &[], &mut captures);
            parser.parse2(input.clone()).ok()?;
            Some(transcribe(body, &[], &captures))
        })
    }
}

fn patterns(tokens: TokenStream, is_matcher: bool) -> Vec<Pattern> {
    let (mut tokens, mut parsed) = (tokens.into_iter(), Vec::new());
    while let Some(token) = tokens.next() {
        parsed.push(match token {
            TokenTree::Group(group) => {
                Pattern::Group(group.delimiter(), patterns(group.stream(), is_matcher))
            }
            _ if !is(&token, "$") => Pattern::Token(token),
            _ => match tokens.next() {
                Some(TokenTree::Ident(name)) => {
                    let specifier = if is_matcher { tokens.nth(1) } else { None };
                    Pattern::Variable(name, specifier.map(|token| token.to_string()).unwrap_or_default())
                }
                Some(TokenTree::Group(group)) => {
                    let is_operator = |token: &TokenTree| ["*", "+", "?"].iter().any(|mark| is(token, mark));
                    let separator = tokens.by_ref().take_while(|token| !is_operator(token)).last();
                    Pattern::Repetition(patterns(group.stream(), is_matcher), separator)
                }
                _ => Pattern::Token(token),
            },
        });
    }
    parsed
}

fn capture(
    matcher: &[Pattern],
    input: ParseStream,
    rounds: &[usize],
    captures: &mut Captures,
) -> syn::Result<()> {
    for pattern in matcher {
        match pattern {
            Pattern::Token(token) => expect(token, input)?,
            Pattern::Group(delimiter, inner) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    let parser = |input: ParseStream| capture(inner, input, rounds, captures);
                    parser.parse2(group.stream())?;
                }
                _ => return Err(input.error("expected a group")),
            },
            Pattern::Variable(name, specifier) => {
                captures.insert((name.to_string(), rounds.to_vec()), fragment(specifier, input)?);
            }
            Pattern::Repetition(inner, separator) => {
                for round in 0.. {
                    let (attempt, mut found) = (input.fork(), Captures::new());
                    let separator = separator.as_ref().filter(|_| round > 0);
                    let result = separator
                        .map_or(Ok(()), |separator| expect(separator, &attempt))
                        .and_then(|()| capture(inner, &attempt, &[rounds, &[round]].concat(), &mut found));
                    if result.is_err() || attempt.cursor() == input.cursor() {
                        break;
                    }
                    input.advance_to(&attempt);
                    captures.extend(found);
                }
            }
        }
    }
    Ok(())
}

fn expect(token: &TokenTree, input: ParseStream) -> syn::Result<()> {
    let (expected, found) = (token.to_string(), input.parse::<TokenTree>()?.to_string());
    if found == expected {
        Ok(())
    } else {
        Err(input.error(expected))
    }
}

/// Consumes one fragment of this kind and returns its tokens.
fn fragment(specifier: &str, input: ParseStream) -> syn::Result<TokenStream> {
    let (mut cursor, mut tokens) = (input.cursor(), TokenStream::new());
    match specifier {
        "expr" => input.parse::<syn::Expr>().map(drop),
        "ident" => input.parse::<Ident>().map(drop),
        "item" => input.parse::<syn::Item>().map(drop),
        "lifetime" => input.parse::<syn::Lifetime>().map(drop),
        "literal" => input.parse::<syn::Lit>().map(drop),
        "meta" => input.parse::<syn::Meta>().map(drop),
        "pat" | "pat_param" => syn::Pat::parse_multi(input).map(drop),
        "path" | "ty" => input.parse::<syn::Type>().map(drop),
        "vis" => input.parse::<syn::Visibility>().map(drop),
        _ => input.parse::<TokenTree>().map(drop),
    }?;
    while cursor != input.cursor()
        && let Some((token, rest)) = cursor.token_tree()
    {
        tokens.extend([token]);
        cursor = rest;
    }
    Ok(tokens)
}

fn transcribe(body: &[Pattern], rounds: &[usize], captures: &Captures) -> TokenStream {
    let mut tokens = TokenStream::new();
    for pattern in body {
        match pattern {
            Pattern::Token(token) => tokens.extend([token.clone()]),
            Pattern::Group(delimiter, inner) => {
                tokens.extend([TokenTree::from(Group::new(
                    *delimiter,
                    transcribe(inner, rounds, captures),
                ))]);
            }
            Pattern::Variable(name, _) => {
                let mut keys = (0..=rounds.len()).map(|depth| (name.to_string(), rounds[..depth].to_vec()));
                // Only `$crate` has no capture.
                let value = keys.find_map(|key| captures.get(&key).cloned());
                tokens.extend(value.unwrap_or_else(|| TokenTree::from(name.clone()).into()));
            }
            Pattern::Repetition(inner, separator) => {
                let all = (0..).map(|round| [rounds, &[round]].concat());
                for (round, rounds) in all
                    .take_while(|rounds| has_round(inner, rounds, captures))
                    .enumerate()
                {
                    tokens.extend(separator.clone().filter(|_| round > 0));
                    tokens.extend(transcribe(inner, &rounds, captures));
                }
            }
        }
    }
    tokens
}

/// Whether a variable in `body` was captured in this round.
fn has_round(body: &[Pattern], rounds: &[usize], captures: &Captures) -> bool {
    body.iter().any(|pattern| match pattern {
        Pattern::Token(_) => false,
        Pattern::Group(_, inner) | Pattern::Repetition(inner, _) => has_round(inner, rounds, captures),
        Pattern::Variable(name, _) => captures
            .range((name.to_string(), rounds.to_vec())..)
            .next()
            .is_some_and(|((other, at), _)| name == other && at.starts_with(rounds)),
    })
}
