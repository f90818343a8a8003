import com.hivemq.client.mqtt.MqttClient;
import com.hivemq.client.mqtt.MqttClientBuilder;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt3.Mqtt3AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;

/** Devices that use HiveMQ's client. */
final class HiveMq {
    static void startMqtt3(int port, String clientId) {
        Mqtt3AsyncClient client = builder(port, clientId).useMqttVersion3().buildAsync();
        client.connectWith().cleanSession(false).send().join();
        client.subscribeWith()
                .topicFilter("fleet")
                .qos(MqttQos.AT_LEAST_ONCE)
                .callback(message -> Device.report(clientId, message.getPayloadAsBytes()))
                .send()
                .join();
    }

    static void startMqtt5(int port, String clientId) {
        Mqtt5AsyncClient client = builder(port, clientId).useMqttVersion5().buildAsync();
        client.connectWith().cleanStart(false).sessionExpiryInterval(3600).send().join();
        client.subscribeWith()
                .topicFilter("fleet")
                .qos(MqttQos.AT_LEAST_ONCE)
                .callback(message -> Device.report(clientId, message.getPayloadAsBytes()))
                .send()
                .join();
    }

    private static MqttClientBuilder builder(int port, String clientId) {
        return MqttClient.builder()
                .identifier(clientId)
                .serverHost("127.0.0.1")
                .serverPort(port)
                .automaticReconnectWithDefaultConfig()
                .addDisconnectedListener(
                        context -> System.out.println(clientId + " disconnected: " + context.getCause()));
    }
}
