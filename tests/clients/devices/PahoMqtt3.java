import org.eclipse.paho.client.mqttv3.IMqttDeliveryToken;
import org.eclipse.paho.client.mqttv3.IMqttToken;
import org.eclipse.paho.client.mqttv3.MqttAsyncClient;
import org.eclipse.paho.client.mqttv3.MqttCallbackExtended;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;
import org.eclipse.paho.client.mqttv3.MqttMessage;

/**
 * A device that uses Paho's library for MQTT 3.1.1. With `awaitsSuback` it blocks in `connectComplete`,
 * as `MqttClient.subscribe` does.
 */
record PahoMqtt3(Device device, MqttAsyncClient client, boolean awaitsSuback) implements MqttCallbackExtended {
    static Device.Publisher connect(Device device, boolean awaitsSuback) throws MqttException, InterruptedException {
        MqttConnectOptions options = new MqttConnectOptions();
        options.setAutomaticReconnect(true);
        options.setCleanSession(false);
        MqttAsyncClient client = new MqttAsyncClient("tcp://127.0.0.1:" + device.port(), device.clientId());
        client.setCallback(new PahoMqtt3(device, client, awaitsSuback));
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
    public void connectionLost(Throwable cause) {
        device.print("disconnected: " + cause);
    }

    @Override
    public void deliveryComplete(IMqttDeliveryToken token) {}
}
