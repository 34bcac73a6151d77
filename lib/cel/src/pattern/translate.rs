//! Parses Go's regular expression syntax and writes the equivalent pattern for the `regex` crate.

use super::PatternError;

/// Go's limit on a repeat count, and on the product of nested counts.
const REPEAT_MAX: u32 = 1000;
const EMPTY_CLASS: &str = "[a&&b]";
const POSIX_CLASSES: &[&str] = &[
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct", "space",
    "upper", "word", "xdigit",
];
const BAD_RANGE: &str = "invalid character class range";

type Parsed<T> = Result<T, PatternError>;

/// With `ascii_only`, Unicode classes are reduced to their ASCII members.
pub(super) fn translate(pattern: &str, ascii_only: bool) -> Parsed<String> {
    let mut translator = Translator {
        pattern,
        rest: pattern,
        ascii_only,
        out: String::with_capacity(pattern.len()),
        outer_repeats: Vec::new(),
        group_repeats: 1,
        operand_repeats: None,
        last_repetition: None,
    };
    while !translator.rest.is_empty() {
        translator.token()?;
    }
    match translator.outer_repeats.is_empty() {
        true => Ok(translator.out),
        false => Err(PatternError::new("missing closing )", pattern)),
    }
}

struct Translator<'a> {
    pattern: &'a str,
    rest: &'a str,
    ascii_only: bool,
    out: String,
    /// `group_repeats` of each enclosing group.
    outer_repeats: Vec<u32>,
    /// The largest product of nested repeat counts in the current group.
    group_repeats: u32,
    /// That product for the operand a repetition would apply to, if there is one.
    operand_repeats: Option<u32>,
    /// Where the previous token started, if it was a repetition.
    last_repetition: Option<&'a str>,
}

