//! Topic filters with placeholders for a client's names, such as `devices/${client}/#`.
//!
//! A name stays within its topic level. It cannot add levels or wildcards, and cannot reach topics
//! that begin with `$`.

use bytestring::ByteString;
use claim_values::{ClaimValues, fits_level};
use mqtt_topic::TopicFilter;

use super::Effect;
use super::lookup::{Lookup, Lookups, Place};
use crate::Principal;

/// Maximum number of filters that one template gives for the claims of a token. Longer lists are
/// looked up.
const FILTERS_MAX: usize = 256;

/// One value for each claim that has several, by name.
type Choice<'a> = Vec<(&'a str, &'a str)>;

/// A topic filter with or without placeholders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Template {
    Fixed(TopicFilter),
    /// Topic levels, each consisting of parts.
    Places(Vec<Vec<Part>>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Part {
    Text(String),
    User,
    Client,
    CommonName,
    Claim(String),
}

/// The syntax of placeholders.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Style {
    /// `${user}`, `${client}`, `${cn}`, `${claim.NAME}`, `%u` and `%c`, and EMQX's `${username}`,
    /// `${clientid}` and `${client_attrs.NAME}`.
    Own,
    /// Only `%u` and `%c`, as in `pattern` lines of mosquitto.
    Mosquitto,
    /// No placeholders, as in `topic` lines of mosquitto.
    Literal,
}

/// The result of filling in a topic level.
enum Filled {
    Text(String),
    /// The level has a stored claim, or a long list.
    Lookup(Lookup),
    /// The client does not have the name.
    Missing,
    /// The name contains a character that a topic level cannot have, or the level has two lists.
    Unfit,
}

impl Template {
    pub(super) fn parse(text: &str, style: Style) -> Result<Self, String> {
        let mut levels = Vec::new();
        // Names of claims may contain a slash, as in OpenID Connect. So placeholders are found
        // before topic levels.
        let mut level = Vec::new();
        for part in parts(text, style)? {
            let Part::Text(text) = part else {
                level.push(part);
                continue;
            };
            let mut pieces = text.split('/');
            level.extend(pieces.next().filter(|piece| !piece.is_empty()).map(text_part));
            for piece in pieces {
                levels.push(std::mem::take(&mut level));
                level.extend(Some(piece).filter(|piece| !piece.is_empty()).map(text_part));
            }
        }
        levels.push(level);
        // If this filter is valid, it is valid with any name without special characters.
        let example = joined(&levels, |_| "x".to_owned());
        let filter = TopicFilter::parse(ByteString::from(example))
            .map_err(|error| format!("`{text}` is not a topic filter: {error}"))?;
        if filter.as_str().starts_with("$share/") {
            return Err(format!(
                "`{text}`: leave out `$share/NAME/`, because rules also apply to shared subscriptions"
            ));
        }
        let has_places = levels.iter().flatten().any(|part| !matches!(part, Part::Text(_)));
        Ok(if has_places {
            Self::Places(levels)
        } else {
            Self::Fixed(filter)
        })
    }

    /// The filters for a client: one for each value of a token's claim that has several. A level
    /// that is looked up is `+`, or `$` as `Lookups::filter_for` explains. There are none if the rule
    /// does not apply to the client.
    pub(super) fn fill_each(&self, principal: &Principal, effect: Effect) -> Vec<(TopicFilter, Lookups)> {
        let choices = self.choices(principal);
        let fill = |choice: &Choice<'_>| self.fill(principal, effect, choice);
        choices.iter().filter_map(fill).collect()
    }

