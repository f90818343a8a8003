//! Marks the tests as ignored whose tools are missing.

fn main() {
    test_tools::ignore_missing(&[
        "clickhouse-server",
        "curl",
        "influxd",
        "victoria-metrics",
        "haproxy",
        "ipv6",
        "kcat",
        "mbedtls",
        "mosquitto",
        "mosquitto_pub",
        "mount",
        "mqttjs",
        "namespaces",
        "node-red",
        "paho",
        "paho-1.6",
        "postgresql",
        "strace",
    ]);
}
