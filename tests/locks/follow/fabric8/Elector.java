import io.fabric8.kubernetes.client.DefaultKubernetesClient;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderCallbacks;
import io.fabric8.kubernetes.client.extended.leaderelection.LeaderElectionConfigBuilder;
import io.fabric8.kubernetes.client.extended.leaderelection.resourcelock.LeaseLock;
import java.time.Duration;

/** Takes part in an election for ever. The arguments are the Lease and the identity. It prints its process id. */
public class Elector {
    public static void main(String[] arguments) {
        var config = new LeaderElectionConfigBuilder()
            .withName(arguments[0])
            .withLock(new LeaseLock("default", arguments[0], arguments[1]))
            .withLeaseDuration(Duration.ofSeconds(15))
            .withRenewDeadline(Duration.ofSeconds(10))
            .withRetryPeriod(Duration.ofMillis(500))
            .withLeaderCallbacks(new LeaderCallbacks(() -> {}, () -> {}, leader -> {}))
            .build();
        var client = new DefaultKubernetesClient();
        System.out.println(ProcessHandle.current().pid());
        while (true) {
            client.leaderElector().withConfig(config).build().run();
        }
    }
}
