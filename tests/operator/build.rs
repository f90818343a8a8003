//! Has tests ignored that need a missing tool.

fn main() {
    test_tools::ignore_missing(&[
        "chromium",
        "haproxy",
        "kcat",
        "mqttjs",
        "nginx",
        "oauth2-proxy",
        "openssl",
        "postgresql",
        "tsc",
    ]);
}
