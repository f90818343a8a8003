//! The steps of a run. The drained node is back before the kill, and takes the killed node's
//! devices because it has the fewest. So none of three nodes holds more than about half the fleet.

use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::checks::{self, PINGRESP_MS_MAX, STALL};
use super::clients::{self, BlockingClient};
use super::processes::Processes;
use super::results::StepResult;
use super::{NodeWatch, Scene, WORKERS, wire};

const DRAINED: usize = 0;
const KILLED: usize = 1;
/// A node that runs until all are restarted.
const SURVIVOR: usize = 2;
const REST_SECONDS: u64 = 15;
const RETRY_WAIT: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug, PartialEq, PartialOrd, clap::ValueEnum)]
pub(super) enum Step {
    /// The cluster forms, and the workers subscribe.
    Start,
    /// The devices arrive.
    Connect,
    /// Every device reports once.
    Report,
    /// The memory is measured after a pause.
    Rest,
    /// Every device gets one message.
    Broadcast,
    /// The first node gets SIGTERM.
    Drain,
    /// It starts again.
    Rejoin,
    /// The second node is killed, and a broadcast follows at once.
    Kill,
    /// Statuses and reports are checked.
    Check,
    /// The killed node starts again.
    Recover,
    /// All nodes stop and start.
    Restart,
    /// Statuses and reports are checked again, and a broadcast checks the subscriptions.
    Recheck,
}

/// Runs and measures a step. A failure that the run cannot outlast also aborts the scene.
pub(super) fn measure(step: Step, scene: &Scene, processes: &mut Processes) -> StepResult {
    let name = format!("{step:?}").to_lowercase();
    scene.meter.lock().step.name.clone_from(&name);
    if let Err(error) = perform(step, scene, processes) {
        scene.abort(format!("{error:#}"));
    }
    if let Err(error) = scene.ensure_running() {
        scene.fail(format!("the run ends: {error}"));
    }
    let incidents = std::mem::take(&mut scene.devices.lock().incidents);
    incidents
        .failures()
        .into_iter()
        .for_each(|failure| scene.fail(failure));
    processes.scrape(scene, &name);
    processes.check_logs(scene, None);
    // The next step begins at once, so that no slow PINGRESP falls between two steps.
    let mut meter = scene.meter.lock();
    meter.sample(scene);
    let mut result = std::mem::take(&mut meter.step);
    meter.step.begun_seconds = result.begun_seconds + result.seconds;
    result.final_resident_bytes = meter.resident();
    result.incidents = incidents.summary();
    if result.slowest_ping_ms > PINGRESP_MS_MAX {
        result.fail(format!("a PINGRESP took {} ms", result.slowest_ping_ms));
    }
    result
}

fn perform(step: Step, scene: &Scene, processes: &mut Processes) -> Result<()> {
    let all = processes.cluster.all();
    match step {
        Step::Start => {
            processes.start(scene, &all)?;
            let left = || WORKERS.saturating_sub(scene.subscribed_workers.load(SeqCst));
            return scene.wait("workers to subscribe", left);
        }
        Step::Connect => scene.devices.lock().switch_on(),
        Step::Report => {
            scene.devices.lock().begin_round();
            scene.wait("reports to be acknowledged", || {
                scene.devices.lock().left_in_round()
            })?;
            check_reports(scene);
        }
        Step::Rest => {
            let begun = Instant::now();
            scene.wait("seconds to pass", || {
                REST_SECONDS.saturating_sub(begun.elapsed().as_secs()) as usize
            })?;
        }
        Step::Broadcast => {
            broadcast(scene, 0, None)?;
            check_broadcast(scene, 0);
        }
        Step::Drain => {
            processes.signal(scene, &[DRAINED], Signal::TERM);
            processes.reap(scene, &[DRAINED], step)?;
        }
        Step::Rejoin => processes.start(scene, &[DRAINED])?,
        Step::Kill => {
            // Later, the sender would have to compete with the returning devices.
            let sender = retry(scene, "connecting the sender", || connect_sender(scene))?;
            processes.signal(scene, &[KILLED], Signal::KILL);
            broadcast(scene, 1, Some(sender))?;
            processes.reap(scene, &[KILLED], step)?;
            await_online(scene)?;
            check_broadcast(scene, 1);
        }
        Step::Check => check_statuses_and_reports(scene),
        Step::Recheck => {
            check_statuses_and_reports(scene);
            broadcast(scene, 2, None)?;
            check_broadcast(scene, 2);
        }
        Step::Recover => processes.start(scene, &[KILLED])?,
        Step::Restart => {
            processes.signal(scene, &all, Signal::TERM);
            processes.reap(scene, &all, step)?;
            processes.start(scene, &all)?;
        }
    }
    await_online(scene)?;
    if matches!(step, Step::Drain | Step::Kill | Step::Restart) {
        await_wills(scene)?;
    }
    Ok(())
}

