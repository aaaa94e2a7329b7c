import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.Arrays;

/** Prints the seconds for a batch of 5,000 updates and its commit. The driver sends each as a statement of its own. */
public class Updates {
    public static void main(String[] arguments) throws SQLException {
        try (var connection = DriverManager.getConnection(arguments[0] + "&useBulkStmts=false")) {
            connection.createStatement().execute(
                "CREATE OR REPLACE TABLE items (id int PRIMARY KEY, n int) SELECT seq AS id, 0 AS n FROM seq_1_to_5000");
            connection.setAutoCommit(false);
            var update = connection.prepareStatement("UPDATE items SET n = 1 WHERE id = ?");
            for (int id = 1; id <= 5000; id++) {
                update.setInt(1, id);
                update.addBatch();
            }
            long start = System.nanoTime();
            int changed = Arrays.stream(update.executeBatch()).sum();
            connection.commit();
            if (changed != 5000) {
                throw new SQLException(changed + " rows have changed");
            }
            System.out.println((System.nanoTime() - start) / 1e9);
        }
    }
}
