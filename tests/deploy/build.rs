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
        "mmdebstrap",
        "mosquitto_pub",
        "mount",
        "nginx",
        "nginx-stream",
        "openapi-spec-validator",
        "openssl",
        "prometheus",
        "promtool",
        "qemu-system-x86_64",
        "readme-generator",
        "systemd-analyze",
    ]);
}
