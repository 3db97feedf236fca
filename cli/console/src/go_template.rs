//! Go templates: `{{range .items}}{{.metadata.name}}{{"\n"}}{{end}}`.
//!
//! `Spec:` Go's `text/template` with fields, variables, pipelines, `if`, `range`, `with`, and the functions that
//! kubectl scripts use. Nested template definitions are not supported.

use std::cmp::Ordering;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use serde_json::Value;

use super::jsonpath::go_text;

/// A parsed template.
#[derive(Debug)]
pub struct GoTemplate {
    nodes: Vec<Node>,
    allow_missing: bool,
}

#[derive(Debug)]
enum Node {
    Text(String),
    Jump(Jump),
    Print(Action),
    If(Action, Vec<Node>, Vec<Node>),
    With(Action, Vec<Node>, Vec<Node>),
    Range {
        variables: Vec<String>,
        over: Vec<Command>,
        body: Vec<Node>,
        otherwise: Vec<Node>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Jump {
    Break,
    Continue,
}

/// A pipeline whose value is optionally assigned to a variable.
#[derive(Debug)]
struct Action {
    variable: Option<String>,
    pipeline: Vec<Command>,
}

/// A function or value with its arguments.
type Command = Vec<Operand>;

#[derive(Clone, Debug, PartialEq)]
enum Token {
    Word(String),
    Field(String),
    /// A field access chained directly to the preceding operand.
    ChainedField(String),
    Variable(String),
    Literal(Value),
    Dot,
    Open,
    Close,
    Pipe,
    Assign,
    Comma,
}

#[derive(Debug)]
enum Operand {
    Literal(Value),
    Path { from: Option<String>, fields: Vec<String> },
    Function(String),
    Group(Vec<Command>, Vec<String>),
}

enum Segment {
    Text(String),
    Action(String),
}

impl GoTemplate {
    /// Parses a template.
    ///
    /// # Errors
    /// Returns an error if the template has a syntax error or uses an unsupported action.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut segments = split_segments(text)?.into_iter();
        let (nodes, terminator) = parse_block(&mut segments)?;
        match terminator {
            None => Ok(Self {
                nodes,
                allow_missing: true,
            }),
            Some(word) => bail!("unexpected {{{{{word}}}}}"),
        }
    }

    /// Internal: sets whether a missing field is `<no value>`, which is the default, or an error.
    #[doc(hidden)]
    pub fn allow_missing(self, allow_missing: bool) -> Self {
        Self { allow_missing, ..self }
    }

    /// Executes the template on an object.
    ///
    /// # Errors
    /// Returns an error if a field or variable cannot be evaluated, or if a function call is invalid.
    pub fn text(&self, object: &Value) -> anyhow::Result<String> {
        let mut executor = Executor {
            variables: vec![("$".to_owned(), object.clone())],
            allow_missing: self.allow_missing,
            jump: None,
            out: String::new(),
        };
        executor.nodes(&self.nodes, object)?;
        if executor.jump.is_some() {
            bail!("break or continue outside of a range");
        }
        Ok(executor.out)
    }
}

/// Splits a template into text and actions, and trims whitespace next to `{{-` and `-}}`.
fn split_segments(mut text: &str) -> anyhow::Result<Vec<Segment>> {
    let mut found = Vec::new();
    let mut trim_next = false;
    while let Some(start) = text.find("{{") {
        let after = &text[start + 2..];
        let Some(end) = end_of_action(after) else {
            bail!("unclosed action")
        };
        let mut before = &text[..start];
        let mut inside = &after[..end];
        if trim_next {
            before = before.trim_start();
        }
        if let Some(rest) = inside.strip_prefix("- ") {
            before = before.trim_end();
            inside = rest;
        }
        trim_next = inside.ends_with(" -");
        inside = inside.strip_suffix(" -").unwrap_or(inside);
        found.push(Segment::Text(before.to_owned()));
        if !inside.trim_start().starts_with("/*") {
            found.push(Segment::Action(inside.trim().to_owned()));
        }
        text = &after[end + 2..];
    }
    found.push(Segment::Text(
        if trim_next { text.trim_start() } else { text }.to_owned(),
    ));
    Ok(found)
}

/// Returns the position of the first `}}` outside of quotes.
fn end_of_action(text: &str) -> Option<usize> {
    let mut quote = None;
    let mut escaped = false;
    for (at, letter) in text.char_indices() {
        match (quote, letter) {
            _ if escaped => escaped = false,
            (Some('"'), '\\') => escaped = true,
            (Some(open), _) if open == letter => quote = None,
            (Some(_), _) => {}
            (None, '"' | '`') => quote = Some(letter),
            (None, '}') if text[at..].starts_with("}}") => return Some(at),
            (None, _) => {}
        }
    }
    None
}

/// Parses nodes up to an `end` or `else` action, and returns them with that action's text.
fn parse_block(segments: &mut impl Iterator<Item = Segment>) -> anyhow::Result<(Vec<Node>, Option<String>)> {
    let mut nodes = Vec::new();
    while let Some(segment) = segments.next() {
        let inside = match segment {
            Segment::Text(text) => {
                nodes.push(Node::Text(text));
                continue;
            }
            Segment::Action(inside) => inside,
        };
        let (word, rest) = split_keyword(&inside);
        match word {
            "end" | "else" => return Ok((nodes, Some(inside))),
            "if" | "with" => nodes.push(parse_branch(word, rest, segments)?),
            "range" => {
                let mut tokens = tokenize(rest)?;
                let mut variables = Vec::new();
                if let Some(at) = tokens.iter().position(|token| *token == Token::Assign) {
                    for token in tokens.drain(..=at) {
                        match token {
                            Token::Variable(name) => variables.push(name),
                            Token::Comma | Token::Assign => {}
                            _ => bail!("range can only initialize variables"),
                        }
                    }
                }
                let over = parse_pipeline(&mut Tokens { tokens, at: 0 })?;
                let (body, terminator) = parse_block(segments)?;
                let otherwise = if terminator.as_deref() == Some("else") {
                    parse_block(segments)?.0
                } else {
                    Vec::new()
                };
                nodes.push(Node::Range {
                    variables,
                    over,
                    body,
                    otherwise,
                });
            }
            "break" => nodes.push(Node::Jump(Jump::Break)),
            "continue" => nodes.push(Node::Jump(Jump::Continue)),
            "define" | "template" | "block" => {
                bail!("this kubectl does not support {{{{{word}}}}}: use the real kubectl")
            }
            _ => nodes.push(Node::Print(parse_action(&inside)?)),
        }
    }
    Ok((nodes, None))
}

/// Splits an action after its first word, which needs no space after it, as in `range.items`.
fn split_keyword(action: &str) -> (&str, &str) {
    let end = action.find(|letter: char| !letter.is_alphanumeric() && letter != '_');
    let (word, rest) = action.split_at(end.unwrap_or(action.len()));
    (word, rest.trim_start())
}

fn parse_branch(keyword: &str, condition: &str, segments: &mut impl Iterator<Item = Segment>) -> anyhow::Result<Node> {
    let condition = parse_action(condition)?;
    let (then, terminator) = parse_block(segments)?;
    let otherwise = match terminator.as_deref().map(split_keyword) {
        None => bail!("unclosed {keyword}: {{{{end}}}} is missing"),
        Some(("end", "")) => Vec::new(),
        Some(("else", "")) => parse_block(segments)?.0,
        Some((word, rest)) => match (word, split_keyword(rest)) {
            ("else", (next @ ("if" | "with"), condition)) => vec![parse_branch(next, condition, segments)?],
            _ => bail!("unexpected {{{{{word} {rest}}}}}"),
        },
    };
    Ok(if keyword == "if" {
        Node::If(condition, then, otherwise)
    } else {
        Node::With(condition, then, otherwise)
    })
}

fn parse_action(text: &str) -> anyhow::Result<Action> {
    let mut tokens = tokenize(text)?;
    let mut variable = None;
    if let [Token::Variable(name), Token::Assign, ..] = tokens.as_slice() {
        variable = Some(name.clone());
        tokens.drain(..2);
    }
    Ok(Action {
        variable,
        pipeline: parse_pipeline(&mut Tokens { tokens, at: 0 })?,
    })
}

fn tokenize(text: &str) -> anyhow::Result<Vec<Token>> {
    let chars: Vec<char> = text.chars().collect();
    let mut found = Vec::new();
    let mut at = 0;
    let read_name = |at: &mut usize| {
        let start = *at;
        while chars
            .get(*at)
            .is_some_and(|letter| letter.is_alphanumeric() || *letter == '_')
        {
            *at += 1;
        }
        chars[start..*at].iter().collect::<String>()
    };
    while let Some(letter) = chars.get(at).copied() {
        at += 1;
        match letter {
            letter if letter.is_whitespace() => {}
            '(' => found.push(Token::Open),
            ')' => found.push(Token::Close),
            '|' => found.push(Token::Pipe),
            ',' => found.push(Token::Comma),
            '=' => found.push(Token::Assign),
            ':' if chars.get(at) == Some(&'=') => {
                at += 1;
                found.push(Token::Assign);
            }
            '.' => {
                let before = at.checked_sub(2).and_then(|before| chars.get(before)).copied();
                let field = read_name(&mut at);
                found.push(match before {
                    _ if field.is_empty() => Token::Dot,
                    Some(')' | '_' | '$') => Token::ChainedField(field),
                    Some(before) if before.is_alphanumeric() => Token::ChainedField(field),
                    _ => Token::Field(field),
                });
            }
            '$' => found.push(Token::Variable(format!("${}", read_name(&mut at)))),
            '"' | '`' => {
                let start = at - 1;
                let mut escaped = false;
                while chars.get(at).is_some_and(|other| escaped || *other != letter) {
                    escaped = !escaped && letter == '"' && chars[at] == '\\';
                    at += 1;
                }
                at += 1;
                let quoted: String = chars
                    .get(start..at)
                    .context("unterminated quoted string")?
                    .iter()
                    .collect();
                let text = if letter == '`' {
                    quoted[1..quoted.len() - 1].to_owned()
                } else {
                    serde_json::from_str(&quoted).context("invalid quoted string")?
                };
                found.push(Token::Literal(Value::String(text)));
            }
            letter if letter.is_ascii_digit() || letter == '-' => {
                let start = at - 1;
                while chars
                    .get(at)
                    .is_some_and(|letter| letter.is_ascii_digit() || *letter == '.')
                {
                    at += 1;
                }
                let number: String = chars[start..at].iter().collect();
                found.push(Token::Literal(
                    serde_json::from_str(&number).with_context(|| format!("bad number syntax: {number:?}"))?,
                ));
            }
            letter if letter.is_alphabetic() => {
                at -= 1;
                found.push(match read_name(&mut at).as_str() {
                    "true" => Token::Literal(Value::Bool(true)),
                    "false" => Token::Literal(Value::Bool(false)),
                    "nil" => Token::Literal(Value::Null),
                    word => Token::Word(word.to_owned()),
                });
            }
            other => bail!("unexpected {other:?} in action"),
        }
    }
    Ok(found)
}

struct Tokens {
    tokens: Vec<Token>,
    at: usize,
}

impl Tokens {
    fn next(&mut self) -> Option<Token> {
        let token = self.tokens.get(self.at).cloned();
        self.at += 1;
        token
    }