    /// All combinations of the values of claims. A claim that would give too many is left out,
    /// as is a stored one.
    fn choices<'a>(&'a self, principal: &'a Principal) -> Vec<Choice<'a>> {
        let mut choices = vec![Choice::new()];
        let Self::Places(levels) = self else {
            return choices;
        };
        for part in levels.iter().flatten() {
            let Part::Claim(name) = part else { continue };
            let values = principal.claims.get(name).map_or(&[][..], Vec::as_slice);
            let is_chosen = choices[0].iter().any(|(chosen, _)| chosen == name);
            let is_stored = principal.stored_claim(name).is_some();
            if is_chosen || is_stored || values.len() < 2 || choices.len() * values.len() > FILTERS_MAX {
                continue;
            }
            let with_each = |choice: Choice<'a>| {
                let with = move |value: &'a String| [&choice[..], &[(&**name, &**value)]].concat();
                values.iter().map(with)
            };
            choices = choices.into_iter().flat_map(with_each).collect();
        }
        choices
    }

    fn fill(
        &self,
        principal: &Principal,
        effect: Effect,
        choice: &[(&str, &str)],
    ) -> Option<(TopicFilter, Lookups)> {
        let levels = match self {
            Self::Fixed(filter) => return Some((filter.clone(), Lookups::default())),
            Self::Places(levels) => levels,
        };
        let mut text = String::new();
        let mut lookups = Vec::new();
        for (index, level) in levels.iter().enumerate() {
            if index > 0 {
                text.push('/');
            }
            let dollar = dollar_prefix(level, index);
            match fill_level(level, index, principal, effect, choice) {
                Filled::Text(level) => text.push_str(&level),
                Filled::Lookup(lookup) => {
                    text.push(if dollar.is_some() { '$' } else { '+' });
                    lookups.push(lookup);
                }
                Filled::Missing => return None,
                Filled::Unfit if effect == Effect::Allow => return None,
                // The filter to be denied cannot be written, so a wider one is denied.
                Filled::Unfit => {
                    if let Some(prefix) = dollar {
                        let claim = ClaimValues::fixed("", [prefix]);
                        let place = Place::Prefix(prefix.to_owned());
                        lookups.push(Lookup { claim, place });
                        text.push_str("$/");
                    }
                    text.push('#');
                    break;
                }
            }
        }
        Some((TopicFilter::parse(text.into()).ok()?, Lookups(lookups.into())))
    }

    /// Like `fill_each`, for a client that has disconnected: unknown names become wildcards. Also
    /// returns whether the filter is exact. No wildcard matches a leading `$`, so the first level of
    /// `topic` stands in there.
    pub(super) fn fill_unknown(
        &self,
        principal: &Principal,
        effect: Effect,
        topic: &str,
    ) -> Option<((TopicFilter, Lookups), bool)> {
        let is_known = |part: &Part| match part {
            Part::Claim(name) => principal.stored_claim(name).is_some(),
            other => !matches!(other, Part::CommonName),
        };
        let levels = match self {
            Self::Places(levels) if !levels.iter().flatten().all(is_known) => levels,
            _ => return Some((self.fill(principal, effect, &[])?, true)),
        };
        let first = topic.split('/').next().unwrap_or_default();
        let any = |(index, level): (usize, &Vec<Part>)| match dollar_prefix(level, index) {
            _ if level.iter().all(is_known) => level.clone(),
            Some(prefix) if first.starts_with(prefix) => vec![text_part(first)],
            _ => vec![text_part("+")],
        };
        let widened = Self::Places(levels.iter().enumerate().map(any).collect());
        Some((widened.fill(principal, effect, &[])?, false))
    }
}

/// The text of a filter, with the result of `stand_in` in place of each placeholder.
pub(super) fn joined(levels: &[Vec<Part>], stand_in: impl Fn(&Part) -> String) -> String {
    let text = |part: &Part| match part {
        Part::Text(text) => text.clone(),
        placeholder => stand_in(placeholder),
    };
    let level = |parts: &Vec<Part>| parts.iter().map(text).collect::<String>();
    levels.iter().map(level).collect::<Vec<_>>().join("/")
}

fn text_part(text: &str) -> Part {
    Part::Text(text.to_owned())
}

/// The values of a claim that is looked up: a stored one, or a list of the token that `choice`
/// lacks. A list with an unfit value is left out of a denial, which makes the level unfit.
fn looked_up(
    name: &str,
    principal: &Principal,
    effect: Effect,
    choice: &[(&str, &str)],
) -> Option<ClaimValues> {
    if let Some(stored) = principal.stored_claim(name) {
        return Some(stored.clone());
    }
    let values = principal.claims.get(name)?;
    if values.len() < 2 || choice.iter().any(|(chosen, _)| *chosen == name) {
        return None;
    }
    if effect == Effect::Deny && !values.iter().all(|value| fits_level(value)) {
        return None;
    }
    let fitting = values
        .iter()
        .map(String::as_str)
        .filter(|value| fits_level(value));
    Some(ClaimValues::fixed(name, fitting))
}

