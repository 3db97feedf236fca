import io.fabric8.kubernetes.api.model.ConfigMapBuilder;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import java.io.ByteArrayOutputStream;
import java.util.List;

/** Lists pods, applies an object, runs a command and reads a log with the fabric8 client. */
class Fabric8Client {
    public static void main(String[] arguments) throws Exception {
        try (var client = new KubernetesClientBuilder().build()) {
            var pods = client.pods().inNamespace("default");
            var names = pods.list().getItems().stream().map(pod -> pod.getMetadata().getName()).toList();
            check("list", List.of("target"), names);

            var maps = client.configMaps().inNamespace("default");
            for (var state : List.of("created", "changed")) {
                var map = new ConfigMapBuilder().withNewMetadata().withName("fabric8").endMetadata();
                maps.resource(map.addToData("state", state).build()).serverSideApply();
                check("apply " + state + " the object", state, maps.withName("fabric8").get().getData().get("state"));
            }

            var target = pods.withName("target");
            var out = new ByteArrayOutputStream();
            var err = new ByteArrayOutputStream();
            String[] command = {"sh", "-c", "echo out; echo err >&2; exit 3"};
            try (var process = target.writingOutput(out).writingError(err).exec(command)) {
                check("exec exit code", 3, process.exitCode().get());
                check("exec output", List.of("out\n", "err\n"), List.of(out.toString(), err.toString()));
            }

            check("logs", "started\n", target.getLog());
        }
    }

    static void check(String description, Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError(description + ": expected " + expected + ", got " + actual);
        }
        System.out.println("ok: " + description);
    }
}
