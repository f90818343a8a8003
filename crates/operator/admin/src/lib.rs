//! HTTP server for operators: health checks (`/livez`, `/readyz`, `/startupz`, `/healthz`),
//! `/metrics`, the API under `/api/v1`, the dashboard at `/`, and `/runbooks`.

mod access;
mod alarms;
mod audit;
mod certificates;
mod connection;
mod dashboard;
mod error;
mod exposition;
mod health;
mod history;
mod http;
mod last_known;
mod local_token;
mod member_metrics;
mod node;
mod openapi;
mod process;
mod routes;
mod runbooks;
mod scope;
mod sign_in;
mod stream_metrics;
mod suggestions;
mod tls;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Query, State};
use axum::http::{StatusCode, header};
use axum::middleware;
use axum::response::IntoResponse;
use axum::routing::{any, get};
use broker::operator::Operator;
use metrics_exporter_prometheus::PrometheusHandle;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinHandle;
use tokio::time::MissedTickBehavior;

pub use access::{Access, TOKEN_BYTES_MIN, Tokens};
pub use health::{Condition, Health, Probe};
pub use local_token::LocalToken;
use node::NodeCell;
pub use node::{Node, Process, SharedBroker};
pub use routes::document as openapi_document;
pub use runbooks::Manual;
pub use sign_in::SignIn;
pub use tls::TlsCertificate;

/// Interval for checking the rules of the alarms, and for moving histogram samples into buckets.
/// That limits the memory of samples that are not scraped.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Time for requests in progress to finish at shutdown.
const STOP_LIMIT: Duration = Duration::from_secs(1);
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4";

/// The parts of a program that its build decides. Its `main` passes them in, so that a new commit or
/// page rebuilds no library.
#[derive(Debug, Clone, Copy)]
pub struct BuildInfo {
    /// Version of Flotilla.
    pub version: &'static str,
    /// Git commit of the build.
    pub commit: &'static str,
    /// Version of the Rust compiler.
    pub rustc: &'static str,
    /// The pages at `/docs` and `/runbooks`.
    pub manual: Manual,
}

/// A running admin listener.
pub struct Admin {
    address: SocketAddr,
    node: NodeCell,
    access: Tokens,
    history: history::Recorder,
    stop: watch::Sender<bool>,
    server: JoinHandle<()>,
    upkeep: JoinHandle<()>,
}

/// State of the health and metrics routes.
#[derive(Clone)]
struct Shared {
    health: Arc<Health>,
    node: NodeCell,
    metrics: PrometheusHandle,
    /// Held while metrics are rendered. Frequent requests are served one by one, so that they
    /// cannot occupy all threads.
    rendering: Arc<Mutex<()>>,
    build: BuildInfo,
    started: Instant,
}

