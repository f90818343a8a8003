import org.eclipse.paho.client.mqttv3.MqttClient;
import org.eclipse.paho.client.mqttv3.MqttConnectOptions;
import org.eclipse.paho.client.mqttv3.MqttException;

/** A device that uses Paho's library for MQTT 3.1.1. */
final class PahoMqtt3 {
    static void start(int port, String clientId) throws MqttException {
        MqttConnectOptions options = new MqttConnectOptions();
        options.setAutomaticReconnect(true);
        options.setCleanSession(false);
        MqttClient client = new MqttClient("tcp://127.0.0.1:" + port, clientId);
        client.connect(options);
        client.subscribe("fleet", 1, (topic, message) -> Device.report(clientId, message.getPayload()));
    }
}
