"""A device with MicroPython. benchmarks/measure/src/field/device.rs describes what it does."""

import select
import sys
import time

from umqtt.robust import MQTTClient  # type: ignore[import-not-found]


def report(_topic: bytes, payload: bytes) -> None:
    # umqtt passes on a message that a break has cut off.
    if payload.strip():
        print(int(payload))


def main() -> None:
    _scheme, host, port, client_id, qos = sys.argv[1:]
    client = MQTTClient(client_id, host, int(port), keepalive=60)
    client.set_callback(report)
    began = time.time()
    client.reconnect()
    number = 0
    while True:
        if time.time() >= began + 5 * number:
            # This waits for the PUBACK, and handles the messages before it.
            client.publish(f"readings/{client_id}", str(number), qos=int(qos))
            number += 1
        poller = select.poll()
        poller.register(client.sock, select.POLLIN)
        if poller.poll(100):
            client.wait_msg()


if __name__ == "__main__":
    main()
