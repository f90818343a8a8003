"""Devices that use Paho. ../tests/support/fleet/devices.rs describes the arguments and the output."""

import itertools
import sys
import threading
import time

from paho.mqtt.client import Client, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion, MQTTErrorCode
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties


def connect(port: int, version: str, client_id: str) -> Client:
    if version == "5":
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5)
        client.connect("127.0.0.1", port, clean_start=False, properties=properties)
    else:
        client = Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False)
        client.connect("127.0.0.1", port)
    return client


def run(client: Client, interval_s: float, group: str, client_id: str) -> None:
    def report(event: str) -> None:
        # A single write, so that the lines of several threads do not mix.
        sys.stdout.write(f"{client_id} {event}\n")

    def subscribe(*_details: object) -> None:
        client.subscribe(f"{group}/+", qos=1)

    client.on_connect = subscribe
    client.on_message = lambda _client, _userdata, message: report(f"received {message.payload.decode()}")
    client.on_disconnect = lambda _client, _userdata, _flags, reason, _properties: report(f"disconnected: {reason}")
    client.loop_start()
    for number in itertools.count(1):
        code = client.publish(f"{group}/{client_id}", f"{client_id} {number}", qos=1).rc
        if code == MQTTErrorCode.MQTT_ERR_SUCCESS:
            report(f"accepted {number}")
        else:
            report(f"rejected {number} {code.name}")
        time.sleep(interval_s)


def main() -> None:
    port, version, interval_ms, group, *client_ids = sys.argv[1:]
    for client_id in client_ids:
        client = connect(int(port), version, client_id)
        threading.Thread(target=run, args=(client, int(interval_ms) / 1000, group, client_id)).start()
    # The library cannot start threads after the main thread has ended.
    threading.Event().wait()


if __name__ == "__main__":
    main()
