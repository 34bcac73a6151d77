import io.fabric8.kubernetes.client.KubernetesClient;
import io.fabric8.kubernetes.client.KubernetesClientBuilder;
import io.fabric8.kubernetes.client.dsl.ExecListener;
import io.fabric8.kubernetes.client.dsl.ExecWatch;
import io.fabric8.kubernetes.client.dsl.PodResource;
import java.io.DataInputStream;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Arrays;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.apache.spark.SparkConf;
import org.apache.spark.api.java.JavaSparkContext;

/** Uses a pod through fabric8 and the file in KUBECONFIG, and prints the results. Arguments: NAMESPACE POD. */
public final class Checks {
    private Checks() {}

    public static void main(String[] arguments) throws Exception {
        try (KubernetesClient client = new KubernetesClientBuilder().build()) {
            PodResource pod = client.pods().inNamespace(arguments[0]).withName(arguments[1]);
            copyBothWays(pod, 10);
            copyBothWays(pod, 300_000);
            closeInteractiveSession(pod);
        }
    }

    private static void copyBothWays(PodResource pod, int size) throws Exception {
        byte[] content = new byte[size];
        new Random().nextBytes(content);
        Path local = Files.write(Files.createTempFile("upload", ""), content);
        String remote = "/tmp/" + local.getFileName();
        boolean uploaded = pod.file(remote).upload(local);
        try (InputStream copy = pod.file(remote).read()) {
            boolean same = Arrays.equals(content, copy.readAllBytes());
            System.out.println(size + " bytes: uploaded " + uploaded + ", same " + same);
        }
    }

    private static void closeInteractiveSession(PodResource pod) throws Exception {
        CompletableFuture<Integer> closed = new CompletableFuture<>();
        ExecListener listener = new ExecListener() {
            @Override
            public void onClose(int code, String reason) {
                closed.complete(code);
            }

            @Override
            public void onFailure(Throwable error, Response response) {
                closed.completeExceptionally(error);
            }
        };
        try (ExecWatch session = pod.redirectingInput().redirectingOutput().usingListener(listener).exec("cat")) {
            session.getInput().write("hello".getBytes(StandardCharsets.UTF_8));
            session.getInput().flush();
            // readNBytes would end with a read of no bytes, on which fabric8's stream blocks.
            byte[] echo = new byte[5];
            new DataInputStream(session.getOutput()).readFully(echo);
            System.out.println("echo: " + new String(echo, StandardCharsets.UTF_8));
        }
        System.out.println("closed with " + closed.get(60, TimeUnit.SECONDS));
    }

    /** A Spark job that computes pi on the executors. PySpark's archive lacks the examples, and so SparkPi. */
    public static final class Pi {
        private static final int RADIUS = 2000;

        private Pi() {}

        public static void main(String[] arguments) {
            try (JavaSparkContext spark = new JavaSparkContext(new SparkConf())) {
                long points = spark.parallelize(IntStream.range(0, RADIUS).boxed().toList(), 4)
                    .map(row -> Math.round(Math.sqrt(RADIUS * RADIUS - (row + 0.5) * (row + 0.5))))
                    .reduce(Long::sum);
                System.out.printf("Pi is roughly %.2f%n", 4.0 * points / RADIUS / RADIUS);
            }
        }
    }
}
