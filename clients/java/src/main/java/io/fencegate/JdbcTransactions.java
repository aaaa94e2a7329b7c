package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.IdentityHashMap;
import java.util.Map;
import javax.sql.DataSource;

/** Runs work as one transaction of plain JDBC. Inner work gets the same connection, and a savepoint. */
final class JdbcTransactions {
    private static final ThreadLocal<Map<DataSource, Connection>> OPEN = ThreadLocal.withInitial(IdentityHashMap::new);

    private JdbcTransactions() {
    }

    static boolean isOpen() {
        return !OPEN.get().isEmpty();
    }

    static <T> T run(DataSource source, boolean isTest, Fences.JdbcWork<T> work) throws SQLException {
        Connection outer = OPEN.get().get(source);
        if (outer == null && Frameworks.SPRING_JDBC) {
            outer = SpringState.connectionOf(source);
        }
        if (outer != null && !outer.getAutoCommit()) {
            return join(outer, work);
        }
        Connection connection = JdbcProxy.wrap(source.getConnection(), isTest);
        OPEN.get().put(source, connection);
        try {
            return commit(connection, work);
        } finally {
            OPEN.get().remove(source);
            cleanUp(connection);
        }
    }

    private static <T> T commit(Connection connection, Fences.JdbcWork<T> work) throws SQLException {
        boolean wasAutoCommit = connection.getAutoCommit();
        connection.setAutoCommit(false);
        JdbcProxy.transactionOf(connection).begin();
        T result;
        try {
            JdbcProxy.presentFirst(connection);
            result = work.run(connection);
            JdbcProxy.transactionOf(connection).requireWritesKept();
            connection.commit();
        } catch (Throwable thrown) {
            // One step, because autocommit would commit the work after a failed rollback.
            cleanUp(() -> {
                connection.rollback();
                connection.setAutoCommit(wasAutoCommit);
            });
            throw thrown;
        }
        cleanUp(() -> connection.setAutoCommit(wasAutoCommit));
        return result;
    }

    private static <T> T join(Connection connection, Fences.JdbcWork<T> work) throws SQLException {
        Savepoint start = connection.setSavepoint();
        T result;
        try {
            result = work.run(connection);
        } catch (Throwable thrown) {
            cleanUp(() -> connection.rollback(start));
            throw thrown;
        }
        connection.releaseSavepoint(start);
        return result;
    }

    /** An error here must not hide whether the work was committed. */
    private static void cleanUp(AutoCloseable step) {
        try {
            step.close();
        } catch (Exception error) {
            System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, "A connection failed after its work: " + error);
        }
    }
}
