import java.sql.DriverManager;
import java.sql.SQLException;

/** Logs in at the URL in $V with the password in $MYSQL_PWD, and prints the session's user. */
public class Login {
    public static void main(String[] arguments) throws SQLException {
        DriverManager.setLoginTimeout(120);
        var session = DriverManager.getConnection(System.getenv("V"), System.getenv("USER"), System.getenv("MYSQL_PWD"));
        var rows = session.createStatement().executeQuery("SELECT current_user()");
        rows.next();
        System.out.println(rows.getString(1));
    }
}
