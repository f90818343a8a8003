"""A device with MicroPython. benchmarks/measure/src/field/device.rs describes what it does."""

import select
import sys
import time

from umqtt import robust, simple  # type: ignore[import-not-found]


def report(_topic: bytes, payload: bytes) -> None:
    # umqtt passes on a message that a break has cut off.
    if payload.strip():
        print(int(payload))


def main() -> None:
    _scheme, host, port, client_id, _qos = sys.argv[1:]
    client = robust.MQTTClient(client_id, host, int(port), keepalive=60)
    client.set_callback(report)
    began = time.time()
    client.reconnect()
    number = 0
    while True:
        if time.time() >= began + 5 * number:
            # With QoS 1, umqtt would wait for ever for a PUBACK that a break has lost.
            client.publish(f"readings/{client_id}", str(number))
            number += 1
        poller = select.poll()
        poller.register(client.sock, select.POLLIN)
        if poller.poll(100):
            # After a reconnect, the method of `robust` would block until another message comes.
            try:
                simple.MQTTClient.wait_msg(client)
            except OSError:
                client.reconnect()


if __name__ == "__main__":
    main()
