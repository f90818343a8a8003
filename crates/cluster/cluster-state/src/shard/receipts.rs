//! Receipts: events that report what became of a tracked delivery, such as `delivered` or
//! `expired`. The command that changes the queue also records the event, so each delivery has one
//! outcome, whichever node fails.
//!
//! Receipts are published from the outbox, the shard's replicated queue of outgoing messages. It
//! takes only a limited number of them, and the rest wait in `deferred`, where tenants take turns.

use std::sync::Arc;

use cluster_proto::{ReceiptKind, ReceiptRecord};

use super::session::{SessionId, space_of};
use super::{ApplyContext, Effect, MessageId, OutboxBody, ShardState, TenantKey};

/// An event about a delivery. It holds a reference to the message.
#[derive(Clone, PartialEq, Debug)]
pub struct Receipt {
    /// The message.
    pub message: MessageId,
    /// The client id of the receiver. Empty if no subscription has matched.
    pub client: Arc<str>,
    /// The event.
    pub kind: ReceiptKind,
    /// The time of the event.
    pub at_ms: u64,
}

impl Receipt {
    fn tenant(&self) -> TenantKey {
        TenantKey::of(space_of(&self.client))
    }

    pub(super) fn encode(&self) -> ReceiptRecord {
        ReceiptRecord {
            message: Some(self.message.encode()),
            client: self.client.to_string(),
            kind: self.kind.into(),
            at_ms: self.at_ms,
        }
    }

    pub(super) fn decode(record: &ReceiptRecord) -> Self {
        Self {
            message: MessageId::from(record.message.unwrap_or_default()),
            client: record.client.as_str().into(),
            kind: record.kind(),
            at_ms: record.at_ms,
        }
    }
}

impl ShardState {
    /// Records an event about a stored message for this session.
    pub(super) fn report(
        &mut self,
        context: &ApplyContext,
        id: SessionId,
        message: MessageId,
        kind: ReceiptKind,
        effects: &mut Vec<Effect>,
    ) {
        if let Some((client, _)) = self.sessions.entry(id) {
            let client = Arc::clone(client);
            self.add_receipt(context, client, message, kind, effects);
        }
    }

    /// Records an event about a stored message.
    pub(super) fn add_receipt(
        &mut self,
        context: &ApplyContext,
        client: Arc<str>,
        message: MessageId,
        kind: ReceiptKind,
        effects: &mut Vec<Effect>,
    ) {
        let receipt = Receipt {
            message,
            client,
            kind,
            at_ms: context.now_ms,
        };
        self.messages.add_reference(message);
        match &mut self.unsorted_receipts {
            Some(unsorted) => unsorted.push(receipt),
            None => self.queue_receipt(receipt, effects),
        }
    }

    /// Queues the receipts that an append has held back. Each replica visits the sessions in
    /// another order, so they are sorted by client id first. One client's receipts keep their
    /// order.
    pub(super) fn release_receipts(&mut self, effects: &mut Vec<Effect>) {
        let mut unsorted = self.unsorted_receipts.take().unwrap_or_default();
        unsorted.sort_by(|one, other| one.client.cmp(&other.client));
        for receipt in unsorted {
            self.queue_receipt(receipt, effects);
        }
    }

    fn queue_receipt(&mut self, receipt: Receipt, effects: &mut Vec<Effect>) {
        if !self.outbox.has_room_for_receipt() {
            self.receipt_turns
                .insert(receipt.tenant(), self.deferred.next_number(), ());
        }
        self.deferred.push(OutboxBody::Receipt(Box::new(receipt)), "");
        self.forward_receipts(false, effects);
    }

    /// Moves receipts to the outbox, as far as it has room for them. Those of one client keep their
    /// order, and without `takes_turns` all do.
    pub(super) fn forward_receipts(&mut self, takes_turns: bool, effects: &mut Vec<Effect>) {
        while self.outbox.has_room_for_receipt() {
            let turn = takes_turns.then(|| self.receipt_turns.next(|_, _| true));
            let number = turn
                .flatten()
                .map_or(self.deferred.passed() + 1, |(_, number)| number);
            let Some(body) = self.deferred.remove(number) else {
                break;
            };
            if let OutboxBody::Receipt(receipt) = &body {
                self.receipt_turns.remove(receipt.tenant(), number);
            }
            self.put_in_outbox(body, "", effects);
        }
    }

    /// Puts the receipts of a checkpoint into their tenants' lines.
    pub(super) fn restore_receipt_turns(&mut self) {
        for item in self.deferred.after(0) {
            if let OutboxBody::Receipt(receipt) = &item.body {
                self.receipt_turns.insert(receipt.tenant(), item.number, ());
            }
        }
    }

    /// The number of receipts that wait for room in the outbox, by the tenant of their receiver.
    pub fn deferred_receipts(&self) -> impl Iterator<Item = (TenantKey, u64)> {
        self.receipt_turns
            .lengths()
            .map(|(tenant, count)| (tenant, count as u64))
    }
}
