//! The lexer. Token positions count code points.

use crate::issue::Issue;
use crate::literal;
use crate::value::Value;

/// A word.
#[derive(Clone, Debug)]
pub(crate) enum Token {
    /// Names and the words that are kept for later versions of the language.
    Name(String),
    Literal(Value),
    /// Operators and brackets, and `in`.
    Sign(&'static str),
    End,
}

impl Token {
    pub fn is(&self, sign: &str) -> bool {
        matches!(self, Self::Sign(own) if *own == sign)
    }
}

/// A token and its source position.
#[derive(Clone, Debug)]
pub(crate) struct Word {
    pub token: Token,
    pub at: usize,
    /// As written, for errors.
    pub text: String,
}

/// Longer signs first.
const SIGNS: &[&str] = &[
    "==", "!=", "<=", ">=", "&&", "||", "<", ">", "+", "-", "*", "/", "%", "!", "?", ":", ".", ",", "(", ")",
    "[", "]", "{", "}",
];

/// Splits the text into words; the last is `End`.
pub(crate) fn words(text: &str) -> Result<Vec<Word>, Issue> {
    let chars: Vec<char> = text.chars().collect();
    let mut words = Vec::new();
    let mut at = 0;
    while let Some(start) = skip_blank(&chars, at) {
        let (token, end) = word(&chars, start)?;
        words.push(Word {
            token,
            at: start,
            text: chars[start..end].iter().collect(),
        });
        at = end;
    }
    words.push(Word {
        token: Token::End,
        at: chars.len(),
        text: "<EOF>".to_owned(),
    });
    Ok(words)
}

/// The next place that is neither blank nor comment.
fn skip_blank(chars: &[char], mut at: usize) -> Option<usize> {
    loop {
        match chars.get(at)? {
            ' ' | '\t' | '\r' | '\n' | '\u{c}' => at += 1,
            '/' if chars.get(at + 1) == Some(&'/') => {
                at += chars[at..]
                    .iter()
                    .position(|c| *c == '\n')
                    .unwrap_or(chars.len() - at);
            }
            _ => return Some(at),
        }
    }
}

fn word(chars: &[char], start: usize) -> Result<(Token, usize), Issue> {
    let first = chars[start];
    let next = chars.get(start + 1).copied().unwrap_or(' ');
    if first.is_ascii_digit() || (first == '.' && next.is_ascii_digit()) {
        let (value, end) = literal::number(chars, start)?;
        return Ok((Token::Literal(value), end));
    }
    if let Some((value, end)) = literal::quoted(chars, start)? {
        return Ok((Token::Literal(value), end));
    }
    if first.is_ascii_alphabetic() || first == '_' {
        let rest = chars[start..].iter();
        let length = rest
            .take_while(|c| c.is_ascii_alphanumeric() || **c == '_')
            .count();
        let name: String = chars[start..start + length].iter().collect();
        let token = match name.as_str() {
            "true" => Token::Literal(Value::Bool(true)),
            "false" => Token::Literal(Value::Bool(false)),
            "null" => Token::Literal(Value::Null),
            "in" => Token::Sign("in"),
            _ => Token::Name(name),
        };
        return Ok((token, start + length));
    }
    let sign = SIGNS.iter().find(|sign| {
        let mut own = sign.chars().zip(&chars[start..]);
        chars.len() - start >= sign.len() && own.all(|(a, b)| a == *b)
    });
    match sign {
        Some(sign) => Ok((Token::Sign(sign), start + sign.len())),
        None => Err(Issue::new(
            start,
            format!("Syntax error: token recognition error at: '{first}'"),
        )),
    }
}