impl<'a> Translator<'a> {
    fn next(&mut self) -> Option<char> {
        let letter = self.rest.chars().next()?;
        self.rest = &self.rest[letter.len_utf8()..];
        Some(letter)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest
            .strip_prefix(prefix)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn since(&self, start: &'a str) -> &'a str {
        &start[..start.len() - self.rest.len()]
    }

    fn operand(&mut self, text: &str) {
        self.out.push_str(text);
        self.operand_repeats = Some(1);
    }

    fn token(&mut self) -> Parsed<()> {
        let start = self.rest;
        let previous = self.last_repetition.take();
        if let Some(class) = self.class_escape()? {
            self.operand(&class);
            return Ok(());
        }
        match self.next().unwrap_or_default() {
            '(' => self.open_group(start)?,
            ')' => {
                let outer = self.outer_repeats.pop();
                let outer = outer.ok_or_else(|| PatternError::new("unexpected )", self.pattern))?;
                self.out.push(')');
                self.operand_repeats = Some(self.group_repeats);
                self.group_repeats = self.group_repeats.max(outer);
            }
            '|' => {
                self.out.push('|');
                self.operand_repeats = None;
            }
            '^' | '$' | '.' => self.operand(self.since(start)),
            '[' => self.class(start)?,
            '*' | '+' | '?' => self.repetition(start, previous, 1)?,
            '{' => match self.repeat_counts() {
                Some((min, max)) if min > max || max > REPEAT_MAX => {
                    return Err(PatternError::new("invalid repeat count", self.since(start)));
                }
                Some((_, max)) => self.repetition(start, previous, max)?,
                None => self.operand(r"\{"),
            },
            '\\' => self.escape(start)?,
            letter => self.operand(&literal(letter.into())),
        }
        Ok(())
    }

    /// Consumes `2}`, `2,}` or `2,3}`. Any other brace is a literal.
    fn repeat_counts(&mut self) -> Option<(u32, u32)> {
        let end = self.rest.find(|c: char| !c.is_ascii_digit() && c != ',')?;
        let (inside, rest) = (&self.rest[..end], self.rest[end..].strip_prefix('}')?);
        let number = |text: &str| {
            let valid = !text.is_empty() && !text.contains(',') && (text == "0" || !text.starts_with('0'));
            valid.then(|| text.parse().unwrap_or(u32::MAX))
        };
        let (min, max) = inside.split_once(',').unwrap_or((inside, ""));
        let counts = (number(min)?, number(if max.is_empty() { min } else { max })?);
        self.rest = rest;
        Some(counts)
    }

    fn repetition(&mut self, start: &'a str, previous: Option<&'a str>, count: u32) -> Parsed<()> {
        self.eat("?");
        if let Some(previous) = previous {
            return Err(PatternError::new(
                "invalid nested repetition operator",
                self.since(previous),
            ));
        }
        let text = self.since(start);
        let missing = || PatternError::new("missing argument to repetition operator", text);
        let repeats = self.operand_repeats.ok_or_else(missing)? * count.max(1);
        if repeats > REPEAT_MAX {
            return Err(PatternError::new("invalid repeat count", text));
        }
        self.group_repeats = self.group_repeats.max(repeats);
        self.last_repetition = Some(start);
        self.out.push_str(text);
        Ok(())
    }

    /// Nothing reads captures, so every group becomes non-capturing.
    fn open_group(&mut self, start: &'a str) -> Parsed<()> {
        let mut flags = String::new();
        self.operand_repeats = None;
        if self.eat("?P<") || self.eat("?<") {
            let (name, rest) = self.rest.split_once('>').unwrap_or_default();
            self.rest = rest;
            if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
                return Err(PatternError::new("invalid named capture", self.since(start)));
            }
        } else if self.eat("?") {
            flags = self.flags(start)?;
            if self.since(start).ends_with(')') {
                if !flags.is_empty() {
                    self.out.push_str(&format!("(?{flags})"));
                }
                return Ok(());
            }
        }
        self.out.push_str(&format!("(?{flags}:"));
        self.outer_repeats
            .push(std::mem::replace(&mut self.group_repeats, 1));
        Ok(())
    }

    /// Consumes flags and the closing `:` or `)`. Go allows a flag to repeat; the last one wins.
    fn flags(&mut self, start: &'a str) -> Parsed<String> {
        let mut flags = String::new();
        loop {
            match self.next() {
                Some(flag @ ('i' | 'm' | 's' | 'U')) => {
                    flags.retain(|other| other != flag);
                    flags.push(flag);
                }
                Some('-') if !flags.contains('-') => flags.push('-'),
                Some(':' | ')') if !flags.ends_with('-') => return Ok(flags),
                _ => {
                    return Err(PatternError::new(
                        "invalid or unsupported Perl syntax",
                        self.since(start),
                    ));
                }
            }
        }
    }

    fn escape(&mut self, start: &'a str) -> Parsed<()> {
        if self.eat("Q") {
            let (quoted, rest) = self.rest.split_once(r"\E").unwrap_or((self.rest, ""));
            self.rest = rest;
            quoted
                .chars()
                .for_each(|letter| self.operand(&literal(letter.into())));
        } else if ["A", "z", "b", "B"].iter().any(|name| self.eat(name)) {
            self.operand(&format!("(?-u:{})", self.since(start)));
        } else {
            let code = self.escaped_code_point(start)?;
            self.operand(&literal(code));
        }
        Ok(())
    }

    /// Consumes what follows a backslash.
    fn escaped_code_point(&mut self, start: &'a str) -> Parsed<u32> {
        let octal = |text: &str| text.chars().next().and_then(|digit| digit.to_digit(8));
        let code = match self.next() {
            None => return Err(PatternError::new("trailing backslash at end of expression", "")),
            Some(first @ '0'..='7') if first == '0' || octal(self.rest).is_some() => {
                let mut code = u32::from(first) - u32::from('0');
                for _ in 0..2 {
                    let Some(digit) = octal(self.rest) else { break };
                    code = code * 8 + digit;
                    self.next();
                }
                Some(code)
            }
            Some('x') => self.hexadecimal(),
            Some('a') => Some(0x07),
            Some('t') => Some(0x09),
            Some('n') => Some(0x0a),
            Some('v') => Some(0x0b),
            Some('f') => Some(0x0c),
            Some('r') => Some(0x0d),
            Some(other) => (other.is_ascii() && !other.is_ascii_alphanumeric()).then_some(other.into()),
        };
        code.ok_or_else(|| PatternError::new("invalid escape sequence", self.since(start)))
    }

    fn hexadecimal(&mut self) -> Option<u32> {
        if !self.eat("{") {
            let (high, low) = (self.next()?, self.next()?);
            return Some(high.to_digit(16)? * 16 + low.to_digit(16)?);
        }
        let mut code = self.next()?.to_digit(16)?;
        while !self.eat("}") {
            code =
                Some(code * 16 + self.next()?.to_digit(16)?).filter(|code| *code <= u32::from(char::MAX))?;
        }
        Some(code)
    }

    /// Consumes `\d`, `\pL` and the like. Go's digit, word and space classes are ASCII.
    fn class_escape(&mut self) -> Parsed<Option<String>> {
        let class = match self.rest.get(..2) {
            Some(r"\d") => "[0-9]",
            Some(r"\D") => "[^0-9]",
            Some(r"\w") => "[_0-9A-Za-z]",
            Some(r"\W") => "[^_0-9A-Za-z]",
            Some(r"\s") => r"[ \t\n\f\r]",
            Some(r"\S") => r"[^ \t\n\f\r]",
            Some(r"\p" | r"\P") => return self.unicode_class().map(Some),
            _ => return Ok(None),
        };
        self.rest = &self.rest[2..];
        Ok(Some(class.to_owned()))
    }

    fn unicode_class(&mut self) -> Parsed<String> {
        let start = self.rest;
        let name;
        (name, self.rest) = match start[2..].strip_prefix('{') {
            Some(braced) => braced.split_once('}').unwrap_or_default(),
            None => start[2..].split_at(start[2..].chars().next().map_or(0, char::len_utf8)),
        };
        let negated = start.starts_with(r"\P") != name.starts_with('^');
        let name = name.strip_prefix('^').unwrap_or(name);
        let mut candidates = ["gc", "sc"]
            .into_iter()
            .map(|property| format!(r"\p{{{property}={name}}}"));
        let class = match name {
            "Cs" => Some(EMPTY_CLASS.to_owned()),
            _ => candidates.find(|class| regex_syntax::parse(class).is_ok()),
        };
        let class = class.ok_or_else(|| PatternError::new(BAD_RANGE, self.since(start)))?;
        let caret = if negated { "^" } else { "" };
        let restriction = if self.ascii_only { "&&[:ascii:]" } else { "" };
        Ok(format!("[{caret}{class}{restriction}]"))
    }

    fn posix_class(&mut self) -> Parsed<Option<&'a str>> {
        let start = self.rest;
        let Some((name, rest)) = start.strip_prefix("[:").and_then(|text| text.split_once(":]")) else {
            return Ok(None);
        };
        self.rest = rest;
        match POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
            true => Ok(Some(self.since(start))),
            false => Err(PatternError::new(BAD_RANGE, self.since(start))),
        }
    }

    fn class(&mut self, start: &'a str) -> Parsed<()> {
        let caret = if self.eat("^") { "^" } else { "" };
        let mut members = String::new();
        // A `]` in first position is a literal.
        while members.is_empty() || !self.eat("]") {
            if let Some(class) = self.posix_class()? {
                members.push_str(class);
            } else if let Some(class) = self.class_escape()? {
                members.push_str(&class);
            } else {
                members.push_str(&self.class_range(start)?);
            }
        }
        self.operand(&format!("[{caret}{members}]"));
        Ok(())
    }

    fn class_range(&mut self, class: &'a str) -> Parsed<String> {
        let start = self.rest;
        let low = self.class_member(class)?;
        if self.rest.starts_with("-]") || !self.eat("-") {
            return Ok(literal(low));
        }
        let high = self.class_member(class)?;
        if high < low {
            return Err(PatternError::new(BAD_RANGE, self.since(start)));
        }
        // Go accepts surrogates as bounds, although no string contains one.
        let low = char::from_u32(low).unwrap_or('\u{e000}');
        let high = char::from_u32(high).unwrap_or('\u{d7ff}');
        Ok(match low <= high {
            true => format!("{}-{}", literal(low.into()), literal(high.into())),
            false => EMPTY_CLASS.to_owned(),
        })
    }

    fn class_member(&mut self, class: &'a str) -> Parsed<u32> {
        let start = self.rest;
        match self.next() {
            None => Err(PatternError::new("missing closing ]", class)),
            Some('\\') => self.escaped_code_point(start),
            Some(letter) => Ok(letter.into()),
        }
    }
}

fn literal(code: u32) -> String {
    match char::from_u32(code) {
        Some(letter) if letter.is_ascii_alphanumeric() => letter.to_string(),
        Some(_) => format!(r"\x{{{code:x}}}"),
        None => EMPTY_CLASS.to_owned(),
    }
}
