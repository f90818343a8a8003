//! Asks the login service about the subscriptions of a resumed session. Without an answer, or with
//! a new denial, the client is turned away, so that its session stays as it is.
//!
//! A service whose database restarts may deny everything for a moment. A client that relies on
//! Session Present would silently lose its subscriptions. So a denial is *doubted* until it has
//! lasted a minute. If the session might expire before the client's next attempt, the CONNACK waits
//! a few seconds for another answer instead.
//!
//! A connection *acquires* the session when it takes it over.

use std::sync::Arc;
use std::time::Duration;

use access::http_auth::{DOUBT_MS, DenialAge};
use admission::Priority;
use bytestring::ByteString;
use cluster::RefusalKind;
use cluster::proto::{Connected, StreamPosition, Subscription};
use mqtt_topic::{StreamFilter, SubscriptionFilter};
use tokio::time::{Instant, sleep, timeout_at};

use super::renewed_token::may_resume;
use super::{CheckedConnect, PendingConnection, Refusal};
use crate::auth::client_access::ClientAccess;
use crate::cause::Cause;
use crate::connection::asking::{self, Wanted};
use crate::net::Stream;
use crate::node::Node;

/// Clients pause for up to this time before they try again.
const PAUSE_MS_MAX: u64 = 300_000;
/// Few clients give up a CONNECT within this time.
const CONNACK_WAIT_MAX: Duration = Duration::from_secs(3);
const DENIAL_PAUSE: Duration = Duration::from_millis(500);
/// The time after which the node asks about a new denial again: shortly before it would believe it.
const RECHECK_AFTER: Duration = Duration::from_millis(DOUBT_MS - 10_000);

impl<S: Stream> PendingConnection<'_, S> {
    /// Asks before the session is acquired, while a refusal closes no other connection.
    pub(super) async fn ask_before_acquiring(&mut self, connect: &mut CheckedConnect) -> Result<(), Refusal> {
        let session = self.node.cluster.ops().session(&connect.client, 0).await;
        // The second question covers what is not known here.
        let Ok(Some(session)) = session else {
            return Ok(());
        };
        if self.binds_users() && !may_resume(&session.facts.user, &connect.access) {
            // This client will not resume the session.
            return Ok(());
        }
        let mut stored = session.subscriptions;
        // The filters of streams are known only once the session is acquired.
        stored.retain(|subscription| StreamFilter::parse(&subscription.filter).is_none());
        let decided = self
            .ask_about_stored(connect, &stored, &[], Priority::New)
            .await?;
        let now_ms = self.node.clock.now_ms();
        let left_ms = session.facts.expires_at_ms.map(|at| at.saturating_sub(now_ms));
        if outlasts_next_pause(connect.handshake.session_expiry_interval, left_ms) {
            self.doubt_denials(connect, &decided)?;
        }
        asking::note(&mut connect.access, decided);
        Ok(())
    }

    /// Asks about the subscriptions that are still not granted, which includes those of streams.
    pub(super) async fn ask_after_acquiring(
        &mut self,
        connect: &mut CheckedConnect,
        connected: &Connected,
    ) -> Result<(), Refusal> {
        let mut decided = self
            .ask_about_stored(
                connect,
                &connected.subscriptions,
                &connected.streams,
                Priority::Begun,
            )
            .await?;
        // Acquiring the session has stopped the expiry.
        if outlasts_next_pause(connect.handshake.session_expiry_interval, None) {
            self.doubt_denials(connect, &decided)?;
        } else {
            Box::pin(self.outlast_denials(connect, &mut decided)).await?;
        }
        asking::note(&mut connect.access, decided);
        Ok(())
    }

    async fn ask_about_stored(
        &mut self,
        connect: &CheckedConnect,
        stored: &[Subscription],
        readers: &[StreamPosition],
        priority: Priority,
    ) -> Result<Vec<(Wanted, bool)>, Refusal> {
        let access = &connect.access;
        let open = stored
            .iter()
            .filter_map(|subscription| wanted(access, subscription, readers))
            .filter(|(filter, qos)| access.needs_service(filter, *qos) && !access.is_granted(filter, *qos));
        let asked = asking::about_filters(self.node, access, &self.origin, open.collect(), priority);
        let decided = self.unless_gone(asked).await?;
        let decided = decided.ok_or_else(Refusal::undecided)?;
        forget_denials(self.node, &connect.client, &decided);
        Ok(decided)
    }

    /// Lets the CONNACK wait while it asks about new denials again. This serves a session that
    /// might expire if its client were turned away.
    async fn outlast_denials(
        &mut self,
        connect: &CheckedConnect,
        decided: &mut Vec<(Wanted, bool)>,
    ) -> Result<(), Refusal> {
        let node = self.node;
        let is_new = |wanted: &Wanted| {
            let age = node
                .stored_denials
                .lock()
                .denied((&connect.client, wanted), node.steady_ms());
            matches!(age, DenialAge::First)
        };
        let mut open: Vec<_> = decided
            .extract_if(.., |(wanted, is_allowed)| !*is_allowed && is_new(wanted))
            .collect();
        let until = Instant::now() + CONNACK_WAIT_MAX;
        while !open.is_empty() && Instant::now() < until {
            sleep(DENIAL_PAUSE).await;
            let wanted = open.iter().map(|(wanted, _)| wanted.clone()).collect();
            let asked = asking::about_filters(node, &connect.access, &self.origin, wanted, Priority::Renewal);
            if let Ok(Some(answers)) = self
                .unless_gone(Box::pin(timeout_at(until + DENIAL_PAUSE, asked)))
                .await?
            {
                forget_denials(node, &connect.client, &answers);
                open = answers;
                decided.extend(open.extract_if(.., |(_, is_allowed)| *is_allowed));
            }
        }
        decided.extend(open);
        Ok(())
    }

    /// Records the denials, and turns the client away if one is too new to be believed.
    fn doubt_denials(&mut self, connect: &CheckedConnect, decided: &[(Wanted, bool)]) -> Result<(), Refusal> {
        let mut denials = self.node.stored_denials.lock();
        let mut found = None;
        let mut first = Vec::new();
        for (wanted, _) in decided.iter().filter(|(_, is_allowed)| !is_allowed) {
            match denials.denied((&connect.client, wanted), self.node.steady_ms()) {
                DenialAge::First => first.push(wanted.clone()),
                DenialAge::Doubted => {}
                DenialAge::Lasting => continue,
            }
            found = Some(wanted.0.to_string());
        }
        if !first.is_empty() {
            self.recheck_later(connect, first);
        }
        let Some(filter) = found else { return Ok(()) };
        let reason = format!("the login service newly denies the stored subscription {filter:?}");
        let advice = "check the service; if it still denies after a minute, the client gets in without it";
        self.private_cause = Some(Box::new(Cause::new(RefusalKind::Rule, reason, advice)));
        Err(Refusal::undecided())
    }

    /// Asks again later, and forgets the denials that have ended. The client may sleep or go to
    /// another node, and its next visit must not take another brief denial for a lasting one.
    fn recheck_later(&self, connect: &CheckedConnect, denied: Vec<Wanted>) {
        let asked = asking::about_filters(self.node, &connect.access, &self.origin, denied, Priority::New);
        let node = Arc::clone(self.node);
        let client = connect.client.clone();
        let recheck = async move {
            sleep(RECHECK_AFTER).await;
            forget_denials(&node, &client, &asked.await.unwrap_or_default());
        };
        tokio::spawn(self.node.stopping.clone().run_until_cancelled_owned(recheck));
    }
}

