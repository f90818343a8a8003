/* Connects to an MQTT listener as a device with mbedTLS 2 or 3 does, and verifies the server.
 * Usage: mbedtls_client HOST PORT CA CERTIFICATE KEY. Exits with 0 if the CONNACK accepts it. */

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <mbedtls/ctr_drbg.h>
#include <mbedtls/entropy.h>
#include <mbedtls/error.h>
#include <mbedtls/net_sockets.h>
#include <mbedtls/ssl.h>
#include <mbedtls/version.h>
#if MBEDTLS_VERSION_MAJOR >= 3
#include <psa/crypto.h>
#endif

#define READ_TIMEOUT_MS 10000
#define CHECK(call) check((call), #call)

static const unsigned char CONNECT[] = {0x10, 12, 0, 4, 'M', 'Q', 'T', 'T', 4, 2, 0, 0, 0, 0};
static const unsigned char CONNACK[] = {0x20, 2, 0, 0};

static mbedtls_entropy_context entropy;
static mbedtls_ctr_drbg_context generator;
static mbedtls_x509_crt authority, certificate;
static mbedtls_pk_context key;
static mbedtls_ssl_config config;
static mbedtls_ssl_context tls;
static mbedtls_net_context connection;

static void check(int result, const char *call) {
    char reason[200];
    if (result >= 0) return;
    mbedtls_strerror(result, reason, sizeof reason);
    fprintf(stderr, "%s: %s\n", call, reason);
    exit(1);
}

static void configure(const char *ca_file, const char *certificate_file, const char *key_file) {
    mbedtls_entropy_init(&entropy);
    mbedtls_ctr_drbg_init(&generator);
    mbedtls_x509_crt_init(&authority);
    mbedtls_x509_crt_init(&certificate);
    mbedtls_pk_init(&key);
    mbedtls_ssl_config_init(&config);
    CHECK(mbedtls_ctr_drbg_seed(&generator, mbedtls_entropy_func, &entropy, NULL, 0));
    CHECK(mbedtls_x509_crt_parse_file(&authority, ca_file));
    CHECK(mbedtls_x509_crt_parse_file(&certificate, certificate_file));
#if MBEDTLS_VERSION_MAJOR >= 3
    CHECK(psa_crypto_init());
    CHECK(mbedtls_pk_parse_keyfile(&key, key_file, NULL, mbedtls_ctr_drbg_random, &generator));
#else
    CHECK(mbedtls_pk_parse_keyfile(&key, key_file, NULL));
#endif
    CHECK(mbedtls_ssl_config_defaults(&config, MBEDTLS_SSL_IS_CLIENT, MBEDTLS_SSL_TRANSPORT_STREAM,
                                      MBEDTLS_SSL_PRESET_DEFAULT));
    mbedtls_ssl_conf_rng(&config, mbedtls_ctr_drbg_random, &generator);
    mbedtls_ssl_conf_authmode(&config, MBEDTLS_SSL_VERIFY_REQUIRED);
    mbedtls_ssl_conf_ca_chain(&config, &authority, NULL);
    mbedtls_ssl_conf_read_timeout(&config, READ_TIMEOUT_MS);
    CHECK(mbedtls_ssl_conf_own_cert(&config, &certificate, &key));
}

int main(int count, char **arguments) {
    unsigned char answer[sizeof CONNACK] = {0};
    if (count != 6) return 2;
    configure(arguments[3], arguments[4], arguments[5]);
    mbedtls_ssl_init(&tls);
    mbedtls_net_init(&connection);
    CHECK(mbedtls_ssl_setup(&tls, &config));
    CHECK(mbedtls_ssl_set_hostname(&tls, arguments[1]));
    CHECK(mbedtls_net_connect(&connection, "127.0.0.1", arguments[2], MBEDTLS_NET_PROTO_TCP));
    mbedtls_ssl_set_bio(&tls, &connection, mbedtls_net_send, NULL, mbedtls_net_recv_timeout);
    CHECK(mbedtls_ssl_handshake(&tls));
    CHECK(mbedtls_ssl_write(&tls, CONNECT, sizeof CONNECT));
    CHECK(mbedtls_ssl_read(&tls, answer, sizeof answer));
    return memcmp(answer, CONNACK, sizeof CONNACK) != 0;
}
