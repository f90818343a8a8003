//! Limits of a mailbox, and the memory that its messages take.

use super::*;
use bytes::Bytes;
use mqtt_topic::TopicName;

use crate::limits::queue_memory::QueueMemory;

fn batch(qos: QoS, payload: usize) -> Arc<Batch> {
    let topic = TopicName::parse("a".into()).unwrap();
    let publication = Publication::new(topic, Bytes::from(vec![0; payload]));
    let message = LiveMessage {
        publication,
        qos,
        retain: false,
        expires_at: None,
        timer: None,
        is_charged: false,
        has_default_expiry: false,
    };
    Arc::new(Batch::new(SmallVec::from_iter([message]), None))
}

#[test]
fn messages_for_slow_receivers_stay_within_the_nodes_queue_memory() {
    let memory = QueueMemory::new(400_000, Arc::default());
    let slow: Vec<_> = (0..4)
        .map(|id| Mailbox::new(id, "c".into(), 300_000, 300_000, &memory.holder("")))
        .collect();
    let (mut wakers, mut delivered) = (Vec::new(), 0);
    for _ in 0..2 {
        for mailbox in &slow {
            // Equal payloads would count once.
            let batch = batch(QoS::AtLeastOnce, 100_000 + delivered);
            delivered += usize::from(mailbox.deliver(&batch, &grant(), &mut wakers));
        }
    }
    assert_eq!(delivered, 4, "up to a quarter above the limit of 300,000");
    drop(slow);
    assert_eq!(memory.used(), 0);
}

#[test]
fn events_that_are_put_back_are_counted_and_stay_first() {
    let memory = QueueMemory::new(400_000, Arc::default());
    let mailbox = Mailbox::new(1, "c".into(), 300_000, 300_000, &memory.holder(""));
    let (mut wakers, mut events) = (Vec::new(), Vec::new());
    for payload in [100_000, 99_999] {
        assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, payload), &grant(), &mut wakers));
    }
    mailbox.take(&mut events, Waker::noop());
    assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, 10), &grant(), &mut wakers));
    mailbox.put_back(events.drain(..));
    assert!(memory.used() > 200_000, "it is counted");
    assert!(
        !mailbox.deliver(&batch(QoS::AtLeastOnce, 150_000), &grant(), &mut wakers),
        "the limit of the mailbox holds, too"
    );
    mailbox.take_first(1, &mut events, Waker::noop());
    assert_eq!((events.len(), mailbox.len()), (1, 2));
    let used = memory.used();
    mailbox.put_back(events.drain(..));
    assert_eq!(memory.used(), used);
    mailbox.take(&mut events, Waker::noop());
    let payloads = events.drain(..).map(|event| match event {
        Event::Deliver { batch, .. } => batch.messages[0].publication.payload_len(),
        other => panic!("{other:?}"),
    });
    assert_eq!(payloads.collect::<Vec<_>>(), [100_000, 99_999, 10]);
    assert_eq!(memory.used(), 0);
}

#[test]
fn messages_for_a_full_socket_are_counted_from_the_first_byte() {
    let memory = QueueMemory::new(4_000_000, Arc::default());
    let mailbox = Mailbox::new(1, "c".into(), 300_000, 300_000, &memory.holder(""));
    let mut wakers = Vec::new();
    let mut deliver = || {
        let batch = batch(QoS::AtLeastOnce, 1_000);
        assert!(mailbox.deliver(&batch, &grant(), &mut wakers));
    };
    deliver();
    assert_eq!(memory.used(), 0, "a fast receiver is not counted");
    mailbox.peek(Waker::noop());
    let counted = memory.used();
    assert!(counted > 1_000);
    deliver();
    assert_eq!(memory.used(), 2 * counted);
    mailbox.take(&mut Vec::new(), Waker::noop());
    deliver();
    assert_eq!(memory.used(), 0);
}

#[test]
fn slow_receivers_share_one_copy_that_is_counted_once() {
    let memory = QueueMemory::new(4_000_000, Arc::default());
    let slow: Vec<_> = (0..10)
        .map(|id| Mailbox::new(id, "c".into(), 300_000, 300_000, &memory.holder("")))
        .collect();
    let (mut wakers, batch) = (Vec::new(), batch(QoS::AtMostOnce, 100_000));
    for mailbox in &slow {
        mailbox.peek(Waker::noop());
        assert!(mailbox.deliver(&batch, &grant(), &mut wakers));
    }
    drop(batch);
    assert!((100_000..110_000).contains(&memory.used()), "{}", memory.used());
    for mailbox in &slow[1..] {
        mailbox.drain();
    }
    assert!(
        (100_000..101_000).contains(&memory.used()),
        "the last receiver still holds the copy"
    );
    slow[0].take(&mut Vec::new(), Waker::noop());
    assert_eq!(memory.used(), 0);
}

