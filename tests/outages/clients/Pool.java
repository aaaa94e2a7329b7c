import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import java.util.List;
import java.util.Scanner;

/** A pool of HikariCP, whose size is the argument. Each line of the input is a transaction: `ID|STATEMENT|STATEMENT`. */
class Pool {
    public static void main(String[] arguments) {
        var pool = new HikariDataSource();
        pool.setJdbcUrl(System.getenv("URL"));
        pool.setMaximumPoolSize(Integer.parseInt(arguments[0]));
        for (var input = new Scanner(System.in); input.hasNextLine();) {
            var parts = List.of(input.nextLine().split("\\|"));
            new Thread(() -> System.out.println("done|" + parts.get(0) + run(pool, parts.subList(1, parts.size())))).start();
        }
    }

    private static String run(HikariDataSource pool, List<String> statements) {
        try (var connection = pool.getConnection(); var sql = connection.createStatement()) {
            connection.setAutoCommit(false);
            for (var statement : statements) {
                sql.execute(statement);
            }
            connection.commit();
            return "";
        } catch (SQLException error) {
            return "|" + error.getClass().getSimpleName() + " " + error.getSQLState() + "|" + error.getMessage();
        }
    }
}
