//! Converts the ACLs of a client to access rules, of which the first matching one decides.
//! mosquitto checks the filter of a subscription and the topic of each delivered message
//! separately; here, one list of rules covers both.

use mqtt_topic::TopicFilter;

use super::super::super::rules_text::{Action, RulesText, Unwritable, with_dollar_topics};
use super::{Acl, DefaultAccess};

/// The access rules of one client, in order: whether each one allows, its action, and its topic.
#[derive(Debug, PartialEq)]
pub(super) struct Decisions(Vec<(bool, Action, String)>);

impl Decisions {
    /// Converts ACLs, given in the order in which mosquitto checks them.
    pub(super) fn new(acls: &[Acl], default: DefaultAccess) -> Self {
        // Topics below `$CONTROL` have no function here.
        let acls: Vec<&Acl> = acls
            .iter()
            .filter(|acl| !acl.topic.starts_with("$CONTROL"))
            .collect();
        let of = |kinds: &'static [&str]| {
            let acls = acls.iter().filter(|acl| kinds.contains(&acl.acltype.as_str()));
            acls.map(|acl| (acl.allow, acl.topic.clone())).collect::<Vec<_>>()
        };
        let mut decisions = Vec::new();
        for (allow, topic) in of(&["publishClientSend"]) {
            decisions.push((allow, Action::Publish, topic));
        }
        let stated = of(&["subscribeLiteral", "subscribePattern"]);
        let mut subscribe = Vec::new();
        for (allow, topic) in &stated {
            if *allow {
                subscribe.push((true, topic.clone()));
            } else {
                let filters = stated.iter().map(|(_, filter)| filter.as_str());
                subscribe.extend(with_dollar_topics(topic, filters).map(|filter| (false, filter)));
            }
        }
        if default.subscribe && !default.publish_client_receive {
            subscribe.extend(["#", "$SYS/#"].map(|topic| (true, topic.to_owned())));
        }
        let receive = of(&["publishClientReceive"]);
        for (allow, topic) in deliverable(subscribe, &receive, default.publish_client_receive) {
            decisions.push((allow, Action::Subscribe, topic));
        }
        Self(decisions)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn write(
        &self,
        rules: &mut RulesText,
        conditions: &[(&str, String)],
    ) -> Result<(), Unwritable> {
        let mut all = self.0.iter();
        all.try_for_each(|(allow, action, topic)| rules.rule(*allow, *action, topic, conditions))
    }
}

/// Combines the filters that may be subscribed to with the topics that may be received.
fn deliverable(
    subscribe: Vec<(bool, String)>,
    receive: &[(bool, String)],
    receives_by_default: bool,
) -> Vec<(bool, String)> {
    let first_allow = receive
        .iter()
        .position(|(allow, _)| *allow)
        .unwrap_or(receive.len());
    // Exceptions from a later denial cannot be expressed. Without them, less is delivered than
    // before, never more.
    let denied = receive.iter().enumerate().filter(|(index, (allow, topic))| {
        let before = &receive[first_allow.min(*index)..*index];
        !allow && !before.iter().any(|(_, wider)| covers(wider, topic))
    });
    let mut result: Vec<_> = denied.map(|(_, denied)| denied.clone()).collect();
    if receives_by_default {
        result.extend(subscribe);
        return result;
    }
    for (allow, topic) in subscribe {
        if !allow {
            result.push((false, topic));
            continue;
        }
        for (_, received) in receive.iter().filter(|(allow, _)| *allow) {
            // Keeps the narrower one of the two. Filters that only overlap are left out.
            if covers(received, &topic) {
                result.push((true, topic));
                break;
            }
            if covers(&topic, received) {
                result.push((true, received.clone()));
            }
        }
    }
    result
}

fn covers(wide: &str, narrow: &str) -> bool {
    let parse = |text: &str| TopicFilter::parse(text.into()).ok();
    matches!((parse(wide), parse(narrow)), (Some(wide), Some(narrow)) if wide.covers(&narrow))
}
