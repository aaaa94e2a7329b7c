import java.sql.DriverManager;
import java.sql.SQLException;

/** ../drivers.py describes this program. The variant is a list of the driver's options. */
public class Job {
    public static void main(String[] arguments) throws Exception {
        var url = "jdbc:" + arguments[1].replace("app:secret@", "").replace("postgres:", "postgresql:") + "?" + arguments[0];
        var db = DriverManager.getConnection(url, "app", "secret");
        // Pools and Hibernate ask for these, and the driver asks the server.
        db.getCatalog();
        db.getSchema();
        db.getMetaData().getUserName();
        db.getMetaData().getSQLKeywords();
        db.getMetaData().getDefaultTransactionIsolation();
        db.getMetaData().getMaxTableNameLength();
        db.setTransactionIsolation(db.getTransactionIsolation());
        db.setReadOnly(db.isReadOnly());
        for (var token : new String[] {"34", "33", "35"}) {
            if (!db.isValid(60)) throw new IllegalStateException("the connection has ended");
            db.setAutoCommit(false);
            try (var fence = db.prepareStatement(arguments[2].replaceAll("\\$\\d", "?")); var update = db.prepareStatement(arguments[3])) {
                fence.setString(1, arguments[4]);
                fence.setString(2, token);
                fence.execute();
                update.executeUpdate();
                db.commit();
                System.out.println("done");
            } catch (SQLException error) {
                db.rollback();
                System.out.println(error.getMessage());
            }
            db.setAutoCommit(true);
        }
    }
}