/// Whether a client that is turned away now will find its session at its next attempt. `left_ms` is
/// `None` if the expiry has not begun.
///
/// Clients lengthen their pauses, so the session needs three times as long as the client was away.
/// Without a running expiry, that absence is not known.
fn outlasts_next_pause(expiry_s: u32, left_ms: Option<u64>) -> bool {
    let expiry_ms = u64::from(expiry_s) * 1000;
    let left_ms = left_ms.unwrap_or(expiry_ms);
    left_ms >= PAUSE_MS_MAX.max(3 * expiry_ms.saturating_sub(left_ms))
}

/// Forgets the earlier denials of the subscriptions that are allowed now.
fn forget_denials(node: &Node, client: &ByteString, decided: &[(Wanted, bool)]) {
    for (wanted, _) in decided.iter().filter(|(_, is_allowed)| *is_allowed) {
        node.stored_denials.lock().allowed((client, wanted));
    }
}

fn wanted(access: &ClientAccess, stored: &Subscription, readers: &[StreamPosition]) -> Option<Wanted> {
    let (filter, qos) = match readers.iter().find(|reader| reader.subscription == stored.filter) {
        Some(reader) => (&reader.filter, reader.qos),
        None => (&stored.filter, stored.qos),
    };
    let filter = SubscriptionFilter::parse(filter.as_str().into()).ok()?;
    Some((access.seen_filter(&filter)?, qos as u8))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each attempt reaches another node, to which the denial is new.
    #[test]
    fn a_client_that_doubles_its_pauses_never_finds_its_session_expired() {
        for expiry_s in [5, 20, 60, 100, 299, 300, 3600] {
            let whole_ms = u64::from(expiry_s) * 1000;
            let mut left_ms = whole_ms;
            for pause_ms in (0..40).map(|attempt| (1000_u64 << attempt).min(120_000)) {
                assert!(left_ms > pause_ms, "{expiry_s} s");
                left_ms -= pause_ms;
                if outlasts_next_pause(expiry_s, Some(left_ms)) {
                    continue;
                }
                if !outlasts_next_pause(expiry_s, None) {
                    break;
                }
                left_ms = whole_ms;
            }
        }
        assert!(!outlasts_next_pause(60, Some(58_000)));
        assert!(outlasts_next_pause(3600, Some(3_598_000)));
    }
}
