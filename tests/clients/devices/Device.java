import java.nio.charset.StandardCharsets;
import java.util.Arrays;

/**
 * Devices that use a Java library. The first argument is "paho" or "hivemq".
 * ../tests/support/fleet/devices.rs describes the other arguments and the output.
 */
final class Device {
    public static void main(String[] arguments) throws Exception {
        int port = Integer.parseInt(arguments[1]);
        String kind = arguments[0] + " " + arguments[2];
        for (String clientId : Arrays.copyOfRange(arguments, 3, arguments.length)) {
            switch (kind) {
                case "paho 3.1.1" -> PahoMqtt3.start(port, clientId);
                case "paho 5" -> PahoMqtt5.start(port, clientId);
                case "hivemq 3.1.1" -> HiveMq.startMqtt3(port, clientId);
                case "hivemq 5" -> HiveMq.startMqtt5(port, clientId);
                default -> throw new IllegalArgumentException("unknown library or version: " + kind);
            }
        }
        Thread.currentThread().join();
    }

    static void report(String clientId, byte[] payload) {
        System.out.println(clientId + " received " + new String(payload, StandardCharsets.UTF_8));
    }
}
