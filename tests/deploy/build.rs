//! Has tests ignored that need a missing tool.

fn main() {
    test_tools::ignore_missing(&[
        "actionlint",
        "checkov",
        "container-runtime",
        "curl",
        "docker-compose",
        "docker-engine",
        "dpkg",
        "hadolint",
        "haproxy",
        "helm",
        "ip",
        "kubernetes",
        "kubernetes-validate",
        "mosquitto_pub",
        "mount",
        "nginx",
        "nginx-stream",
        "openapi-spec-validator",
        "openssl",
        "prometheus",
        "promtool",
        "readme-generator",
        "systemd-analyze",
    ]);
}
