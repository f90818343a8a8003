import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttAsyncClient;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/**
 * A device that uses Paho's library for MQTT 5.0. With `awaitsSuback` it blocks in `connectComplete`,
 * as `MqttClient.subscribe` does.
 */
record PahoMqtt5(Device device, MqttAsyncClient client, boolean awaitsSuback) implements MqttCallback {
    static Device.Publisher connect(Device device, boolean awaitsSuback) throws MqttException, InterruptedException {
        MqttConnectionOptions options = new MqttConnectionOptions();
        options.setAutomaticReconnect(true);
        options.setCleanStart(false);
        options.setSessionExpiryInterval(3600L);
        MqttAsyncClient client = new MqttAsyncClient("tcp://127.0.0.1:" + device.port(), device.clientId());
        client.setCallback(new PahoMqtt5(device, client, awaitsSuback));
        // The library does not retry its first connection.
        while (true) {
            try {
                client.connect(options).waitForCompletion();
                return (topic, payload) -> client.publish(topic, payload, 1, false);
            } catch (MqttException error) {
                device.print("failed: " + error);
                Thread.sleep(1000);
            }
        }
    }

    @Override
    public void connectComplete(boolean reconnect, String server) {
        try {
            IMqttToken subscribed = client.subscribe(device.filter(), 1);
            if (awaitsSuback) {
                subscribed.waitForCompletion();
            }
        } catch (MqttException error) {
            device.print("failed: " + error);
        }
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        device.report(message.getPayload());
    }

    @Override
    public void disconnected(MqttDisconnectResponse response) {
        device.print("disconnected: " + response);
    }

    @Override
    public void mqttErrorOccurred(MqttException error) {
        device.print("failed: " + error);
    }

    @Override
    public void deliveryComplete(IMqttToken token) {}

    @Override
    public void authPacketArrived(int reasonCode, MqttProperties properties) {}
}