fn fill_level(
    level: &[Part],
    index: usize,
    principal: &Principal,
    effect: Effect,
    choice: &[(&str, &str)],
) -> Filled {
    let mut text = String::new();
    let mut list = None;
    for part in level {
        if let Part::Claim(name) = part
            && let Some(claim) = looked_up(name, principal, effect, choice)
        {
            if list.replace((claim, std::mem::take(&mut text))).is_some() {
                return Filled::Unfit;
            }
            continue;
        }
        let value = match part {
            Part::Text(part) => {
                text.push_str(part);
                continue;
            }
            Part::User => principal.user.as_deref(),
            Part::Client => Some(principal.client_id.as_str()),
            Part::CommonName => match principal
                .certificate
                .as_ref()
                .map(|shown| shown.common_names.as_slice())
            {
                Some([name]) => Some(name.as_str()),
                Some([_, _, ..]) => return Filled::Unfit,
                Some([]) | None => None,
            },
            Part::Claim(name) => match principal.claims.get(name).map(Vec::as_slice) {
                Some([value]) => Some(value.as_str()),
                Some([_, _, ..]) => match choice.iter().find(|(chosen, _)| chosen == name) {
                    Some((_, value)) => Some(*value),
                    None => return Filled::Unfit,
                },
                Some([]) | None => None,
            },
        };
        match value {
            None => return Filled::Missing,
            Some(value) if !fits_level(value) => return Filled::Unfit,
            Some(value) => text.push_str(value),
        }
    }
    if let Some((claim, before)) = list {
        let place = Place::Level {
            index,
            before,
            after: text,
        };
        return Filled::Lookup(Lookup { claim, place });
    }
    if index == 0 && text.starts_with('$') && dollar_prefix(level, index).is_none() {
        return Filled::Unfit;
    }
    Filled::Text(text)
}

/// The text with which a first level begins, if the rule itself begins with `$`.
fn dollar_prefix(level: &[Part], index: usize) -> Option<&str> {
    match level.first() {
        Some(Part::Text(text)) if index == 0 && text.starts_with('$') => Some(text),
        _ => None,
    }
}

fn parts(text: &str, style: Style) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let mut plain = String::new();
    let mut rest = text;
    while let Some(character) = rest.chars().next() {
        let found = match style {
            Style::Literal => None,
            Style::Mosquitto => percent(rest),
            Style::Own => match percent(rest) {
                Some(found) => Some(found),
                None => braced(rest)?,
            },
        };
        let Some((part, len)) = found else {
            plain.push(character);
            rest = &rest[character.len_utf8()..];
            continue;
        };
        if !plain.is_empty() {
            parts.push(Part::Text(std::mem::take(&mut plain)));
        }
        parts.push(part);
        rest = &rest[len..];
    }
    if !plain.is_empty() {
        parts.push(Part::Text(plain));
    }
    Ok(parts)
}

/// Reads a placeholder at the beginning of a text. Also returns its length.
fn percent(text: &str) -> Option<(Part, usize)> {
    match text.as_bytes() {
        [b'%', b'u', ..] => Some((Part::User, 2)),
        [b'%', b'c', ..] => Some((Part::Client, 2)),
        _ => None,
    }
}

fn braced(text: &str) -> Result<Option<(Part, usize)>, String> {
    let Some(rest) = text.strip_prefix("${") else {
        return Ok(None);
    };
    let (name, _) = rest
        .split_once('}')
        .ok_or_else(|| format!("`{text}` has no closing brace"))?;
    let part = match (name, name.strip_prefix("claim.")) {
        // The second name is the one that EMQX uses.
        ("user" | "username", _) => Part::User,
        ("client" | "clientid", _) => Part::Client,
        ("cn" | "cert_common_name", _) => Part::CommonName,
        (_, Some(claim)) if !claim.is_empty() => Part::Claim(claim.to_owned()),
        _ if name.starts_with("client_attrs.") => Part::Claim(name.to_owned()),
        _ => {
            return Err(format!(
                "`${{{name}}}` is unknown: use ${{user}}, ${{client}}, ${{cn}} or ${{claim.NAME}}"
            ));
        }
    };
    Ok(Some((part, name.len() + 3)))
}

#[cfg(test)]
mod tests {
    use core::net::{IpAddr, Ipv4Addr};

    use super::*;
    use crate::Certificate;

    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn filled(text: &str, principal: &Principal, effect: Effect) -> Option<String> {
        let template = Template::parse(text, Style::Own).unwrap();
        let filters = template.fill_each(principal, effect);
        let filters: Vec<&str> = filters.iter().map(|(filter, _)| filter.as_str()).collect();
        Some(filters.join(" ")).filter(|all| !all.is_empty())
    }

