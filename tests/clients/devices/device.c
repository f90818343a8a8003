// Devices that use libmosquitto. ../tests/support/fleet/devices.rs describes the arguments and the output.
#include <mosquitto.h>
#include <mqtt_protocol.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { TEXT_BYTES = 256, KEEP_ALIVE_S = 60, FIRST_CLIENT_ID = 5 };

static const char *group;

static void subscribe(struct mosquitto *client, void *client_id, int code) {
    char filter[TEXT_BYTES];
    snprintf(filter, sizeof filter, "%s/+", group);
    if (code != 0 || mosquitto_subscribe(client, NULL, filter, 1) != MOSQ_ERR_SUCCESS) {
        printf("%s failed to subscribe after CONNACK %d\n", (char *)client_id, code);
    }
}

static void report_message(struct mosquitto *client, void *client_id, const struct mosquitto_message *message) {
    (void)client;
    printf("%s received %.*s\n", (char *)client_id, message->payloadlen, (char *)message->payload);
}

static void report_disconnect(struct mosquitto *client, void *client_id, int code) {
    (void)client;
    printf("%s disconnected: %d, %s\n", (char *)client_id, code, mosquitto_strerror(code));
}

static struct mosquitto *start(int port, const char *version, char *client_id) {
    struct mosquitto *client = mosquitto_new(client_id, false, client_id);
    mosquitto_property *properties = NULL;
    if (strcmp(version, "5") == 0) {
        mosquitto_int_option(client, MOSQ_OPT_PROTOCOL_VERSION, MQTT_PROTOCOL_V5);
        mosquitto_property_add_int32(&properties, MQTT_PROP_SESSION_EXPIRY_INTERVAL, 3600);
    }
    mosquitto_connect_callback_set(client, subscribe);
    mosquitto_message_callback_set(client, report_message);
    mosquitto_disconnect_callback_set(client, report_disconnect);
    int code = mosquitto_connect_bind_v5(client, "127.0.0.1", port, KEEP_ALIVE_S, NULL, properties);
    if (code != MOSQ_ERR_SUCCESS) {
        printf("%s failed: %s\n", client_id, mosquitto_strerror(code));
    }
    mosquitto_loop_start(client);
    return client;
}

static void publish(struct mosquitto *client, const char *client_id, int number) {
    char topic[TEXT_BYTES];
    char payload[TEXT_BYTES];
    snprintf(topic, sizeof topic, "%s/%s", group, client_id);
    int length = snprintf(payload, sizeof payload, "%s %d", client_id, number);
    int code = mosquitto_publish(client, NULL, topic, length, payload, 1, false);
    if (code == MOSQ_ERR_SUCCESS) {
        printf("%s accepted %d\n", client_id, number);
    } else {
        printf("%s rejected %d %s\n", client_id, number, mosquitto_strerror(code));
    }
}

int main(int count, char **arguments) {
    setvbuf(stdout, NULL, _IOLBF, 0);
    mosquitto_lib_init();
    group = arguments[4];
    struct mosquitto *clients[count];
    for (int at = FIRST_CLIENT_ID; at < count; at++) {
        clients[at] = start(atoi(arguments[1]), arguments[2], arguments[at]);
    }
    for (int number = 1;; number++) {
        for (int at = FIRST_CLIENT_ID; at < count; at++) {
            publish(clients[at], arguments[at], number);
        }
        usleep(atoi(arguments[3]) * 1000);
    }
}