    /// Consumes a chain of field accesses such as `.a.b`.
    fn fields(&mut self) -> Vec<String> {
        let mut fields = Vec::new();
        while let Some(Token::ChainedField(name)) = self.tokens.get(self.at) {
            fields.push(name.clone());
            self.at += 1;
        }
        fields
    }
}

/// Parses commands up to the end of the action or a closing parenthesis.
fn parse_pipeline(tokens: &mut Tokens) -> anyhow::Result<Vec<Command>> {
    let mut commands: Vec<Command> = vec![Vec::new()];
    while let Some(token) = tokens.next() {
        let operand = match token {
            Token::Close => break,
            Token::Pipe => {
                commands.push(Vec::new());
                continue;
            }
            Token::Open => {
                let inner = parse_pipeline(tokens)?;
                Operand::Group(inner, tokens.fields())
            }
            Token::Dot => Operand::Path {
                from: None,
                fields: Vec::new(),
            },
            Token::Field(name) => {
                let mut fields = vec![name];
                fields.extend(tokens.fields());
                Operand::Path { from: None, fields }
            }
            Token::Variable(name) => Operand::Path {
                from: Some(name),
                fields: tokens.fields(),
            },
            Token::Literal(value) => Operand::Literal(value),
            Token::Word(name) => Operand::Function(name),
            Token::ChainedField(name) => bail!("unexpected <.{name}>"),
            Token::Assign | Token::Comma => bail!("unexpected assignment"),
        };
        if let Some(command) = commands.last_mut() {
            command.push(operand);
        }
    }
    if commands.iter().any(Vec::is_empty) {
        bail!("missing value for command");
    }
    Ok(commands)
}

struct Executor {
    variables: Vec<(String, Value)>,
    allow_missing: bool,
    /// The jump that the innermost `range` has yet to handle.
    jump: Option<Jump>,
    out: String,
}

impl Executor {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> anyhow::Result<()> {
        let scope = self.variables.len();
        for node in nodes {
            if self.jump.is_some() {
                break;
            }
            match node {
                Node::Jump(jump) => self.jump = Some(*jump),
                Node::Text(text) => self.out.push_str(text),
                Node::Print(action) => {
                    let value = self.action(action, dot)?;
                    if action.variable.is_none() {
                        self.out.push_str(&format_value(&value));
                    }
                }
                Node::If(condition, then, otherwise) => {
                    let chosen = if is_truthy(&self.action(condition, dot)?) {
                        then
                    } else {
                        otherwise
                    };
                    self.nodes(chosen, dot)?;
                }
                Node::With(condition, then, otherwise) => {
                    let value = self.action(condition, dot)?;
                    if is_truthy(&value) {
                        self.nodes(then, &value)?
                    } else {
                        self.nodes(otherwise, dot)?
                    }
                }
                Node::Range {
                    variables,
                    over,
                    body,
                    otherwise,
                } => {
                    let items: Vec<(Value, Value)> = match self.pipeline(over, dot)? {
                        Value::Array(list) => list
                            .into_iter()
                            .enumerate()
                            .map(|(at, item)| (Value::from(at), item))
                            .collect(),
                        Value::Object(map) => map.into_iter().map(|(key, item)| (Value::String(key), item)).collect(),
                        Value::Null => Vec::new(),
                        other => bail!("range can't iterate over {}", go_text(&other)),
                    };
                    if items.is_empty() {
                        self.nodes(otherwise, dot)?;
                    }
                    for (key, item) in items {
                        let outer_variable_count = self.variables.len();
                        match variables.as_slice() {
                            [one] => self.variables.push((one.clone(), item.clone())),
                            [first, second, ..] => {
                                self.variables.push((first.clone(), key));
                                self.variables.push((second.clone(), item.clone()));
                            }
                            [] => {}
                        }
                        self.nodes(body, &item)?;
                        self.variables.truncate(outer_variable_count);
                        if self.jump.take() == Some(Jump::Break) {
                            break;
                        }
                    }
                }
            }
        }
        // Assignments to outer variables persist, but variables declared in this block go out of scope.
        self.variables.truncate(scope.max(1));
        Ok(())
    }

