//! Marks the tests as ignored whose tools are missing.

fn main() {
    test_tools::ignore_missing(&[
        "clickhouse-server",
        "curl",
        "influxd",
        "victoria-metrics",
        "haproxy",
        "ipv6",
        "java-clients",
        "kcat",
        "mbedtls",
        "mosquitto",
        "mosquitto-recent",
        "mosquitto_pub",
        "mount",
        "mqttjs",
        "mypy",
        "namespaces",
        "node-red",
        "paho",
        "paho-1.6",
        "paho-go",
        "postgresql",
        "ruff",
        "strace",
        "stunnel",
        "tsc",
    ]);
}
