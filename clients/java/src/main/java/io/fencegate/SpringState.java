package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The state of Spring's transaction on this thread. Spring calls it active until the hooks after its end have run. */
final class SpringState {
    private SpringState() {
    }

    /** Also true for a transaction that has no connection yet. */
    static boolean isOpen() {
        return isActive() && !hasEnded();
    }

    static boolean isInHook() {
        return isActive() && hasEnded();
    }

    /** Whether the thread is in a method without a transaction, as under NOT_SUPPORTED, or in a hook. Spring doesn't tell more. */
    static boolean mayHaveSuspended() {
        return isActive() ? hasEnded() : TransactionSynchronizationManager.isSynchronizationActive();
    }

    /** Gets the connections of the open transaction, which a lazy DataSource or Hibernate may have put off. */
    static List<Connection> connect() throws SQLException {
        List<Connection> connections = new ArrayList<>();
        for (Map.Entry<Object, Object> bound : TransactionSynchronizationManager.getResourceMap().entrySet()) {
            if (bound.getValue() instanceof ConnectionHolder holder && holder.getConnectionHandle() != null
                && !isRoutedLater(bound.getKey())) {
                connections.add(holder.getConnection());
            }
        }
        return connections;
    }

    /** The connection of the open transaction, or null. */
    static Connection connectionOf(DataSource source) {
        return isOpen() && TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder
            && holder.getConnectionHandle() != null ? holder.getConnection() : null;
    }

    /** The work may still choose its database. */
    private static boolean isRoutedLater(Object source) throws SQLException {
        return source instanceof LazyConnectionDataSourceProxy lazy && lazy.isWrapperFor(AbstractRoutingDataSource.class);
    }

    private static boolean isActive() {
        return TransactionSynchronizationManager.isActualTransactionActive();
    }

    private static boolean hasEnded() {
        // Spring ends the synchronization before afterCompletion. During afterCommit, only the resources know.
        if (!TransactionSynchronizationManager.isSynchronizationActive()) {
            return true;
        }
        try {
            return Frameworks.SPRING_JDBC && haveResourcesEnded();
        } catch (SQLException | IllegalStateException unknown) {
            // Under JTA, an entity manager refuses the question.
            return false;
        }
    }

    private static boolean haveResourcesEnded() throws SQLException {
        boolean hasEnded = false;
        for (Object resource : TransactionSynchronizationManager.getResourceMap().values()) {
            if (Frameworks.SPRING_ORM && resource instanceof EntityManagerHolder holder
                && holder.getEntityManager().getTransaction().isActive()) {
                return false;
            }
            if (resource instanceof ConnectionHolder holder && holder.getConnectionHandle() != null) {
                // Other handles lend the connection of an entity manager, which answers for itself.
                if (!(holder.getConnectionHandle() instanceof SimpleConnectionHandle) || JdbcProxy.hasCompleted(holder.getConnection())) {
                    hasEnded = true;
                } else if (!holder.getConnection().getAutoCommit()) {
                    return false;
                }
            }
        }
        return hasEnded;
    }
}
