//! A SUBSCRIBE that a passing fault has kept from completing.
//!
//! Few programs repeat a refused SUBSCRIBE, but all reconnect. So the connection ends without a
//! SUBACK. Some programs do not subscribe again if their session is present. A persistent session
//! therefore keeps what it has stored, and its next connection sends the retained messages.

use cluster::ProposeError;
use mqtt_codec::ReasonCode;
use mqtt_session::SubscribeRequest;
use tracing::debug;

use super::subscribe::{Entry, PendingSubscribe};
use super::{Part, Step, SubscribeHandler, stored_filters};
use crate::cause::Cause;
use crate::connection::delivering::retained_page;
use crate::limits::decision::Fault;

impl SubscribeHandler<'_> {
    /// Whether the requester gets error codes for a fault. Otherwise the connection ends.
    pub(super) fn reports_faults(&self) -> bool {
        self.operation.reports_faults(self.client, true)
    }

    /// Fails a SUBSCRIBE that has not reached the router.
    pub(super) fn fail_request(&mut self, request: &SubscribeRequest, fault: Fault) {
        // Even a client that reads error codes asks the login service again by reconnecting.
        if !self
            .operation
            .reports_faults(self.client, fault != Fault::Undecided)
        {
            return self.close_for(fault);
        }
        let first = request.entries.iter().flatten().next();
        let filter = first.map_or("", |first| &first.name);
        self.client
            .record_refused("subscribe", filter, fault.code(), Cause::fault(fault));
        self.answer_subscribe(&request.packets, vec![fault.code(); request.entries.len()]);
        self.delivering.take_first_page(self.client, Vec::new());
    }

    /// Ends the connection for a SUBSCRIBE that may be stored, and leaves its rest to the
    /// session's next connection.
    pub(super) fn postpone(&mut self, pending: &PendingSubscribe) {
        let handle = &self.client.handle;
        if handle.persistent {
            // A reader of a stream cannot be resumed without its starting position.
            let readers = pending.added().filter(|added| added.stream.is_some());
            let readers: Vec<String> = readers.map(|reader| reader.name.to_string()).collect();
            stored_filters::unsubscribe_soon(handle, &readers);
            let unread = pending
                .wanted()
                .map(|(_, wanted)| Part::empty(self.delivering.cursor(self.client, wanted.clone(), None)));
            retained_page::postpone(handle, unread);
        }
        self.close_for(Fault::Unconfirmed);
    }

    fn close_for(&mut self, fault: Fault) {
        self.delivering.take_first_page(self.client, Vec::new());
        self.yield_turn(Step::Failed(fault));
    }

    /// Gives an error code to a filter that could not be announced, or whose retained messages
    /// could not be read or stored. Its subscription is removed only if it is new.
    pub(super) fn take_back(&mut self, entry: &mut Entry, error: &ProposeError) {
        let Some(subscription) = entry.subscription.take() else {
            return;
        };
        debug!(client_id = ?&**self.client.id(), filter = ?&*subscription.name, %error, "subscription removed again: it could not be announced to all nodes");
        entry.code = if self.client.is_v5() {
            ReasonCode::ImplementationSpecificError
        } else {
            ReasonCode::UnspecifiedError
        };
        let cause = Cause::fault(Fault::Unconfirmed);
        self.client
            .record_refused("subscribe", &subscription.name, entry.code, cause);
        if !entry.new {
            return;
        }
        self.forget(&subscription.name);
        if self.client.session.is_durable() {
            stored_filters::unsubscribe_soon(&self.client.handle, &[subscription.name.to_string()]);
        }
    }
}