    fn action(&mut self, action: &Action, dot: &Value) -> anyhow::Result<Value> {
        let value = self.pipeline(&action.pipeline, dot)?;
        if let Some(name) = &action.variable {
            match self.variables.iter_mut().rev().find(|(known, _)| known == name) {
                Some((_, slot)) => *slot = value.clone(),
                None => self.variables.push((name.clone(), value.clone())),
            }
        }
        Ok(value)
    }

    fn pipeline(&self, commands: &[Command], dot: &Value) -> anyhow::Result<Value> {
        let mut last: Option<Value> = None;
        for command in commands {
            last = Some(self.command(command, last, dot)?);
        }
        Ok(last.unwrap_or_default())
    }

    fn command(&self, command: &Command, last: Option<Value>, dot: &Value) -> anyhow::Result<Value> {
        let Some((first, rest)) = command.split_first() else {
            bail!("missing value for command")
        };
        let Operand::Function(name) = first else {
            if !rest.is_empty() || last.is_some() {
                bail!("can't give argument to non-function");
            }
            return self.operand(first, dot);
        };
        let mut arguments = Vec::new();
        for operand in rest {
            let value = self.operand(operand, dot)?;
            // These two functions evaluate only the arguments that they need.
            if matches!((name.as_str(), is_truthy(&value)), ("and", false) | ("or", true)) {
                return Ok(value);
            }
            arguments.push(value);
        }
        arguments.extend(last);
        call(name, &arguments)
    }

