import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.*;
import org.apache.curator.framework.recipes.locks.*;
import org.apache.curator.retry.RetryOneTime;
import org.apache.zookeeper.recipes.leader.LeaderElectionSupport;
import org.apache.zookeeper.recipes.lock.WriteLock;

/** For a line `RECIPE PATH`, takes that lock and prints whether it was free. A line `release -` releases it. */
public class Recipes {
    static AutoCloseable held;

    public static void main(String[] arguments) throws Exception {
        var client = CuratorFrameworkFactory.newClient(arguments[0], new RetryOneTime(100));
        client.start();
        client.blockUntilConnected();
        for (var words = new Scanner(System.in); words.hasNext(); ) {
            System.out.println(run(client, words.next(), words.next()));
        }
        System.exit(0);
    }

    static boolean run(CuratorFramework client, String recipe, String path) throws Exception {
        var zookeeper = client.getZookeeperClient().getZooKeeper();
        switch (recipe) {
            case "mutex":
                return take(new InterProcessMutex(client, path));
            case "read":
                return take(new InterProcessReadWriteLock(client, path).readLock());
            case "write":
                return take(new InterProcessReadWriteLock(client, path).writeLock());
            case "semaphore":
                return take(new InterProcessSemaphoreMutex(client, path));
            case "latch":
                var latch = new LeaderLatch(client, path);
                latch.start();
                held = latch;
                return latch.await(20, TimeUnit.SECONDS);
            case "selector":
                return select(client, path);
            case "zookeeper-lock":
                client.createContainers(path);
                var lock = new WriteLock(zookeeper, path, null);
                held = lock::unlock;
                return lock.lock();
            case "zookeeper-election":
                client.createContainers(path);
                var election = new LeaderElectionSupport();
                election.setZooKeeper(zookeeper);
                election.setRootNodeName(path);
                election.setHostName("me");
                election.start();
                held = election::stop;
                return "me".equals(election.getLeaderHostName());
            default:
                held.close();
                return true;
        }
    }

    static boolean take(InterProcessLock lock) throws Exception {
        held = lock::release;
        return lock.acquire(2, TimeUnit.SECONDS);
    }

    static boolean select(CuratorFramework client, String path) throws Exception {
        var leads = new CountDownLatch(1);
        var ends = new CountDownLatch(1);
        new LeaderSelector(client, path, new LeaderSelectorListenerAdapter() {
            public void takeLeadership(CuratorFramework client) throws Exception {
                leads.countDown();
                ends.await();
            }
        }).start();
        held = ends::countDown;
        return leads.await(20, TimeUnit.SECONDS);
    }
}
