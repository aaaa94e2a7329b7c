package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.springframework.jdbc.datasource.ConnectionHolder;
import org.springframework.jdbc.datasource.SimpleConnectionHandle;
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

    /** The connection of the open transaction, or null. */
    static Connection connectionOf(DataSource source) {
        return isOpen() && TransactionSynchronizationManager.getResource(source) instanceof ConnectionHolder holder
            && holder.getConnectionHandle() != null ? holder.getConnection() : null;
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
