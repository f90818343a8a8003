import com.hivemq.client.mqtt.MqttClient;
import com.hivemq.client.mqtt.MqttClientBuilder;
import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt3.Mqtt3AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;

/**
 * Devices that use HiveMQ's client. It repeats an unanswered SUBSCRIBE by itself. A publish that it
 * rejects has failed at once, which `getNow` turns into an exception.
 */
final class HiveMq {
    private static final MqttQos QOS = MqttQos.AT_LEAST_ONCE;

    static Device.Publisher connectMqtt3(Device device) {
        Mqtt3AsyncClient client = builder(device).useMqttVersion3().buildAsync();
        client.subscribeWith()
                .topicFilter(device.filter())
                .qos(QOS)
                .callback(message -> device.report(message.getPayloadAsBytes()))
                .send();
        client.connectWith().cleanSession(false).send().join();
        return (topic, payload) -> client.publishWith().topic(topic).qos(QOS).payload(payload).send().getNow(null);
    }

    static Device.Publisher connectMqtt5(Device device) {
        Mqtt5AsyncClient client = builder(device).useMqttVersion5().buildAsync();
        client.subscribeWith()
                .topicFilter(device.filter())
                .qos(QOS)
                .callback(message -> device.report(message.getPayloadAsBytes()))
                .send();
        client.connectWith().cleanStart(false).sessionExpiryInterval(3600).send().join();
        return (topic, payload) -> client.publishWith().topic(topic).qos(QOS).payload(payload).send().getNow(null);
    }

    private static MqttClientBuilder builder(Device device) {
        return MqttClient.builder()
                .identifier(device.clientId())
                .serverHost("127.0.0.1")
                .serverPort(device.port())
                .automaticReconnectWithDefaultConfig()
                .addDisconnectedListener(context -> device.print("disconnected: " + context.getCause()));
    }
}
