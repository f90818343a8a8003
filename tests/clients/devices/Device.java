import java.io.File;
import java.lang.reflect.Method;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;

/**
 * Devices that use a Java library. The first argument is "paho", "paho-blocking" or "hivemq".
 * ../tests/support/fleet/devices.rs describes the other arguments and the output.
 */
record Device(int port, int intervalMs, String group, String clientId) {
    /** A library's call that publishes with QoS 1, and does not wait for the PUBACK. */
    interface Publisher {
        void publish(String topic, byte[] payload) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        for (String clientId : Arrays.copyOfRange(arguments, 5, arguments.length)) {
            // Paho's back-off is a static field. Each device needs its own, as on a machine of its own.
            Class<?> device = arguments[0].equals("hivemq") ? Device.class : loadAgain();
            Method start = device.getDeclaredMethod("start", String[].class, String.class);
            start.setAccessible(true);
            start.invoke(null, arguments, clientId);
        }
    }

    /** A copy of this class, with copies of the libraries. */
    private static Class<?> loadAgain() throws Exception {
        List<URL> classPath = new ArrayList<>();
        for (String entry : System.getProperty("java.class.path").split(File.pathSeparator)) {
            classPath.add(new File(entry).toURI().toURL());
        }
        ClassLoader loader = new URLClassLoader(classPath.toArray(URL[]::new), ClassLoader.getPlatformClassLoader());
        Thread.currentThread().setContextClassLoader(loader);
        return loader.loadClass("Device");
    }

    private static void start(String[] arguments, String clientId) {
        int port = Integer.parseInt(arguments[1]);
        int intervalMs = Integer.parseInt(arguments[3]);
        Device device = new Device(port, intervalMs, arguments[4], clientId);
        new Thread(() -> device.run(arguments[0] + " " + arguments[2])).start();
    }

    private void run(String kind) {
        try {
            Publisher publisher = connect(kind);
            for (int number = 1; ; number++) {
                publish(publisher, number);
                Thread.sleep(intervalMs);
            }
        } catch (Exception error) {
            print("ended: " + error);
        }
    }

    private Publisher connect(String kind) throws Exception {
        return switch (kind) {
            case "paho 3.1.1" -> PahoMqtt3.connect(this, false);
            case "paho 5" -> PahoMqtt5.connect(this, false);
            case "paho-blocking 3.1.1" -> PahoMqtt3.connect(this, true);
            case "paho-blocking 5" -> PahoMqtt5.connect(this, true);
            case "hivemq 3.1.1" -> HiveMq.connectMqtt3(this);
            case "hivemq 5" -> HiveMq.connectMqtt5(this);
            default -> throw new IllegalArgumentException("unknown library or version: " + kind);
        };
    }

    private void publish(Publisher publisher, int number) {
        byte[] payload = (clientId + " " + number).getBytes(StandardCharsets.UTF_8);
        try {
            publisher.publish(group + "/" + clientId, payload);
            print("accepted " + number);
        } catch (Exception error) {
            print("rejected " + number + " " + error);
        }
    }

    String filter() {
        return group + "/+";
    }

    void report(byte[] payload) {
        print("received " + new String(payload, StandardCharsets.UTF_8));
    }

    void print(String event) {
        System.out.println(clientId + " " + event);
    }
}
