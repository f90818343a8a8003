//! Finds rules that let any client without a tenant use the topics of all tenants. One mistyped
//! user name is enough to make such a client.

use super::condition::Condition;
use super::shadowing::covers;
use super::template::{Part, Template};
use super::{Action, Effect, Rule, Rules};

/// Earlier deny rules that each allow rule is compared with.
const DENIALS_MAX: usize = 100;

impl Rules {
    /// The lines that open topics of all tenants to any client without one.
    pub fn lines_opening_tenants(&self) -> Vec<u32> {
        let mut denials = Vec::new();
        let mut lines = Vec::new();
        for rule in self
            .rules
            .iter()
            .filter(|rule| is_open(rule) && spans_tenants(&rule.topics))
        {
            if rule.effect == Effect::Deny {
                denials.push(rule);
                continue;
            }
            let mut without_tenant = rule.clone();
            without_tenant.conditions.push(Condition::NoTenant);
            let is_allowed = |action: Action| {
                let mut denials = denials.iter().take(DENIALS_MAX);
                [action, Action::Both].contains(&rule.action)
                    && !denials.any(|denial| covers(denial, &without_tenant, action))
            };
            if is_allowed(Action::Publish) || is_allowed(Action::Subscribe) {
                lines.push(rule.line);
            }
        }
        lines.dedup();
        lines
    }
}

/// Whether a rule applies to clients without a tenant, and names none in particular.
fn is_open(rule: &Rule) -> bool {
    let mut conditions = rule.conditions.iter();
    conditions.all(|condition| {
        matches!(
            condition,
            Condition::AnyUser | Condition::Anonymous | Condition::NoTenant
        )
    })
}

/// Whether the level with the tenant's name is a wildcard, or the client's own choice.
fn spans_tenants(topics: &Template) -> bool {
    let is_any = |level: &str| level == "+" || level == "#";
    match topics {
        Template::Fixed(filter) => {
            let filter = filter.as_str();
            let levels = filter.strip_prefix("$tenant/").unwrap_or(filter);
            levels.split('/').next().is_some_and(is_any)
        }
        Template::Places(levels) => match levels.first().map(Vec::as_slice) {
            Some([Part::Text(text)]) => is_any(text),
            Some([Part::Client]) => true,
            _ => false,
        },
    }
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use mqtt_topic::TopicName;

    use super::*;
    use crate::Principal;

    #[test]
    fn only_rules_for_any_client_and_every_tenant_are_named() {
        for (text, expected) in [
            ("allow all #", &[1][..]),
            ("allow all a/#\nallow subscribe +/orders/# user=*", &[2]),
            (
                "allow all # no-tenant\nallow all $tenant/+/$up anonymous",
                &[1, 2],
            ),
            (
                "allow all ${client}/#\nallow all +/${user}/#\nallow all ${user}/#",
                &[1, 2],
            ),
            (
                "allow all # tenant=*\nallow all # user=billing\nallow all # group=staff",
                &[],
            ),
            ("deny all # no-tenant\nallow all #", &[]),
            ("deny publish # no-tenant\nallow all #\nallow publish #", &[2]),
            ("deny all # anonymous\nallow all #", &[2]),
        ] {
            assert_eq!(
                Rules::parse(text).unwrap().lines_opening_tenants(),
                expected,
                "{text}"
            );
        }
    }

    #[test]
    fn a_rule_can_ask_for_any_tenant_or_for_none() {
        let rules = "allow all any tenant=*\nallow all none no-tenant\nallow all star tenant=\"*\"";
        let rules = Rules::parse(rules).unwrap();
        for (tenant, expected) in [
            (None, &["none"][..]),
            (Some("acme"), &["any"]),
            (Some("*"), &["any", "star"]),
        ] {
            let client = Principal {
                tenant: tenant.map(str::to_owned),
                ..Principal::named("anna", "c", Ipv4Addr::LOCALHOST.into())
            };
            let mut allowed = vec!["any", "none", "star"];
            allowed.retain(|topic| rules.might_publish(&client, &TopicName::parse((*topic).into()).unwrap()));
            assert_eq!(allowed, expected);
        }
        assert!(Rules::parse("allow all # tenant=acme no-tenant").is_err());
    }
}
