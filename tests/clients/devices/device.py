"""Devices that use Paho. ../tests/support/fleet/devices.rs describes the arguments and the output."""

import sys
import threading

from paho.mqtt.client import Client, MQTTMessage, MQTTv5
from paho.mqtt.enums import CallbackAPIVersion
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties


def start(port: int, version: str, client_id: str) -> None:
    def report(_client: Client, _userdata: object, message: MQTTMessage) -> None:
        # A single write, so that the lines of several threads do not mix.
        sys.stdout.write(f"{client_id} received {message.payload.decode()}\n")

    if version == "5":
        properties = Properties(PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 3600
        client = Client(CallbackAPIVersion.VERSION2, client_id, protocol=MQTTv5)
        client.connect("127.0.0.1", port, clean_start=False, properties=properties)
    else:
        client = Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False)
        client.connect("127.0.0.1", port)
    client.on_message = report
    client.subscribe("fleet", qos=1)
    threading.Thread(target=client.loop_forever).start()


def main() -> None:
    port, version, *client_ids = sys.argv[1:]
    for client_id in client_ids:
        start(int(port), version, client_id)


if __name__ == "__main__":
    main()
