//! Has tests ignored that need a missing tool.

fn main() {
    test_tools::ignore_missing(&[
        "apache-kafka",
        "kcat",
        "mosquitto",
        "openssl",
        "pgbouncer",
        "postgresql",
    ]);
}