#[test]
fn default_limits_permit_a_burst_of_small_messages_and_its_memory_is_released() {
    let queues = config::Queues::default();
    let memory = QueueMemory::new(queues.node_bytes_max.get(), Arc::default());
    let live_max = queues.live_bytes_max.as_usize();
    let mailbox = Mailbox::new(
        1,
        "c".into(),
        live_max,
        queues.bytes().as_usize(),
        &memory.holder(""),
    );
    let (mut wakers, mut events) = (Vec::new(), Vec::new());
    mailbox.peek(Waker::noop());
    for number in 0..60_000 {
        let batch = batch(QoS::AtMostOnce, 200);
        assert!(mailbox.deliver(&batch, &grant(), &mut wakers), "message {number}");
    }
    mailbox.take(&mut events, Waker::noop());
    assert_eq!(events.len(), 60_000);
    events.clear();
    mailbox.take(&mut events, Waker::noop());
    mailbox.take(&mut events, Waker::noop());
    assert!(events.capacity() <= EVENTS_KEPT && memory.used() == 0);
}

/// Compares the accounting with the growth of a process in which no other test runs.
#[test]
fn counted_memory_matches_the_growth_of_the_process() {
    const ALONE: &str = "FLOTILLA_TEST_ALONE";
    if std::env::var_os(ALONE).is_none() {
        let (_, module) = module_path!().split_once("::").unwrap();
        let name = format!("{module}::counted_memory_matches_the_growth_of_the_process");
        let mut alone = std::process::Command::new(std::env::current_exe().unwrap());
        let status = alone
            .args(["--exact", &name, "--nocapture"])
            .env(ALONE, "1")
            .status();
        return assert!(status.unwrap().success());
    }
    let resident = || crate::limits::overload::resident_bytes().unwrap() as f64;
    let memory = QueueMemory::new(u64::MAX, Arc::default());
    let mailbox = Mailbox::new(1, "c".into(), usize::MAX, usize::MAX, &memory.holder(""));
    mailbox.peek(Waker::noop());
    let (grant, mut wakers, before) = (grant(), Vec::new(), resident());
    for _ in 0..100_000 {
        assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 100), &grant, &mut wakers));
    }
    let (taken, counted) = (resident() - before, memory.used() as f64);
    println!("{:.0} bytes a message, {:.0} counted", taken / 1e5, counted / 1e5);
    assert!(
        (0.8..1.25).contains(&(counted / taken)),
        "{counted} counted, {taken} taken"
    );
}

#[test]
fn a_connection_with_a_full_socket_is_told_once_to_recheck_itself() {
    let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueReservation::unlimited());
    mailbox.recheck();
    assert!(mailbox.peek(Waker::noop()).recheck);
    assert!(!mailbox.peek(Waker::noop()).recheck);
    cluster::SessionWaker::queue_grew(&*mailbox);
    mailbox.peek(Waker::noop());
    assert!(mailbox.take(&mut Vec::new(), Waker::noop()).queue_grew);
}

fn grant() -> Arc<DeliveryOptions> {
    let subscription_ids = SmallVec::new();
    Arc::new(DeliveryOptions {
        qos: QoS::ExactlyOnce,
        no_local: false,
        retain_as_published: false,
        subscription_ids,
    })
}

#[test]
fn qos_0_is_dropped_before_qos_1_when_a_receiver_is_behind() {
    let mailbox = Mailbox::new(1, "c".into(), 2_000, 10_000, &QueueReservation::unlimited());
    let mut wakers = Vec::new();
    assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
    assert!(!mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
    assert!(mailbox.deliver(&batch(QoS::AtLeastOnce, 900), &grant(), &mut wakers));
    assert!(!mailbox.deliver(&batch(QoS::AtLeastOnce, 9_000), &grant(), &mut wakers));
}

#[test]
fn taking_makes_room_again() {
    let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueReservation::unlimited());
    let (mut wakers, mut events) = (Vec::new(), Vec::new());
    assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
    mailbox.take(&mut events, Waker::noop());
    assert_eq!(events.len(), 1);
    assert!(mailbox.deliver(&batch(QoS::AtMostOnce, 900), &grant(), &mut wakers));
    assert_eq!(wakers.len(), 1, "the registered waker is returned once");
}

#[test]
fn a_message_for_a_member_that_has_ended_is_given_back() {
    let mailbox = Mailbox::new(1, "c".into(), 1_000, 1_000, &QueueReservation::unlimited());
    let delivery = || {
        Box::new(Delivery {
            publication: batch(QoS::AtLeastOnce, 10).messages[0].publication.clone(),
            qos: QoS::AtLeastOnce,
            retain: false,
            subscription_ids: SmallVec::new(),
            expires_at: None,
            share: Some("$share/g/a".into()),
        })
    };
    let mut wakers = Vec::new();
    assert!(mailbox.deliver_one(delivery(), &mut wakers).is_ok());
    assert_eq!(mailbox.drain().len(), 1);
    assert!(mailbox.deliver_one(delivery(), &mut wakers).is_err());
}
