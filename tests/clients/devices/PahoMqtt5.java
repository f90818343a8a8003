import org.eclipse.paho.mqttv5.client.IMqttToken;
import org.eclipse.paho.mqttv5.client.MqttCallback;
import org.eclipse.paho.mqttv5.client.MqttClient;
import org.eclipse.paho.mqttv5.client.MqttConnectionOptions;
import org.eclipse.paho.mqttv5.client.MqttDisconnectResponse;
import org.eclipse.paho.mqttv5.common.MqttException;
import org.eclipse.paho.mqttv5.common.MqttMessage;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/** A device that uses Paho's library for MQTT 5.0. */
record PahoMqtt5(String clientId) implements MqttCallback {
    static void start(int port, String clientId) throws MqttException {
        MqttConnectionOptions options = new MqttConnectionOptions();
        options.setAutomaticReconnect(true);
        options.setCleanStart(false);
        options.setSessionExpiryInterval(3600L);
        MqttClient client = new MqttClient("tcp://127.0.0.1:" + port, clientId);
        client.setCallback(new PahoMqtt5(clientId));
        client.connect(options);
        client.subscribe("fleet", 1);
    }

    @Override
    public void messageArrived(String topic, MqttMessage message) {
        Device.report(clientId, message.getPayload());
    }

    @Override
    public void disconnected(MqttDisconnectResponse response) {
        System.out.println(clientId + " disconnected: " + response);
    }

    @Override
    public void mqttErrorOccurred(MqttException error) {
        System.out.println(clientId + " failed: " + error);
    }

    @Override
    public void connectComplete(boolean reconnect, String server) {}

    @Override
    public void deliveryComplete(IMqttToken token) {}

    @Override
    public void authPacketArrived(int reasonCode, MqttProperties properties) {}
}
