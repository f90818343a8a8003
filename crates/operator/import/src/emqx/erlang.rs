//! Parses files of Erlang terms, each followed by a full stop, such as `acl.conf`.
//!
//! The crate `erl_parse` is not used: it parses source code, not files of terms.

use std::iter::Peekable;
use std::str::Chars;

/// An Erlang value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Term {
    /// An atom or a number.
    Atom(String),
    Text(String),
    Tuple(Vec<Term>),
    List(Vec<Term>),
}

/// Maximum nesting depth. Protects the stack from malformed files.
const DEPTH_MAX: usize = 64;

struct Reader<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
}

/// Parses a file. Returns each term with the number of its first line.
///
/// # Errors
/// Returns the line number and the problem.
pub(super) fn read(text: &str) -> Result<Vec<(usize, Term)>, (usize, String)> {
    let mut reader = Reader {
        rest: text.chars().peekable(),
        line: 1,
    };
    let mut terms = Vec::new();
    loop {
        reader.space();
        if reader.rest.peek().is_none() {
            return Ok(terms);
        }
        let line = reader.line;
        let term = reader.term(0).map_err(|problem| (reader.line, problem))?;
        reader.space();
        match reader.next() {
            Some('.') => terms.push((line, term)),
            _ => return Err((reader.line, "missing full stop after the rule".to_owned())),
        }
    }
}

impl Reader<'_> {
    fn next(&mut self) -> Option<char> {
        let next = self.rest.next();
        self.line += usize::from(next == Some('\n'));
        next
    }

    /// Skips blanks and comments.
    fn space(&mut self) {
        while let Some(next) = self.rest.peek().copied() {
            match next {
                '%' => while self.next().is_some_and(|next| next != '\n') {},
                next if next.is_whitespace() => {
                    self.next();
                }
                _ => return,
            }
        }
    }

    fn term(&mut self, depth: usize) -> Result<Term, String> {
        if depth > DEPTH_MAX {
            return Err(format!("nested more than {DEPTH_MAX} levels deep"));
        }
        match self.next().ok_or("the file ends in the middle of a rule")? {
            '{' => self.items('}', depth).map(Term::Tuple),
            '[' => self.items(']', depth).map(Term::List),
            '"' => self.quoted('"').map(Term::Text),
            '\'' => self.quoted('\'').map(Term::Atom),
            '<' => {
                // <<"text">>
                let is_opened = self.next() == Some('<') && self.next() == Some('"');
                let text = self.quoted('"')?;
                while self.rest.next_if(|next| *next != '>' && *next != '\n').is_some() {}
                if is_opened && self.next() == Some('>') && self.next() == Some('>') {
                    Ok(Term::Text(text))
                } else {
                    Err("invalid text: write \"text\"".to_owned())
                }
            }
            first if first.is_alphanumeric() => {
                let mut word = String::from(first);
                while let Some(next) = self
                    .rest
                    .next_if(|next| next.is_alphanumeric() || "_@".contains(*next))
                {
                    word.push(next);
                }
                Ok(Term::Atom(word))
            }
            '#' => Err("unexpected `#`: begin comments with `%`, and put topics in quotes".to_owned()),
            other => Err(format!(
                "unexpected `{other}`: write rules such as `{{allow, all, publish, [\"a/#\"]}}.`"
            )),
        }
    }

    fn items(&mut self, end: char, depth: usize) -> Result<Vec<Term>, String> {
        let mut items = Vec::new();
        loop {
            self.space();
            if self.rest.next_if_eq(&end).is_some() {
                return Ok(items);
            }
            items.push(self.term(depth + 1)?);
            self.space();
            match self.next() {
                Some(',') => {}
                Some(next) if next == end => return Ok(items),
                _ => return Err(format!("missing comma or `{end}`")),
            }
        }
    }

    /// Reads a quoted text behind its opening quote.
    fn quoted(&mut self, end: char) -> Result<String, String> {
        let mut text = String::new();
        loop {
            match self.next() {
                Some('\\') => match self.next() {
                    Some(next) if next.is_alphanumeric() => {
                        return Err(format!("the escape `\\{next}` is not supported"));
                    }
                    next => text.extend(next),
                },
                Some(next) if next == end => return Ok(text),
                Some('\n') | None => return Err(format!("missing closing `{end}`")),
                Some(next) => text.push(next),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_read_with_their_lines() {
        let text = "%% all\n{allow, {username, {re, \"^a$\"}}, all, [\"b/#\", {eq, <<\"#\">>}]}.\n\n{deny,\n all}. % end";
        let terms = read(text).unwrap();
        assert_eq!(terms.iter().map(|(line, _)| *line).collect::<Vec<_>>(), [2, 4]);
        let atom = |text: &str| Term::Atom(text.to_owned());
        assert_eq!(terms[1].1, Term::Tuple(vec![atom("deny"), atom("all")]));
        let Term::Tuple(first) = &terms[0].1 else {
            panic!("{terms:?}")
        };
        let eq = Term::Tuple(vec![atom("eq"), Term::Text("#".to_owned())]);
        assert_eq!(first[3], Term::List(vec![Term::Text("b/#".to_owned()), eq]));
    }

    #[test]
    fn syntax_errors_are_reported_with_their_line() {
        for (text, line) in [
            ("{allow, all}\n{deny, all}.", 2),
            ("\n{allow all}.", 2),
            ("{a, \"b}.\n", 2),
            ("{a", 1),
        ] {
            assert_eq!(read(text).unwrap_err().0, line, "{text}");
        }
        assert!(read("# rules").unwrap_err().1.contains("comments with `%`"));
        assert!(read(&"{".repeat(10_000)).is_err());
    }
}
