//! Has tests ignored that need a missing tool.

fn main() {
    test_tools::ignore_missing(&["chromium", "mqttjs", "oauth2-proxy", "openssl", "tsc"]);
}
