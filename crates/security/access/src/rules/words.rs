//! Splits a line of a rules file into words, with support for quotes and lists.

/// Separators between the items of a list.
const SEPARATORS: [char; 2] = [',', ';'];
/// Typographic quotes, and characters that look like quotes.
const OTHER_QUOTES: [char; 10] = ['“', '”', '„', '‘', '’', '‚', '«', '»', '`', '´'];

/// White space, including that of web pages and word processors.
const BLANKS: [char; 4] = [' ', '\t', '\u{a0}', '\u{202f}'];
/// Invisible characters. A name with one of them would match no client.
const HIDDEN: [char; 4] = ['\u{ad}', '\u{200b}', '\u{2060}', '\u{feff}'];

/// A word without its quotes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Word {
    pub(super) text: String,
    /// Positions in `text` of separators outside quotes.
    separators: Vec<usize>,
    /// Whether a part of the word is in quotes.
    pub(super) is_quoted: bool,
}

impl Word {
    /// The items of a list, separated outside quotes. Empty if the word is not a list.
    pub(super) fn items(&self) -> Vec<&str> {
        if self.separators.is_empty() {
            return Vec::new();
        }
        let ends = self.separators.iter().copied().chain([self.text.len()]);
        let mut start = 0;
        let items = ends.map(|end| {
            let item = &self.text[start..end];
            start = end + 1;
            item.trim()
        });
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Like `items`, but separators inside quotes count as well.
    pub(super) fn possible_items(&self) -> Vec<&str> {
        if !self.text.contains(SEPARATORS) {
            return Vec::new();
        }
        let items = self.text.split(SEPARATORS).map(str::trim);
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Whether a list continues with the next word, as in `anna, dora`.
    pub(super) fn list_continues(&self, next: &Self) -> bool {
        let last = self.separators.last().map(|at| at + 1);
        last == Some(self.text.len()) || next.separators.first() == Some(&0)
    }

    /// Appends the next word to a list.
    pub(super) fn append(&mut self, next: &Self) {
        self.text.push(' ');
        let start = self.text.len();
        self.text.push_str(&next.text);
        self.is_quoted |= next.is_quoted;
        self.separators
            .extend(next.separators.iter().map(|at| start + at));
    }
}

/// Splits a line at white space. In double or single quotes, white space and separators are part of
/// the word. An apostrophe inside a name is kept: `o'neil`.
pub(super) fn words(line: &str) -> Result<Vec<Word>, String> {
    let mut words = Vec::new();
    let mut word: Option<Word> = None;
    let mut quote = None;
    let mut previous = ' ';
    for character in line.chars() {
        let begins_value = previous == '=' || BLANKS.contains(&previous) || SEPARATORS.contains(&previous);
        if (character.is_control() && character != '\t') || HIDDEN.contains(&character) {
            return Err(format!(
                "invisible character U+{:04X}: delete it",
                u32::from(character)
            ));
        }
        match (quote, character) {
            (Some(open), _) if character == open => quote = None,
            (None, '"') => quote = Some(character),
            (None, '\'') if begins_value => quote = Some(character),
            (None, _) if BLANKS.contains(&character) => words.extend(word.take()),
            (None, _) if begins_value && OTHER_QUOTES.contains(&character) => {
                return Err(format!("`{character}` is not a quote here: use double quotes"));
            }
            _ => {
                let word = word.get_or_insert_default();
                if quote.is_none() && SEPARATORS.contains(&character) {
                    word.separators.push(word.text.len());
                }
                word.text.push(character);
            }
        }
        if quote.is_some() {
            // A word in quotes may be empty.
            word.get_or_insert_default().is_quoted = true;
        }
        previous = character;
    }
    match quote {
        Some('"') => Err("unclosed double quote".to_owned()),
        Some(_) => Err("unclosed single quote: put a name that begins with one in double quotes".to_owned()),
        None => {
            words.extend(word);
            Ok(words)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(line: &str) -> Vec<String> {
        words(line).unwrap().into_iter().map(|word| word.text).collect()
    }

    #[test]
    fn quotes_keep_blanks_and_are_removed() {
        for quote in ['"', '\''] {
            let line = "a ~b c~  d=~e f~ ~~ x,~y~".replace('~', &quote.to_string());
            assert_eq!(texts(&line), ["a", "b c", "d=e f", "", "x,y"], "{line}");
        }
        assert_eq!(texts("o'neil \"'tis\" '\"'"), ["o'neil", "'tis", "\""]);
        for line in ["\"a", "a 'b", "user=“bob”", "‘bob’", "user=`bob`"] {
            assert!(words(line).is_err(), "{line}");
        }
    }

    #[test]
    fn all_white_space_separates_words_and_invisible_characters_are_refused() {
        assert_eq!(
            texts("a\u{a0}b\t \u{202f}c \"d\u{a0}e\""),
            ["a", "b", "c", "d\u{a0}e"]
        );
        for hidden in ['\0', '\u{1b}', '\u{7f}', '\u{ad}', '\u{200b}', '\u{feff}'] {
            let error = words(&format!("user=bob{hidden}")).unwrap_err();
            assert!(error.contains("U+"), "{error}");
        }
    }

    #[test]
    fn lists_are_split_at_separators_outside_quotes() {
        let word = |line: &str| {
            let words = words(line).unwrap();
            let mut words = words.into_iter();
            let mut list = words.next().unwrap();
            for next in words {
                assert!(list.list_continues(&next), "{line}");
                list.append(&next);
            }
            list
        };
        for line in [
            "a,b,c",
            "a, b, c",
            "a ,b ,c",
            "a , b , c",
            "a; b;c;",
            ",a,,b,c",
            "'a',\"b\", c",
        ] {
            assert_eq!(word(line).items(), ["a", "b", "c"], "{line}");
        }
        let quoted = word("\"a, b\"");
        assert_eq!(
            (quoted.items(), quoted.possible_items()),
            (vec![], vec!["a", "b"])
        );
        assert_eq!(word("\"a,b\",c").items(), ["a,b", "c"]);
        assert_eq!(word("abc").possible_items(), [""; 0]);
    }
}