impl Admin {
    /// Binds the address and starts to serve requests, with HTTPS if there is a certificate. Must
    /// be called on a Tokio runtime.
    pub async fn start(
        bind: SocketAddr,
        health: Arc<Health>,
        metrics: PrometheusHandle,
        build: BuildInfo,
        access: Access,
        certificate: Option<Arc<TlsCertificate>>,
    ) -> io::Result<Self> {
        let listener = broker::listen(bind, false)?;
        let address = listener.local_addr()?;
        let (stop, stopping) = watch::channel(false);

        let node = NodeCell::default();
        let history = history::Recorder::default();
        let shared = Shared {
            health,
            node: Arc::clone(&node),
            metrics,
            rendering: Arc::default(),
            build,
            started: Instant::now(),
        };
        let access = Tokens::new(access);
        let upkeep = tokio::spawn(run_upkeep(shared.clone(), access.clone()));
        let api = routes::all()
            .route("/api/{*path}", any(routes::unknown))
            .with_state(Arc::clone(&node))
            .layer(Extension(history.clone()))
            .layer(middleware::from_fn_with_state(
                Arc::clone(&node),
                last_known::warn,
            ))
            .layer(DefaultBodyLimit::max(http::BODY_BYTES_MAX))
            .layer(middleware::from_fn_with_state(Arc::clone(&node), scope::guard))
            .layer(middleware::from_fn_with_state(Arc::default(), audit::log))
            .layer(middleware::from_fn_with_state(
                (access.clone(), Arc::clone(&node)),
                access::guard,
            ));
        let router = router(shared, access.clone())
            .merge(api)
            .merge(runbooks::routes(build.manual))
            .merge(dashboard::routes(Arc::clone(&node)))
            .layer(middleware::from_fn(tls::guard));
        // A layer of the router itself would run after the route has been chosen.
        let router = Router::new()
            .fallback_service(router.with_state::<()>(()))
            .layer(middleware::from_fn(routes::decode_hex_name));
        let listener = connection::LimitedListener::new(listener, certificate.map(TlsCertificate::acceptor));
        let server = tokio::spawn(listener.serve(router, stopping));
        Ok(Self {
            address,
            node,
            access,
            history,
            stop,
            server,
            upkeep,
        })
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Enables `/api/v1` for a node that has started, and records the history in a file of its data
    /// directory until shutdown. Call it once.
    pub fn serve(&self, node: Node) {
        let node = Arc::clone(self.node.get_or_init(|| Arc::new(node)));
        if let Ok(operator) = node.operator() {
            self.access.report_to(&operator);
        }
        let file = node.config.node.data_dir.join("history.jsonl");
        let history = self.history.clone();
        let recording = async move { history.record(&node, file).await };
        let mut stopping = self.stop.subscribe();
        tokio::spawn(async move {
            tokio::select! {
                () = recording => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
        });
    }

    /// Returns a handle for replacing the API tokens.
    pub fn tokens(&self) -> Tokens {
        self.access.clone()
    }

    /// Stops. Requests in progress get a moment to finish.
    pub async fn shutdown(mut self) {
        self.upkeep.abort();
        self.stop.send_replace(true);
        if tokio::time::timeout(STOP_LIMIT, &mut self.server).await.is_err() {
            self.server.abort();
        }
    }
}

fn router(shared: Shared, access: Tokens) -> Router {
    let guard = middleware::from_fn_with_state(access, access::guard_metrics);
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/startupz", get(startupz))
        .route("/healthz", get(readyz))
        .route("/metrics", get(metrics).layer(guard))
        .with_state(shared)
}

async fn run_upkeep(shared: Shared, access: Tokens) {
    let mut monitor = None;
    let mut ticks = tokio::time::interval(UPKEEP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        shared.metrics.run_upkeep();
        let Some(operator) = shared.operator() else {
            continue;
        };
        access.report_to(&operator);
        let monitor = monitor.get_or_insert_with(|| alarms::Monitor::new(operator.node_name()));
        let text = shared.render();
        let mut conditions = monitor.check(&text, shared.started.elapsed().as_secs());
        for condition in &mut conditions {
            condition.clients = alarms::clients_of(condition, &operator);
        }
        operator.report_conditions(conditions);
    }
}

type Parameters = Query<Vec<(String, String)>>;

/// Liveness: succeeds if the runtime is able to respond. Must not depend on other nodes, since
/// Kubernetes would restart all nodes during a network partition.
async fn livez(State(shared): State<Shared>, parameters: Parameters) -> impl IntoResponse {
    answer(shared.health.live(), &parameters)
}

async fn readyz(State(shared): State<Shared>, parameters: Parameters) -> impl IntoResponse {
    let mut pairs = parameters.iter();
    let excludes_open = pairs.any(|(name, value)| name == "exclude" && value == "open");
    answer(shared.health.ready(!excludes_open), &parameters)
}

async fn startupz(State(shared): State<Shared>, parameters: Parameters) -> impl IntoResponse {
    answer(shared.health.started(), &parameters)
}

async fn metrics(State(shared): State<Shared>) -> impl IntoResponse {
    let _guard = shared.rendering.lock().await;
    let mut text = shared.render();
    process::write_build_info(&mut text, &shared.build);
    process::write_metrics(&mut text, shared.started.elapsed());
    process::write_runtime(&mut text, &tokio::runtime::Handle::current().metrics());
    ([(header::CONTENT_TYPE, METRICS_CONTENT_TYPE)], text)
}

impl Shared {
    /// `None` while the node starts or stops.
    fn operator(&self) -> Option<Operator> {
        self.node.get()?.operator().ok()
    }

    /// The metrics of the broker, without those of the process.
    fn render(&self) -> String {
        let operator = self.operator();
        if let Some(operator) = &operator {
            operator.export_traffic();
        }
        let mut text = self.metrics.render();
        if let Some(operator) = &operator {
            member_metrics::write(&mut text, operator.cluster().ops());
            stream_metrics::write(&mut text, operator);
        }
        text
    }
}

fn answer(probe: Probe, parameters: &Parameters) -> impl IntoResponse + use<> {
    let verbose = parameters
        .iter()
        .any(|(name, value)| name == "verbose" && value != "0");
    let status = if probe.passed() {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    let body = if verbose || !probe.passed() {
        probe.to_string()
    } else {
        "ok\n".to_owned()
    };
    (status, [(header::CACHE_CONTROL, "no-store")], body)
}

#[cfg(test)]
mod tests;
