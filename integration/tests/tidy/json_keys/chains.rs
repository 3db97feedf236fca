//! Finds the chains of keys with which code reads or writes JSON, such as `pod["spec"]["containers"][0]`.

use super::tokens::Token::{Symbol, Text, Word};
use super::tokens::{Code, Token};

/// The names of a parameter that takes a key or a path.
const KEY_PARAMETERS: &[&str] = &["key", "field", "pointer", "path"];
/// The methods of `Value` and `Map` that take a key or a JSON pointer.
const METHODS: &[&str] = &["get", "get_mut", "pointer", "pointer_mut", "contains_key", "remove"];
/// The methods of the object model's `Field` that take a dotted path.
const FIELD_METHODS: &[&str] = &["get", "find", "items", "entries", "has"];
/// The keywords after which a bracket starts an array or a pattern.
const KEYWORDS: &[&str] = &["in", "let", "for", "if", "match", "return", "mut", "else"];

/// One step into a JSON value: a key, or `None` for an index or a key that is computed.
pub(super) type Step = Option<String>;

pub(super) struct Chain {
    pub(super) line: usize,
    pub(super) steps: Vec<Step>,
}

/// Returns the helpers that `code` defines: functions such as `items(object: &Value, key: &str)`, whose first parameter
/// is a JSON value and whose second is a key or a path in that value.
pub(super) fn helpers<'a>(code: &Code<'a>) -> Vec<&'a str> {
    let helper = |at: usize| {
        let [Word("fn"), Word(name), ref signature @ ..] = code.tokens[at..] else {
            return None;
        };
        let comma = signature.iter().position(|token| matches!(token, Symbol(',' | ')')))?;
        match signature[comma - 1..] {
            [Word("Value"), Symbol(','), Word(second), ..] if KEY_PARAMETERS.contains(&second) => Some(name),
            _ => None,
        }
    };
    (0..code.tokens.len()).filter_map(helper).collect()
}

/// Returns the chains in `code`, which can call its own helpers and `shared_helpers`. `has_field_type` says whether the
/// code can use `Field`.
pub(super) fn find(code: &Code<'_>, shared_helpers: &[&str], has_field_type: bool) -> Vec<Chain> {
    let mut chains: Vec<Chain> = Vec::new();
    // For each position, the chain that ends just before it.
    let mut ends: Vec<Option<usize>> = vec![None; code.tokens.len() + 1];
    let calls = second_arguments(code, shared_helpers, has_field_type);
    for at in 1..code.tokens.len() {
        if code.tokens[at] == Symbol('?') {
            ends[at + 1] = ends[at];
        }
        let access = match calls.iter().find(|call| call.comma == at) {
            Some(call) => argument(&code.tokens[at + 1..], has_field_type).map(|steps| (steps, call.close)),
            None => index(code, at).or_else(|| method(code, at, has_field_type)),
        };
        let Some((steps, close)) = access else { continue };
        let chain = ends[at].unwrap_or_else(|| {
            chains.push(Chain {
                line: code.lines[at],
                steps: Vec::new(),
            });
            chains.len() - 1
        });
        chains[chain].steps.extend(steps);
        ends[close + 1] = Some(chain);
    }
    chains
}

/// The positions of the comma before the second argument of a call, and of the call's closing parenthesis.
struct Call {
    comma: usize,
    close: usize,
}

/// Finds the calls of helpers and of `Field::of`.
fn second_arguments(code: &Code<'_>, shared_helpers: &[&str], has_field_type: bool) -> Vec<Call> {
    let own_helpers = helpers(code);
    let is_call = |open: &usize| match code.tokens[..=*open] {
        [.., Symbol('.') | Word("fn"), _, _] => false,
        [.., Word("Field"), Symbol(':'), Symbol(':'), Word("of"), Symbol('(')] => has_field_type,
        [.., Word(module), Symbol(':'), Symbol(':'), _, _] if module != "json" => false,
        [.., Word(name), Symbol('(')] => own_helpers.contains(&name) || shared_helpers.contains(&name),
        _ => false,
    };
    let call = |open: usize| {
        let close = code.closing(open);
        let mut at = open + 1;
        while at < close && code.tokens[at] != Symbol(',') {
            let is_bracket = matches!(code.tokens[at], Symbol('(' | '[' | '{'));
            at = if is_bracket { code.closing(at) } else { at } + 1;
        }
        (at < close).then_some(Call { comma: at, close })
    };
    (0..code.tokens.len()).filter(is_call).filter_map(call).collect()
}

/// Reads `[...]` after an expression. Returns the step and the position of the closing bracket.
fn index(code: &Code<'_>, at: usize) -> Option<(Vec<Step>, usize)> {
    let follows_expression = match code.tokens[at - 1] {
        Word(word) => !KEYWORDS.contains(&word),
        Symbol(symbol) => ")]?".contains(symbol),
        Text(_) => false,
    };
    match code.tokens[at..] {
        _ if !follows_expression => None,
        [Symbol('['), Text(key), Symbol(']'), ..] => Some((vec![Some(key.to_owned())], at + 2)),
        [Symbol('['), ..] => Some((vec![None], code.closing(at))),
        _ => None,
    }
}

/// Reads a call such as `.get("key")`. Returns the steps and the position of the closing parenthesis.
fn method(code: &Code<'_>, at: usize, has_field_type: bool) -> Option<(Vec<Step>, usize)> {
    let [Symbol('.'), Word(name), Symbol('('), Text(_), Symbol(')'), ..] = code.tokens[at..] else {
        return None;
    };
    let takes_key = METHODS.contains(&name) || (has_field_type && FIELD_METHODS.contains(&name));
    let reads_header = matches!(
        code.tokens[..at],
        [.., Word("headers")] | [.., Word("headers"), Symbol('('), Symbol(')')]
    );
    if !takes_key || reads_header {
        return None;
    }
    Some((argument(&code.tokens[at + 3..], has_field_type)?, at + 4))
}

/// Reads the argument at the start of `tokens`, if it is a key, a JSON pointer, a dotted path or a list of keys.
fn argument(tokens: &[Token<'_>], has_field_type: bool) -> Option<Vec<Step>> {
    let key = |key: &str| Some(key.to_owned()).filter(|key| key.parse::<usize>().is_err());
    match tokens {
        [Text(text), Symbol(',' | ')'), ..] => Some(match text.strip_prefix('/') {
            Some(pointer) => pointer.split('/').map(key).collect(),
            None if has_field_type && !text.contains('/') => text.split('.').map(key).collect(),
            None => vec![key(text)],
        }),
        [Symbol('&'), Symbol('['), list @ ..] => {
            let end = list.iter().position(|token| *token == Symbol(']'))?;
            let elements = list[..end].split(|token| *token == Symbol(','));
            let step = |element: &[Token<'_>]| match element {
                [Text(text)] => key(text),
                _ => None,
            };
            Some(elements.filter(|element| !element.is_empty()).map(step).collect())
        }
        _ => None,
    }
}
