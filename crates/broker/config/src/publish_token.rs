//! API tokens that may only publish. Each is written as the token followed by its topic filters.

use access::secret_text::split_name;
use mqtt_topic::TopicFilter;

use super::Token;

/// A token and the topics that it may publish to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishToken {
    /// The token.
    pub token: Token,
    /// Filters of the topics that the token may publish to. Never empty.
    pub filters: Vec<TopicFilter>,
}

impl PublishToken {
    /// Parses `TOKEN FILTER...`. A filter with blanks or commas stands in double quotes. The error
    /// never contains the line, in which any word may be a secret.
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim();
        let (_, unnamed) = split_name(line);
        let rest = unnamed.trim_start_matches(|letter: char| !letter.is_whitespace());
        let token = Token::parse(&line[..line.len() - rest.len()])?;
        if rest.matches('"').count() % 2 == 1 {
            return Err("missing closing double quote".to_owned());
        }
        let mut words = Vec::new();
        for (index, piece) in rest.split('"').enumerate() {
            match index % 2 {
                0 => words.extend(piece.split([' ', '\t', ',']).filter(|word| !word.is_empty())),
                _ => words.push(piece),
            }
        }
        if words.is_empty() {
            return Err(
                "has no topic filter: write `TOKEN commands/#`, or `TOKEN #` for all topics".to_owned(),
            );
        }
        let tenant = token.tenant()?;
        let is_foreign =
            |word: &&str| *word != "#" && tenant.as_ref().is_some_and(|space| !space.contains(word));
        if words.iter().any(is_foreign) {
            return Err("has a filter outside of its tenant: begin it with the tenant's name".to_owned());
        }
        // A comment behind the filters must not permit all topics.
        if words.len() > 1 && words.iter().any(|word| word.starts_with('#')) {
            return Err(
                "`#` permits all topics and has to stand alone: put comments on lines of their own"
                    .to_owned(),
            );
        }
        let parse = |(word, number): (&str, usize)| {
            TopicFilter::parse(word.into()).map_err(|error| format!("topic filter {number}: {error}"))
        };
        let filters = words.into_iter().zip(1..).map(parse).collect::<Result<_, _>>()?;
        Ok(Self { token, filters })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn filters_are_separated_by_blanks_or_commas() {
        let parsed = PublishToken::parse(&format!("{TOKEN}\ta/#, b/+  \"c d,e\"")).unwrap();
        let filters: Vec<&str> = parsed.filters.iter().map(TopicFilter::as_str).collect();
        assert_eq!(
            (parsed.token.secret(), filters),
            (TOKEN, vec!["a/#", "b/+", "c d,e"])
        );
    }

    #[test]
    fn mistakes_are_refused_without_revealing_the_token() {
        for (rest, expected) in [
            ("", "has no topic filter"),
            ("a/# # billing", "stand alone"),
            ("# billing", "stand alone"),
            ("a a/#/b", "topic filter 2"),
            ("\"a b", "closing double quote"),
        ] {
            let error = PublishToken::parse(&format!("{TOKEN} {rest}")).unwrap_err();
            assert!(error.contains(expected) && !error.contains(TOKEN), "{error}");
        }
    }
}
