//! HTTP requests to a node's admin listener.

/// The body of a successful answer.
pub(crate) fn get(port: u16, path: &str) -> std::io::Result<String> {
    test_tools::http::get(format_args!("127.0.0.1:{port}"), path)
}

/// Whether a node is ready for clients.
pub(crate) fn is_ready(port: u16) -> bool {
    get(port, "/readyz").is_ok()
}
