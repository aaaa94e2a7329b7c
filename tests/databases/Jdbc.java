import java.sql.DriverManager;
import java.sql.SQLException;

/** Commits a batch. Then a newer holder stops the next transaction, and the program prints the SQLSTATE. */
public class Jdbc {
    public static void main(String[] arguments) throws SQLException {
        var old = DriverManager.getConnection(arguments[0] + "&options=-c%20fencegate.token=33");
        old.setAutoCommit(false);
        var insert = old.prepareStatement("INSERT INTO writes VALUES (?)");
        insert.setLong(1, 1);
        for (int row = 0; row < 600; row++) {
            insert.addBatch();
        }
        insert.executeBatch();
        old.commit();
        insert.execute();
        for (var mode : new String[] {"extended", "extendedForPrepared"}) {
            var pooled = DriverManager.getConnection(arguments[0] + "&assumeMinServerVersion=9.0&preferQueryMode=" + mode);
            pooled.createStatement().execute("SET fencegate.token = '34'");
            // The driver gives a statement a name when it comes for the fifth time.
            var set = pooled.prepareStatement("SET fencegate.token TO 34");
            for (int time = 0; time < 7; time++) {
                set.execute();
            }
        }
        try {
            old.commit();
        } catch (SQLException error) {
            System.out.println(error.getSQLState());
        }
    }
}
