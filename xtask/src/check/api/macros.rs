//! Expands the workspace's own `macro_rules!`, which declare ids, settings, error codes and requests.

use proc_macro2::{Group, TokenStream, TokenTree};
use std::collections::BTreeMap;
use syn::ext::IdentExt;
use syn::parse::discouraged::Speculative;
use syn::parse::{ParseStream, Parser};

/// A part of a rule's pattern or of its body.
enum Part {
    Token(TokenTree),
    Group(proc_macro2::Delimiter, Vec<Part>),
    /// The kind of fragment is empty in a body.
    Variable {
        name: String,
        kind: String,
    },
    Repetition {
        parts: Vec<Part>,
        separator: Vec<Part>,
        is_optional: bool,
    },
}

/// The fragments by their variable, and by their round in each repetition around it.
type Fragments = BTreeMap<(String, Vec<usize>), Vec<TokenTree>>;

/// `None` if no rule matches the input.
pub fn expand(rules: &TokenStream, input: &TokenStream) -> Option<TokenStream> {
    let mut groups = rules.clone().into_iter().filter_map(|token| match token {
        TokenTree::Group(group) => Some(group.stream()),
        _ => None,
    });
    loop {
        let pattern = parts(groups.next()?, true);
        let body = groups.next()?;
        if let Ok(fragments) = match_all(&pattern, input.clone(), &[]) {
            return Some(TokenStream::from_iter(substitute(&parts(body, false), &fragments, &[])));
        }
    }
}

fn parts(stream: TokenStream, is_pattern: bool) -> Vec<Part> {
    let mut all = Vec::new();
    let mut tokens = stream.into_iter().peekable();
    while let Some(token) = tokens.next() {
        let is_dollar = matches!(&token, TokenTree::Punct(punct) if punct.as_char() == '$');
        all.push(match (token, tokens.next_if(|_| is_dollar)) {
            (_, Some(TokenTree::Group(group))) => {
                let is_separator = |token: &TokenTree| !["*", "+", "?"].contains(&token.to_string().as_str());
                let separator =
                    std::iter::from_fn(|| tokens.next_if(is_separator)).map(Part::Token).collect();
                let is_optional = tokens.next().is_some_and(|operator| operator.to_string() == "?");
                Part::Repetition { parts: parts(group.stream(), is_pattern), separator, is_optional }
            }
            (_, Some(name)) if name.to_string() == "crate" => Part::Token(name),
            (_, Some(name)) => {
                let kind = if is_pattern { tokens.nth(1) } else { None };
                Part::Variable {
                    name: name.to_string(),
                    kind: kind.map(|kind| kind.to_string()).unwrap_or_default(),
                }
            }
            (TokenTree::Group(group), None) => {
                Part::Group(group.delimiter(), parts(group.stream(), is_pattern))
            }
            (token, None) => Part::Token(token),
        });
    }
    all
}

fn match_all(pattern: &[Part], input: TokenStream, rounds: &[usize]) -> syn::Result<Fragments> {
    Parser::parse2(|input: ParseStream| match_start(pattern, input, rounds), input)
}

fn match_start(pattern: &[Part], input: ParseStream, rounds: &[usize]) -> syn::Result<Fragments> {
    let mut fragments = Fragments::new();
    for part in pattern {
        match part {
            Part::Token(expected) => {
                if input.parse::<TokenTree>()?.to_string() != expected.to_string() {
                    return Err(input.error("another token"));
                }
            }
            Part::Group(delimiter, parts) => match input.parse()? {
                TokenTree::Group(group) if group.delimiter() == *delimiter => {
                    fragments.extend(match_all(parts, group.stream(), rounds)?)
                }
                _ => return Err(input.error("another delimiter")),
            },
            Part::Variable { name, kind } => {
                fragments.insert((name.clone(), rounds.to_vec()), fragment(kind, input)?);
            }
            Part::Repetition { parts, separator, is_optional } => {
                for round in 0..if *is_optional { 1 } else { usize::MAX } {
                    let ahead = input.fork();
                    if input.is_empty() || round > 0 && match_start(separator, &ahead, rounds).is_err() {
                        break;
                    }
                    let Ok(found) = match_start(parts, &ahead, &[rounds, &[round]].concat()) else { break };
                    fragments.extend(found);
                    input.advance_to(&ahead);
                }
            }
        }
    }
    Ok(fragments)
}

fn fragment(kind: &str, input: ParseStream) -> syn::Result<Vec<TokenTree>> {
    let start = input.fork();
    match kind {
        "block" | "tt" => drop(input.parse::<TokenTree>()?),
        "expr" => drop(input.parse::<syn::Expr>()?),
        "ident" => drop(syn::Ident::parse_any(input)?),
        "item" => drop(input.parse::<syn::Item>()?),
        "lifetime" => drop(input.parse::<syn::Lifetime>()?),
        "literal" => drop(input.parse::<syn::Lit>()?),
        "meta" => drop(input.parse::<syn::Meta>()?),
        "pat" => drop(syn::Pat::parse_multi(input)?),
        "path" | "ty" => drop(input.parse::<syn::Type>()?),
        "vis" => drop(input.parse::<syn::Visibility>()?),
        _ => return Err(input.error("an unknown kind of fragment")),
    }
    let mut tokens = Vec::new();
    while start.cursor() < input.cursor() {
        tokens.push(start.parse()?);
    }
    Ok(tokens)
}

fn substitute(body: &[Part], fragments: &Fragments, rounds: &[usize]) -> Vec<TokenTree> {
    let mut tokens = Vec::new();
    for part in body {
        match part {
            Part::Token(token) => tokens.push(token.clone()),
            Part::Group(delimiter, parts) => {
                let inner = TokenStream::from_iter(substitute(parts, fragments, rounds));
                tokens.push(Group::new(*delimiter, inner).into());
            }
            Part::Variable { name, .. } => {
                let at_depth = |depth| fragments.get(&(name.clone(), rounds[..depth].to_vec()));
                tokens.extend((0..=rounds.len()).find_map(at_depth).into_iter().flatten().cloned());
            }
            Part::Repetition { parts, separator, .. } => {
                for round in 0..count_rounds(parts, fragments, rounds) {
                    if round > 0 {
                        tokens.extend(substitute(separator, fragments, rounds));
                    }
                    tokens.extend(substitute(parts, fragments, &[rounds, &[round]].concat()));
                }
            }
        }
    }
    tokens
}

/// How often the variables in `parts` were matched within the `outer` rounds.
fn count_rounds(parts: &[Part], fragments: &Fragments, outer: &[usize]) -> usize {
    let count = |part: &Part| match part {
        Part::Token(_) => 0,
        Part::Group(_, parts) | Part::Repetition { parts, .. } => count_rounds(parts, fragments, outer),
        Part::Variable { name, .. } => {
            let key = |round| (name.clone(), [outer, &[round]].concat());
            let last = fragments.range(key(0)..key(usize::MAX)).next_back();
            last.map_or(0, |((_, rounds), _)| rounds[outer.len()] + 1)
        }
    };
    parts.iter().map(count).max().unwrap_or(0)
}
