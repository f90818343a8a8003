//! HTTP requests to a node's admin listener.

/// The body of a successful answer.
pub(crate) fn get(port: u16, path: &str) -> std::io::Result<String> {
    test_tools::http::get(format_args!("127.0.0.1:{port}"), path)
}

/// Whether a node is ready for clients.
pub(crate) fn is_ready(port: u16) -> bool {
    get(port, "/readyz").is_ok()
}

/// Sends a JSON body; an error unless it is accepted.
pub(crate) fn post(port: u16, path: &str, body: &str) -> anyhow::Result<()> {
    let line = format!("POST {path}");
    let (status, answer) = test_tools::http::open(format_args!("127.0.0.1:{port}"), &line, &[], body)?;
    let answer = std::io::read_to_string(answer)?;
    anyhow::ensure!((200..300).contains(&status), "{line} answered {status}: {answer}");
    Ok(())
}
