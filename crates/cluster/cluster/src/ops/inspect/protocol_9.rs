//! Translates two questions to and from protocol 9, in which both are a `TenantsTraffic` with a flag.
//! Delete this file and those flags once `protocol::OLDEST` is 10.

use cluster_proto::inspect::Question;
use cluster_proto::inspected::Answer;
use cluster_proto::{BoundTokens, ForgetTenant, Inspected, TenantQuery, TenantUsage, TokensOf};

/// A question as a peer with protocol 9 understands it.
pub(super) fn old_question(question: &Question) -> Question {
    let mut query = TenantQuery::default();
    match question {
        Question::Tokens(of) => {
            query.first.clone_from(&of.tenant);
            query.lists_tokens = true;
        }
        Question::ForgetTenant(forget) => {
            query.first.clone_from(&forget.tenant);
            query.forgets_clients = true;
        }
        other => return other.clone(),
    }
    Question::TenantsTraffic(query)
}

/// The answer to `question`, from the answer to its old form.
pub(super) fn new_answer(question: &Question, found: Inspected) -> Inspected {
    if !matches!(question, Question::Tokens(_)) {
        return found;
    }
    let tokens = found.tenants.into_iter().flat_map(|usage| usage.tokens).collect();
    Answer::Tokens(BoundTokens { tokens }).into()
}

/// The question that a peer means, if it has sent an old form.
pub(super) fn new_question(question: &Question) -> Option<Question> {
    let Question::TenantsTraffic(query) = question else {
        return None;
    };
    let tenant = query.first.clone();
    if query.lists_tokens {
        Some(Question::Tokens(TokensOf { tenant }))
    } else if query.forgets_clients {
        Some(Question::ForgetTenant(ForgetTenant { tenant }))
    } else {
        None
    }
}

/// The answer for a peer that has sent an old form.
pub(super) fn old_answer(found: Inspected) -> Inspected {
    let mut old = Inspected::default();
    if let Some(Answer::Tokens(BoundTokens { tokens })) = found.answer {
        old.tenants.push(TenantUsage {
            tokens,
            ..TenantUsage::default()
        });
    }
    old
}

#[cfg(test)]
mod tests {
    use cluster_proto::{BoundToken, Inspect};
    use prost::Message;

    use super::*;

    /// The bytes of protocol 9: `tenants_traffic` for the tenant `t`, without and with each flag.
    const TRAFFIC: &[u8] = b"\xc2\x01\x03\x0a\x01t";
    const FORGET: &[u8] = b"\xc2\x01\x05\x0a\x01t\x20\x01";
    const LIST: &[u8] = b"\xc2\x01\x05\x0a\x01t\x28\x01";
    /// One entry of `tenants`, with a token whose ban is `b`.
    const LISTED: &[u8] = b"\xc2\x01\x05\x5a\x03\x0a\x01b";

    fn decoded(bytes: &[u8]) -> Question {
        Inspect::decode(bytes).unwrap().question.unwrap()
    }

    fn tokens_of_t() -> Question {
        Question::Tokens(TokensOf { tenant: "t".into() })
    }

    #[test]
    fn questions_are_translated_in_both_directions() {
        let forget = Question::ForgetTenant(ForgetTenant { tenant: "t".into() });
        for (new, old) in [(tokens_of_t(), decoded(LIST)), (forget, decoded(FORGET))] {
            assert_eq!(old_question(&new), old);
            assert_eq!(new_question(&old), Some(new));
        }
        let traffic = decoded(TRAFFIC);
        assert_eq!(old_question(&traffic), traffic);
        assert_eq!(new_question(&traffic), None);
    }

    #[test]
    fn tokens_are_translated_in_both_directions() {
        let tokens = vec![BoundToken {
            ban: "b".into(),
            name: String::new(),
        }];
        let new = Inspected::from(Answer::Tokens(BoundTokens { tokens }));
        let old = Inspected::decode(LISTED).unwrap();
        assert_eq!(old_answer(new.clone()), old);
        assert_eq!(new_answer(&tokens_of_t(), old.clone()), new);
        assert_eq!(new_answer(&decoded(TRAFFIC), old.clone()), old);
    }
}
