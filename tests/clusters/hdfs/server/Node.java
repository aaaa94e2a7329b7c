import java.util.Scanner;
import org.apache.hadoop.ha.HAServiceProtocol.RequestSource;
import org.apache.hadoop.ha.HAServiceProtocol.StateChangeRequestInfo;
import org.apache.hadoop.hdfs.HdfsConfiguration;
import org.apache.hadoop.hdfs.qjournal.server.JournalNode;
import org.apache.hadoop.hdfs.server.datanode.DataNode;
import org.apache.hadoop.hdfs.server.namenode.NameNode;
import org.apache.hadoop.hdfs.server.namenode.ha.BootstrapStandby;
import org.apache.hadoop.metrics2.lib.DefaultMetricsSystem;

/** Runs Hadoop's daemons for one host. Their set-up and administration share the JVM, because its start is slow. */
public class Node {
    public static void main(String[] arguments) throws Exception {
        DefaultMetricsSystem.setMiniClusterMode(true);
        switch (arguments[0]) {
            case "name1" -> {
                NameNode.format(new HdfsConfiguration());
                runNameNode();
            }
            case "name2" -> {
                BootstrapStandby.run(new String[] {"-nonInteractive"}, new HdfsConfiguration());
                runNameNode();
            }
            default -> runWorker();
        }
    }

    /** Takes one order from each line of the input. */
    static void runNameNode() throws Exception {
        var node = NameNode.createNameNode(new String[0], new HdfsConfiguration());
        var request = new StateChangeRequestInfo(RequestSource.REQUEST_BY_USER);
        for (var orders = new Scanner(System.in); orders.hasNextLine(); ) {
            var order = orders.nextLine();
            switch (order) {
                case "active" -> node.getRpcServer().transitionToActive(request);
                case "standby" -> node.getRpcServer().transitionToStandby(request);
                // A long operation, such as a large delete, holds the same lock.
                case "lock" -> node.getNamesystem().writeLock();
                case "unlock" -> node.getNamesystem().writeUnlock();
                default -> throw new IllegalArgumentException(order);
            }
            System.out.println("order done: " + order);
        }
    }

    static void runWorker() throws Exception {
        DataNode.createDataNode(new String[0], new HdfsConfiguration());
        // The JournalNode starts last, so that its metrics get their usual names in JMX.
        var journal = new JournalNode();
        journal.setConf(new HdfsConfiguration());
        journal.run(new String[0]);
    }
}
