import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.*;
import org.apache.curator.retry.RetryForever;

/**
 * A service with an election of Curator. It obeys the same lines as `contender.py`, and `select` joins with a
 * LeaderSelector. The arguments are the session's timeout in milliseconds, the servers, the election and the identity.
 */
public class Latch {
    static AutoCloseable election;
    static CountDownLatch leads;

    public static void main(String[] arguments) throws Exception {
        var timeout = Integer.parseInt(arguments[0]);
        var client = CuratorFrameworkFactory.newClient(arguments[1], timeout, timeout, new RetryForever(100));
        client.start();
        client.blockUntilConnected();
        for (var words = new Scanner(System.in); words.hasNext(); ) {
            var answer = "done";
            switch (words.next()) {
                case "join" -> join(client, "/" + arguments[2], arguments[3]);
                case "select" -> select(client, "/" + arguments[2], arguments[3]);
                case "lead" -> answer = leads.await(60, TimeUnit.SECONDS) ? "done" : "waits";
                case "leave" -> election.close();
                default -> answer = put(words.next());
            }
            System.out.println(answer);
        }
        System.exit(0);
    }

    static void join(CuratorFramework client, String path, String identity) throws Exception {
        var latch = new LeaderLatch(client, path, identity);
        election = latch;
        leads = new CountDownLatch(1);
        latch.addListener(new LeaderLatchListener() {
            public void isLeader() {
                leads.countDown();
            }

            public void notLeader() {}
        });
        latch.start();
        while (latch.getOurPath() == null) {
            Thread.sleep(5);
        }
    }

    static void select(CuratorFramework client, String path, String identity) {
        var selector = new LeaderSelector(client, path, new LeaderSelectorListenerAdapter() {
            public void takeLeadership(CuratorFramework client) throws Exception {
                leads.countDown();
                Thread.sleep(Long.MAX_VALUE);
            }
        });
        election = selector;
        leads = new CountDownLatch(1);
        selector.setId(identity);
        selector.start();
    }

    static String put(String text) {
        try {
            var request = (HttpURLConnection) URI.create(System.getenv("STORE")).toURL().openConnection();
            request.setRequestMethod("PUT");
            request.setDoOutput(true);
            request.getOutputStream().write(text.getBytes());
            return "" + request.getResponseCode();
        } catch (IOException error) {
            return "closed";
        }
    }
}
