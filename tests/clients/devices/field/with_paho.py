"""A device with Paho. benchmarks/measure/src/field/device.rs describes what it does."""

import itertools
import sys
import time

from paho.mqtt.client import Client, MQTTMessage
from paho.mqtt.enums import CallbackAPIVersion


def report(_client: Client, _userdata: object, message: MQTTMessage) -> None:
    print(int(message.payload), flush=True)


def main() -> None:
    scheme, host, port, client_id, qos = sys.argv[1:]
    client = Client(CallbackAPIVersion.VERSION2, client_id, clean_session=False)
    if scheme == "mqtts":
        client.tls_set("cert.pem")
        # The certificate does not name the line's address.
        client.tls_insecure_set(True)
    client.on_message = report
    client.connect_async(host, int(port), keepalive=60)
    client.loop_start()
    for number in itertools.count():
        client.publish(f"readings/{client_id}", number, int(qos))
        time.sleep(5)


if __name__ == "__main__":
    main()