    #[test]
    fn placeholders_are_replaced_by_names() {
        let mut anna = Principal::named("anna", "c-1", HOME);
        anna.certificate = Some(Certificate::from_proxy("device").into());
        anna.claims.insert("site".to_owned(), vec!["7".to_owned()]);
        anna.claims.insert("https://x/y".to_owned(), vec!["z".to_owned()]);
        for (text, expected) in [
            ("%u/%c/#", "anna/c-1/#"),
            ("a/${user}", "a/anna"),
            (
                "a/${username}/${clientid}/${cert_common_name}",
                "a/anna/c-1/device",
            ),
            ("${client}-${user}/+", "c-1-anna/+"),
            ("${cn}/${claim.site}//", "device/7//"),
            ("a/${claim.https://x/y}/b", "a/z/b"),
            ("/%d/$", "/%d/$"),
        ] {
            assert_eq!(
                filled(text, &anna, Effect::Allow).as_deref(),
                Some(expected),
                "{text}"
            );
        }
    }

    #[test]
    fn a_name_with_special_characters_allows_nothing_and_denies_all_it_could_match() {
        for user in ["a/b", "+", "#", "a+", "", "\0", "/"] {
            let user = Principal::named(user, "c", HOME);
            assert_eq!(filled("x/%u/y", &user, Effect::Allow), None, "{user:?}");
            assert_eq!(
                filled("x/%u/y", &user, Effect::Deny).as_deref(),
                Some("x/#"),
                "{user:?}"
            );
        }
    }

    #[test]
    fn a_name_does_not_reach_dollar_topics() {
        let user = Principal::named("$SYS", "SYS", HOME);
        assert_eq!(filled("%u/#", &user, Effect::Allow), None);
        assert_eq!(filled("%u/#", &user, Effect::Deny).as_deref(), Some("#"));
        assert_eq!(filled("a/%u", &user, Effect::Allow).as_deref(), Some("a/$SYS"));
        assert_eq!(
            filled("$%c/#", &user, Effect::Allow).as_deref(),
            Some("$SYS/#"),
            "the rule says so"
        );
    }

    #[test]
    fn a_rule_with_a_missing_name_does_not_apply() {
        let nobody = Principal::anonymous("c", HOME);
        for text in ["%u/#", "${cn}", "a/${claim.site}"] {
            assert_eq!(filled(text, &nobody, Effect::Allow), None, "{text}");
            assert_eq!(filled(text, &nobody, Effect::Deny), None, "{text}");
        }
    }

    #[test]
    fn a_claim_with_several_values_gives_a_filter_for_each() {
        let mut many = Principal::named("u", "c", HOME);
        let numbers = |count: usize| (1..=count).map(|number| number.to_string()).collect();
        many.claims.insert("a".to_owned(), numbers(2));
        many.claims
            .insert("b".to_owned(), vec!["x".to_owned(), "+".to_owned()]);
        many.claims.insert("long".to_owned(), numbers(FILTERS_MAX + 1));
        for (text, allowed, denied) in [
            ("t/${claim.a}/${claim.a}", Some("t/1/1 t/2/2"), "t/1/1 t/2/2"),
            ("${claim.a}/${claim.b}", Some("1/x 2/x"), "1/x 1/# 2/x 2/#"),
            ("t/${claim.long}/u", Some("t/+/u"), "t/+/u"),
            ("t/${claim.long}-${claim.long}", None, "t/#"),
        ] {
            assert_eq!(filled(text, &many, Effect::Allow).as_deref(), allowed);
            assert_eq!(filled(text, &many, Effect::Deny).as_deref(), Some(denied));
        }
    }

    #[test]
    fn a_name_that_looks_like_a_placeholder_is_not_replaced() {
        let user = Principal::named("%c", "${user}", HOME);
        assert_eq!(
            filled("%u/%c", &user, Effect::Allow).as_deref(),
            Some("%c/${user}")
        );
    }

    #[test]
    fn invalid_templates_are_refused() {
        for text in [
            "",
            "a/#/b",
            "a#",
            "${user",
            "${nobody}",
            "${claim.}",
            "%u#",
            "+%c",
            "$share/g/a",
        ] {
            assert!(Template::parse(text, Style::Own).is_err(), "{text}");
        }
        assert!(
            Template::parse("a/${user}", Style::Mosquitto)
                .is_ok_and(|template| matches!(template, Template::Fixed(_)))
        );
        assert!(
            Template::parse("a/%u", Style::Literal)
                .is_ok_and(|template| matches!(template, Template::Fixed(_)))
        );
    }
}
