import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.util.Scanner;
import java.util.concurrent.Semaphore;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryForever;

/** Runs the Java recipe in two threads. recipes.py describes the commands, and writes the class Refusal. */
public class Workers {
    private static final Semaphore resumed = new Semaphore(0);
    private static volatile String wanted;

    public static void main(String[] arguments) throws Exception {
        // HikariCP then checks a connection each time that it is taken.
        System.setProperty("com.zaxxer.hikari.aliveBypassWindowMs", "-1");
        var pool = new HikariDataSource();
        pool.setJdbcUrl(System.getenv("DATABASE_URL"));
        pool.setMaximumPoolSize(2);
        pool.setAutoCommit(!arguments[0].equals("no-autocommit"));
        pool.setValidationTimeout(25_000);
        var zookeeper = CuratorFrameworkFactory.newClient(System.getenv("ZOOKEEPER"), new RetryForever(100));
        zookeeper.start();
        var orders = new Orders(zookeeper, pool);
        for (var lines = new Scanner(System.in); lines.hasNextLine(); ) {
            var words = lines.nextLine().split(" ");
            if (words[0].equals("resume")) {
                resumed.release();
            } else {
                wanted = words[3];
                new Thread(() -> System.out.println(work(orders, words))).start();
            }
        }
        System.exit(0);
    }

    private static String work(Orders orders, String[] words) {
        try {
            orders.pay(Long.parseLong(words[1]), Long.parseLong(words[2]));
            return "done";
        } catch (Exception error) {
            var isRefusal = error instanceof SQLException sql && sql.getMessage().contains("stale")
                && Refusal.is(orders.pool().getJdbcUrl(), sql);
            return isRefusal ? "refused" : "failed: " + error.toString().replace('\n', ' ');
        }
    }

    static void reach(String point) {
        if (point.equals(wanted)) {
            System.out.println("paused");
            resumed.acquireUninterruptibly();
        }
    }
}