fn await_online(scene: &Scene) -> Result<()> {
    scene.wait("devices to come online", || {
        scene.size - scene.devices.lock().online
    })
}

/// Waits until all outboxes are empty. One look is not enough, because a shard may be between leaders.
fn await_wills(scene: &Scene) -> Result<()> {
    let mut last = String::new();
    let mut changed = Instant::now();
    let mut empty_looks = 0;
    while empty_looks < 3 {
        sleep(RETRY_WAIT);
        let running = || scene.nodes.iter().filter(|node| !node.is_stopped());
        let oldest: String = retry(scene, "reading the outboxes", || {
            running().map(outboxes).collect()
        })?;
        *scene.awaited.lock() = ("outboxes to empty", oldest.matches(';').count());
        empty_looks = if oldest.is_empty() { empty_looks + 1 } else { 0 };
        if oldest != last {
            last = oldest;
            changed = Instant::now();
        }
        ensure!(
            last.is_empty() || changed.elapsed() < STALL,
            "the outboxes make no progress: {last}"
        );
    }
    Ok(())
}

fn outboxes(node: &NodeWatch) -> Result<String> {
    ensure!(node.is_ready(), "the node at {} is not ready", node.admin);
    let socket = TcpStream::connect_timeout(&SocketAddr::new(node.mqtt.ip(), wire::OUTBOX_PORT), STALL)?;
    socket.set_read_timeout(Some(STALL))?;
    let line = std::io::read_to_string(socket)?;
    Ok(line
        .strip_suffix('\n')
        .context("the answer is incomplete")?
        .to_owned())
}

fn connect_sender(scene: &Scene) -> Result<BlockingClient> {
    BlockingClient::connect(scene.nodes[SURVIVOR].mqtt, "sender", false)
}

fn broadcast(scene: &Scene, number: u8, mut sender: Option<BlockingClient>) -> Result<()> {
    *scene.awaited.lock() = ("broadcast to be acknowledged", 1);
    let begun = Instant::now();
    retry(scene, "publishing the broadcast", || match sender.take() {
        Some(sender) => sender.broadcast(number),
        None => connect_sender(scene)?.broadcast(number),
    })?;
    println!("the broadcast is acknowledged after {:.1?}", begun.elapsed());
    Ok(())
}

fn check_broadcast(scene: &Scene, number: u8) {
    let missing = || scene.devices.lock().without_broadcast(number);
    scene.check(scene.wait("devices to get the broadcast", missing));
}

fn check_statuses_and_reports(scene: &Scene) {
    let statuses = retry(scene, "reading the statuses", || clients::read_statuses(scene));
    scene.check(statuses.and_then(|statuses| checks::all_online(&statuses)));
    check_reports(scene);
}

/// Checks the reports that are acknowledged by now.
fn check_reports(scene: &Scene) {
    let acknowledged = scene.devices.lock().acknowledged_reports();
    let missing = || checks::missing_reports(&acknowledged, &scene.received_reports.lock());
    scene.check(scene.wait("reports to reach a worker", missing));
}

fn retry<T>(scene: &Scene, action: &'static str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let begun = Instant::now();
    let mut shown = String::new();
    loop {
        scene.ensure_running()?;
        match attempt() {
            Err(error) if begun.elapsed() < STALL => {
                if shown != error.to_string() {
                    shown = error.to_string();
                    println!("{action}: {shown}: trying again");
                }
            }
            result => return result.context(action),
        }
        sleep(RETRY_WAIT);
    }
}
