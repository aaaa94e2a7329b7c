package io.fencegate;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Objects;
import java.util.function.Supplier;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.transaction.CannotCreateTransactionException;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.TransactionStatus;
import org.springframework.transaction.annotation.TransactionManagementConfigurer;
import org.springframework.transaction.support.DefaultTransactionDefinition;
import org.springframework.util.function.SingletonSupplier;

/** Says how {@link Fences#transaction(String, Fences.Work)} begins its transaction. Give it to {@link Fences#using}. */
public final class SpringTransactions {
    static final String NO_MANAGER = "fences.transaction needs one transaction manager. "
        + "Choose it with fences.using(new SpringTransactions(manager)), or pass a DataSource to the call.";

    /** It gives null if the application has no default manager. */
    private final Supplier<PlatformTransactionManager> manager;
    private final TransactionDefinition definition;

    /** Uses the manager's defaults. Its DataSource must be fenced. */
    public SpringTransactions(PlatformTransactionManager manager) {
        this(manager, TransactionDefinition.withDefaults());
    }

    /** Takes the isolation level, the timeout and the read-only flag from the definition, but not the propagation. */
    public SpringTransactions(PlatformTransactionManager manager, TransactionDefinition definition) {
        Objects.requireNonNull(manager, "manager");
        this.manager = () -> manager;
        this.definition = new DefaultTransactionDefinition(definition);
    }

    private SpringTransactions(Supplier<PlatformTransactionManager> manager) {
        this.manager = manager;
        this.definition = TransactionDefinition.withDefaults();
    }

    /** Finds the manager of {@code @Transactional}. It looks at the first use, so the beans start in their usual order. */
    static SpringTransactions of(BeanFactory beans) {
        return new SpringTransactions(SingletonSupplier.of(() -> {
            var configurer = beans.getBeanProvider(TransactionManagementConfigurer.class).getIfUnique();
            return configurer != null && configurer.annotationDrivenTransactionManager() instanceof PlatformTransactionManager chosen
                ? chosen
                : beans.getBeanProvider(PlatformTransactionManager.class).getIfUnique();
        }));
    }

    boolean hasManager() {
        return manager.get() != null;
    }

    /** Joins only an open transaction. In a hook, Spring would join the one that has ended, and never commit the work. */
    <T, E extends Exception> T inTransaction(Fences.Work<T, E> work) throws E {
        boolean joins = SpringState.isOpen();
        return run(joins ? TransactionDefinition.PROPAGATION_REQUIRED : TransactionDefinition.PROPAGATION_REQUIRES_NEW, () -> {
            presentFirst();
            return work.run();
        });
    }

    /** In a hook, puts the session and the connection of the ended transaction aside. So a new lock leaves its entities alone. */
    <T, E extends Exception> T apartFromEnded(Fences.Work<T, E> work) throws E {
        return SpringState.isInHook() && hasManager() ? run(TransactionDefinition.PROPAGATION_NOT_SUPPORTED, work) : work.run();
    }

    private <T, E extends Exception> T run(int propagation, Fences.Work<T, E> work) throws E {
        DefaultTransactionDefinition chosen = new DefaultTransactionDefinition(definition);
        chosen.setPropagationBehavior(propagation);
        TransactionStatus status = manager.get().getTransaction(chosen);
        T result;
        try {
            result = work.run();
            if (status.isNewTransaction() && !status.isRollbackOnly()) {
                requireWritesKept();
            }
        } catch (Throwable thrown) {
            try {
                manager.get().rollback(status);
            } catch (RuntimeException error) {
                thrown.addSuppressed(error);
            }
            throw thrown;
        }
        manager.get().commit(status);
        return result;
    }

    /** The work may read from a cache, and send nothing. Older holders must be shut out by then. */
    private static void presentFirst() {
        if (Scope.call() == null || !Frameworks.SPRING_JDBC) {
            return;
        }
        try {
            for (Connection connection : SpringState.connect()) {
                JdbcProxy.presentFirst(connection);
            }
        } catch (SQLException error) {
            throw new CannotCreateTransactionException("The transaction could not present its tokens.", error);
        }
    }

    private static void requireWritesKept() {
        for (Transaction open : Transaction.openOnThread()) {
            if (open instanceof SqlTransaction sql) {
                sql.requireWritesKept();
            }
        }
    }
}