    fn operand(&self, operand: &Operand, dot: &Value) -> anyhow::Result<Value> {
        match operand {
            Operand::Literal(value) => Ok(value.clone()),
            Operand::Function(name) => call(name, &[]),
            Operand::Group(commands, fields) => self.follow_fields(&self.pipeline(commands, dot)?, fields),
            Operand::Path { from: None, fields } => self.follow_fields(dot, fields),
            Operand::Path {
                from: Some(name),
                fields,
            } => match self.variables.iter().rev().find(|(known, _)| known == name) {
                Some((_, value)) => self.follow_fields(value, fields),
                None => bail!("undefined variable {name:?}"),
            },
        }
    }

    fn follow_fields(&self, mut value: &Value, fields: &[String]) -> anyhow::Result<Value> {
        for field in fields {
            value = match value.get(field) {
                Some(found) => found,
                None if !value.is_object() && !value.is_null() => {
                    bail!("can't evaluate field {field} in {}", go_text(value))
                }
                None if self.allow_missing => return Ok(Value::Null),
                None => bail!("map has no entry for key {field:?}"),
            };
        }
        Ok(value.clone())
    }
}

fn format_value(value: &Value) -> String {
    if value.is_null() {
        "<no value>".to_owned()
    } else {
        go_text(value)
    }
}

fn is_truthy(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

fn compare(left: &Value, right: &Value) -> anyhow::Result<Ordering> {
    match (left, right) {
        (Value::Number(left), Value::Number(right)) => left
            .as_f64()
            .partial_cmp(&right.as_f64())
            .context("numbers that cannot be compared"),
        (Value::String(left), Value::String(right)) => Ok(left.cmp(right)),
        _ => bail!("incompatible types for comparison"),
    }
}

fn call(name: &str, arguments: &[Value]) -> anyhow::Result<Value> {
    let argument = |at: usize| {
        arguments
            .get(at)
            .with_context(|| format!("wrong number of args for {name}"))
    };
    Ok(match name {
        "not" => Value::Bool(!is_truthy(argument(0)?)),
        "and" => arguments
            .iter()
            .find(|value| !is_truthy(value))
            .or(arguments.last())
            .cloned()
            .unwrap_or_default(),
        "or" => arguments
            .iter()
            .find(|value| is_truthy(value))
            .or(arguments.last())
            .cloned()
            .unwrap_or_default(),
        "eq" => Value::Bool(arguments.iter().skip(1).any(|other| Some(other) == arguments.first())),
        "ne" => Value::Bool(argument(0)? != argument(1)?),
        "lt" => Value::Bool(compare(argument(0)?, argument(1)?)?.is_lt()),
        "le" => Value::Bool(compare(argument(0)?, argument(1)?)?.is_le()),
        "gt" => Value::Bool(compare(argument(0)?, argument(1)?)?.is_gt()),
        "ge" => Value::Bool(compare(argument(0)?, argument(1)?)?.is_ge()),
        "len" => match argument(0)? {
            Value::String(text) => Value::from(text.len()),
            Value::Array(list) => Value::from(list.len()),
            Value::Object(map) => Value::from(map.len()),
            other => bail!("len of {}", go_text(other)),
        },
        "index" => {
            let mut value = argument(0)?.clone();
            for key in &arguments[1..] {
                value = match (&value, key) {
                    (Value::Object(map), Value::String(key)) => map.get(key).cloned().unwrap_or_default(),
                    (Value::Array(list), Value::Number(at)) => {
                        let at = at.as_u64().and_then(|at| usize::try_from(at).ok());
                        at.and_then(|at| list.get(at))
                            .cloned()
                            .with_context(|| format!("index out of range: {key}"))?
                    }
                    _ => bail!("cannot index {} with {}", go_text(&value), go_text(key)),
                };
            }
            value
        }
        "exists" => {
            let mut value = argument(0)?.clone();
            let mut exists = true;
            for key in &arguments[1..] {
                let next = match (&value, key) {
                    (Value::Object(map), Value::String(key)) => map.get(key).cloned(),
                    (Value::Array(list), Value::Number(at)) => at
                        .as_u64()
                        .and_then(|at| usize::try_from(at).ok())
                        .and_then(|at| list.get(at))
                        .cloned(),
                    _ => None,
                };
                exists = next.is_some();
                value = next.unwrap_or_default();
            }
            Value::Bool(exists && !value.is_null())
        }
        "base64decode" => {
            let text = argument(0)?.as_str().unwrap_or_default();
            let bytes = base64::engine::general_purpose::STANDARD
                .decode(text)
                .context("base64 decode failed")?;
            Value::String(String::from_utf8_lossy(&bytes).into_owned())
        }
        "json" => Value::String(argument(0)?.to_string()),
        "print" => Value::String(arguments.iter().map(format_value).collect()),
        "println" => Value::String(arguments.iter().map(format_value).collect::<Vec<_>>().join(" ") + "\n"),
        "printf" => Value::String(printf(argument(0)?.as_str().unwrap_or_default(), &arguments[1..])),
        other => bail!("function {other:?} not defined"),
    })
}

/// Implements `printf` for `%s`, `%v`, `%d`, `%q` and `%t`, with optional widths.
fn printf(format: &str, arguments: &[Value]) -> String {
    let mut out = String::new();
    let mut values = arguments.iter();
    let mut chars = format.chars().peekable();
    while let Some(letter) = chars.next() {
        if letter != '%' {
            out.push(letter);
            continue;
        }
        let mut width = String::new();
        while chars
            .peek()
            .is_some_and(|letter| letter.is_ascii_digit() || *letter == '-')
        {
            width.extend(chars.next());
        }
        let text = match chars.next() {
            Some('%') => "%".to_owned(),
            Some('q') => values
                .next()
                .map(|value| format!("{:?}", go_text(value)))
                .unwrap_or_default(),
            Some(verb) => values.next().map_or_else(|| format!("%!{verb}(MISSING)"), go_text),
            None => "%!(NOVERB)".to_owned(),
        };
        let size = width.trim_start_matches('-').parse().unwrap_or(0);
        out.push_str(&if width.starts_with('-') {
            format!("{text:<size$}")
        } else {
            format!("{text:>size$}")
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn check(template: &str, expected: &str) {
        let object = json!({"kind": "List", "n": 2, "items": [{"metadata": {"name": "a", "labels": {"x": "1"}}, "data": {"k": "aGk="}}, {"metadata": {"name": "b"}}]});
        let text = GoTemplate::parse(template).and_then(|parsed| parsed.text(&object));
        assert_eq!(text.expect(template), expected, "{template}");
    }

    #[test]
    fn fields_ranges_and_conditions() {
        check(
            "{{.kind}} {{.nothing}} {{.nothing.at.all}}",
            "List <no value> <no value>",
        );
        check("{{range .items}}{{.metadata.name}}{{\"\\n\"}}{{end}}", "a\nb\n");
        check(
            "{{range $i, $e := .items}}{{$i}}={{$e.metadata.name}};{{end}}",
            "0=a;1=b;",
        );
        check(
            "{{range .items}}{{if .metadata.labels}}yes{{else}}no{{end}} {{end}}",
            "yes no ",
        );
        check("{{range .nothing}}x{{else}}none{{end}}", "none");
        check("{{with .nothing}}x{{else if .kind}}y{{end}}", "y");
        check("{{range .items}} {{- .metadata.name -}} {{end}}", "ab");
        check("{{/* nothing */}}{{`}}`}}", "}}");
    }

    #[test]
    fn pipelines_variables_and_functions() {
        check("{{len .items}} {{index .items 1 \"metadata\" \"name\"}}", "2 b");
        check("{{(index .items 0).data.k | base64decode}}", "hi");
        check("{{if and (eq .kind \"List\") (gt .n 1)}}many{{end}}", "many");
        check("{{$x := .kind}}{{$x}}{{$x = \"y\"}}{{$x}}", "Listy");
        check("{{printf \"%-4s|%3d|%q\" .kind .n \"z\"}}", "List|  2|\"z\"");
        check(
            "{{exists .items 0 \"metadata\"}}{{exists . \"nothing\"}}{{not true}}",
            "truefalsefalse",
        );
        check(
            "{{range $k, $v := (index .items 0).metadata}}{{$k}} {{end}}",
            "labels name ",
        );
    }

    #[test]
    fn keywords_need_no_space_and_evaluation_can_stop_early() {
        check(
            "{{range.items}}{{if.data}}{{continue}}{{end}}{{.metadata.name}}{{end}}",
            "b",
        );
        check("{{range(.items)}}{{.metadata.name}}{{break}}x{{end}}!", "a!");
        check("{{with.nothing}}{{else with.kind}}{{.}}{{end}}", "List");
        check("{{if and .nothing (len .nothing)}}x{{end}}", "");
    }

    #[test]
    fn a_missing_key_can_be_an_error() {
        let strict = GoTemplate::parse("{{.a}}").unwrap().allow_missing(false);
        assert!(strict.text(&json!({})).is_err() && strict.text(&json!({"a": null})).is_ok());
    }

    #[test]
    fn invalid_templates_are_errors() {
        for template in [
            "{{.a",
            "{{if .a}}",
            "{{end}}",
            "{{template \"x\"}}",
            "{{|}}",
            "{{\"open}}",
        ] {
            assert!(GoTemplate::parse(template).is_err(), "{template}");
        }
        for template in ["{{.a.b}}", "{{nope .}}", "{{$x}}", "{{range 5}}{{end}}"] {
            assert!(
                GoTemplate::parse(template)
                    .expect(template)
                    .text(&json!({"a": 1}))
                    .is_err(),
                "{template}"
            );
        }
    }
}
