import io.kubernetes.client.Copy;
import io.kubernetes.client.Exec;
import io.kubernetes.client.openapi.apis.CoreV1Api;
import io.kubernetes.client.util.Config;
import java.util.List;
import java.util.stream.Collectors;
import java.util.stream.IntStream;

/** Lists pods, runs commands and copies a file with Kubernetes' official Java client. */
class OfficialClient {
    public static void main(String[] arguments) throws Exception {
        var client = Config.fromConfig(System.getenv("KUBECONFIG"));
        var pods = new CoreV1Api(client).listNamespacedPod("default").execute().getItems();
        check("list", List.of("target"), pods.stream().map(pod -> pod.getMetadata().getName()).toList());

        for (int code : List.of(0, 3)) {
            String[] command = {"sh", "-c", "echo out; exit " + code};
            var process = new Exec(client).exec("default", "target", command, false);
            check("exec output", "out\n", new String(process.getInputStream().readAllBytes()));
            check("exec exit code " + code, code, process.waitFor());
        }

        var numbers = IntStream.rangeClosed(1, 20000).mapToObj(number -> number + "\n").collect(Collectors.joining());
        var copied = new String(new Copy(client).copyFileFromPod("default", "target", "/data/numbers").readAllBytes());
        check("copyFileFromPod size", numbers.length(), copied.length());
        check("copyFileFromPod contents", true, numbers.equals(copied));

        // The HTTP client's idle threads would keep the JVM running for a minute.
        System.exit(0);
    }

    static void check(String description, Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError(description + ": expected " + expected + ", got " + actual);
        }
        System.out.println("ok: " + description);
    }
}
