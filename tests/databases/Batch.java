import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Arrays;

/** Commits a batch of updates as texts, and one with a prepared statement. Prints how many rows they have changed. */
public class Batch {
    public static void main(String[] arguments) throws SQLException {
        int changed = 0;
        for (var isPrepared : new boolean[] {false, true}) {
            var url = arguments[0] + "?useBulkStmts=false&useServerPrepStmts=" + isPrepared;
            try (var connection = DriverManager.getConnection(url, arguments[1], arguments[2])) {
                connection.setAutoCommit(false);
                var update = connection.prepareStatement("UPDATE latch SET n = n + ?");
                for (int row = 0; row < 3000; row++) {
                    update.setInt(1, 1);
                    update.addBatch();
                }
                changed += Arrays.stream(update.executeBatch()).sum();
                connection.commit();
            }
        }
        System.out.println(changed);
    }
}
