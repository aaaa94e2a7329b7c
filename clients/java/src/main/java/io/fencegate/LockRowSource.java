package io.fencegate;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.function.Supplier;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.TransactionAwareDataSourceProxy;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The DataSource for ShedLock's own provider. It adds a step to the transaction in which the provider changes a lock's row.
 * It never reads the provider's SQL, so the table's names and the handling of time remain the provider's business.
 */
final class LockRowSource extends Forwarder {
    private final ThreadLocal<Run> running = new ThreadLocal<>();

    LockRowSource(DataSource pool) {
        super(pool);
    }

    /** Runs a method of the provider. Its statements carry no token, because a refused task must unlock too. */
    <T> T run(Supplier<T> method, Step step) {
        running.set(new Run(step, springTransaction()));
        try {
            return Scope.outside(method::get);
        } finally {
            running.remove();
        }
    }

    @Override
    Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
        Run run = running.get();
        if (run == null || method.getReturnType() != Connection.class) {
            return forward(method, arguments);
        }
        // The provider's transaction manager may have taken a connection already. A second one could exhaust the pool.
        Object present = springTransaction();
        Object connection = present == null || present == run.taskTransaction()
            ? forward(method, arguments)
            : new TransactionAwareDataSourceProxy((DataSource) target).getConnection();
        return new RowConnection(connection, run.step()).proxy(Connection.class);
    }

    private Object springTransaction() {
        return Frameworks.SPRING_JDBC ? TransactionSynchronizationManager.getResource(target) : null;
    }

    /** Runs after the change of the row, while the database keeps all others away from that row. */
    interface Step {
        /** With false, the change is rolled back, and the provider sees no changed row. */
        boolean confirm(Connection connection) throws SQLException;
    }

    private record Run(Step step, Object taskTransaction) {
    }

    private static final class RowConnection extends Forwarder {
        private final Step step;

        RowConnection(Object connection, Step step) {
            super(connection);
            this.step = step;
        }

        @Override
        Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
            Object result = forward(method, arguments);
            boolean isStatement = method.getReturnType() == PreparedStatement.class;
            return isStatement ? new Change(result, (Connection) target, step).proxy(PreparedStatement.class) : result;
        }
    }

    private static final class Change extends Forwarder {
        private final Connection connection;
        private final Step step;

        Change(Object statement, Connection connection, Step step) {
            super(statement);
            this.connection = connection;
            this.step = step;
        }

        @Override
        Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
            return method.getName().equals("executeUpdate") ? executeAndCommit() : forward(method, arguments);
        }

        /** Commits by itself, because the provider may use autocommit, or a transaction manager that doesn't know this connection. */
        private int executeAndCommit() throws SQLException {
            boolean wasAutoCommit = connection.getAutoCommit();
            connection.setAutoCommit(false);
            try {
                int rows = ((PreparedStatement) target).executeUpdate();
                if (rows == 0 || !step.confirm(connection)) {
                    return 0;
                }
                connection.commit();
                return rows;
            } finally {
                if (!connection.isClosed()) {
                    // Otherwise, turning autocommit on would commit a change that is not confirmed.
                    connection.rollback();
                    connection.setAutoCommit(wasAutoCommit);
                }
            }
        }
    }
}
