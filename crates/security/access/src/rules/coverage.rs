//! Computes how much of a topic filter a client may receive.

use mqtt_topic::{TopicFilter, overlaps};

use super::Effect;
use super::permissions::Filled;

/// The part of a topic filter that a client may receive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// All matching topics.
    Whole,
    /// Some of the matching topics: each message has to be checked.
    Part,
    /// None of the matching topics.
    Nothing,
}

/// Whether the filter matches an allowed topic. A deny rule takes precedence over the allow rules
/// behind it.
pub(super) fn allows_part(rules: &[Filled], filter: &TopicFilter) -> bool {
    let filters = Vec::from_iter(rules.iter().map(|rule| rule.filter_for(filter.as_str())));
    let mut denied: Vec<&TopicFilter> = Vec::new();
    for (rule, own) in rules.iter().zip(&filters) {
        match (rule.effect, common(own, filter)) {
            (_, None) => {}
            (Effect::Deny, _) if !rule.lookups.match_all(filter.as_str()) => {}
            (Effect::Allow, _) if !rule.lookups.match_part(filter.as_str()) => {}
            (Effect::Deny, Some(_)) => denied.push(own),
            (Effect::Allow, Some(common)) if matches_undenied_topic(&common, &denied) => return true,
            (Effect::Allow, Some(_)) => {}
        }
    }
    false
}

/// The filter that matches the common topics of two filters. Returns `None` if there are none.
pub(super) fn common(one: &TopicFilter, other: &TopicFilter) -> Option<TopicFilter> {
    let (one, other) = (one.as_str(), other.as_str());
    if !overlaps(one, other) {
        return None;
    }
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    let mut levels = Vec::new();
    loop {
        match (one.next(), other.next()) {
            // The common topic of `a/#` and `a` is `a`.
            (None, _) | (_, None) => break,
            (Some("#"), Some(level)) => {
                levels.extend(std::iter::once(level).chain(other));
                break;
            }
            (Some(level), Some("#")) => {
                levels.extend(std::iter::once(level).chain(one));
                break;
            }
            (Some("+"), Some(level)) | (Some(level), Some(_)) => levels.push(level),
        }
    }
    TopicFilter::parse(levels.join("/").into()).ok()
}

/// Whether the filter matches a topic that none of the denied filters match.
pub(super) fn matches_undenied_topic(filter: &TopicFilter, denied: &[&TopicFilter]) -> bool {
    let deepest = denied.iter().map(|denied| denied.levels()).max().unwrap_or(0);
    let mut rest = filter.clone();
    loop {
        if denied.iter().any(|denied| denied.covers(&rest)) {
            return false;
        }
        let text = match rest.as_str() {
            "#" => "+/#",
            text => text,
        };
        let Some(base) = text.strip_suffix("/#") else {
            return true;
        };
        // Two rules can deny `a/#` together: `a` and `a/+/#`.
        let parse = |text: String| TopicFilter::parse(text.into()).ok();
        let is_denied = |base: &TopicFilter| denied.iter().any(|denied| denied.covers(base));
        if parse(base.to_owned()).is_some_and(|base| !is_denied(&base)) || rest.levels() > deepest {
            return true;
        }
        let Some(deeper) = parse(format!("{base}/+/#")) else {
            return true;
        };
        rest = deeper;
    }
}
