//! Splits Rust code into tokens, and removes the items that only tests use.

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Token<'a> {
    /// An identifier, a keyword or a number.
    Word(&'a str),
    /// The contents of a string literal, with its escapes as they are written.
    Text(&'a str),
    Symbol(char),
}

/// The tokens of a file's product code.
#[derive(Default)]
pub(super) struct Code<'a> {
    pub(super) tokens: Vec<Token<'a>>,
    /// The line number of each token.
    pub(super) lines: Vec<usize>,
    /// The names in `#[cfg(test)] mod NAME;`.
    pub(super) test_modules: Vec<&'a str>,
}

const TEST_ATTRIBUTE: &str = "#[cfg(test)]";

impl<'a> Code<'a> {
    pub(super) fn read(mut rest: &'a str) -> Self {
        let mut code = Self::default();
        let mut line = 1;
        while !rest.is_empty() {
            let length = if rest.starts_with(TEST_ATTRIBUTE) {
                code.skip_item(rest)
            } else {
                let (token, length) = first_token(rest);
                if let Some(token) = token {
                    code.tokens.push(token);
                    code.lines.push(line);
                }
                length
            };
            line += rest[..length].matches('\n').count();
            rest = &rest[length..];
        }
        code
    }

    /// Returns the length of the item, field or statement that follows the attribute at the start of `text`.
    fn skip_item(&mut self, text: &'a str) -> usize {
        let mut length = TEST_ATTRIBUTE.len();
        let mut depth = 0;
        let mut tokens = Vec::new();
        while length < text.len() {
            let (token, token_length) = first_token(&text[length..]);
            length += token_length;
            match token {
                Some(Token::Symbol('(' | '[' | '{')) => depth += 1,
                Some(Token::Symbol(';' | ',')) if depth == 0 => break,
                Some(Token::Symbol('}')) if depth <= 1 => break,
                Some(Token::Symbol(')' | ']' | '}')) => depth -= 1,
                _ => {}
            }
            tokens.extend(token);
        }
        if let [.., Token::Word("mod"), Token::Word(name)] = tokens[..] {
            self.test_modules.push(name);
        }
        length
    }

    /// Returns the position of the bracket that closes the one at `open`.
    pub(super) fn closing(&self, open: usize) -> usize {
        let mut depth = 0;
        let is_end = |token: &Token<'_>| {
            match token {
                Token::Symbol('(' | '[' | '{') => depth += 1,
                Token::Symbol(')' | ']' | '}') => depth -= 1,
                _ => {}
            }
            depth == 0
        };
        open + self.tokens[open..]
            .iter()
            .position(is_end)
            .expect("brackets are balanced")
    }
}

/// Returns the token at the start of `text` and its length. White space, comments and characters yield no token.
fn first_token(text: &str) -> (Option<Token<'_>>, usize) {
    let is_word = |next: char| next.is_alphanumeric() || next == '_';
    let first = text.chars().next().expect("the text is not empty");
    if text.starts_with("//") {
        return (None, text.find('\n').unwrap_or(text.len()));
    }
    if text.starts_with("/*") {
        return (None, text.find("*/").expect("the comment ends") + 2);
    }
    if let Some((contents, length)) = raw_string(text) {
        return (Some(Token::Text(contents)), length);
    }
    match first {
        '"' => {
            let length = quoted_length(text);
            (Some(Token::Text(&text[1..length - 1])), length)
        }
        // Any other apostrophe starts a lifetime.
        '\'' if text[1..].starts_with('\\') || text.chars().nth(2) == Some('\'') => (None, quoted_length(text)),
        _ if is_word(first) => {
            let length = text.find(|next| !is_word(next)).unwrap_or(text.len());
            (Some(Token::Word(&text[..length])), length)
        }
        _ => (
            (!first.is_whitespace()).then_some(Token::Symbol(first)),
            first.len_utf8(),
        ),
    }
}

/// Returns the contents and the length of the raw string literal at the start of `text`.
fn raw_string(text: &str) -> Option<(&str, usize)> {
    let marked = text.strip_prefix('r').or_else(|| text.strip_prefix("br"))?;
    let contents = marked.trim_start_matches('#').strip_prefix('"')?;
    let end = format!("\"{}", &marked[..marked.len() - contents.len() - 1]);
    let (contents, rest) = contents.split_once(&end)?;
    Some((contents, text.len() - rest.len()))
}

/// Returns the length of the string or character literal at the start of `text`, with its quotes.
fn quoted_length(text: &str) -> usize {
    let bytes = text.as_bytes();
    let mut at = 1;
    while bytes[at] != bytes[0] {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    at + 1
}
