package io.fencegate;

/** Says which optional frameworks the application has. Java loads their classes only when a line that needs them runs. */
final class Frameworks {
    static final boolean BOOT_JDBC = has("org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider");
    static final boolean CURATOR = has("org.apache.curator.framework.CuratorFramework");
    static final boolean REDISSON = has("org.redisson.api.RedissonClient");
    static final boolean SHEDLOCK = has("net.javacrumbs.shedlock.core.LockProvider");
    static final boolean HIBERNATE = has("org.hibernate.Session");
    static final boolean SPRING_ORM = has("org.springframework.orm.jpa.EntityManagerHolder");
    static final boolean SPRING_JDBC = has("org.springframework.jdbc.datasource.DelegatingDataSource");
    static final boolean SPRING_TX = has("org.springframework.transaction.support.TransactionSynchronizationManager");

    private Frameworks() {
    }

    /** Also true for a transaction that has no connection yet. */
    static boolean isInSpringTransaction() {
        return SPRING_TX && SpringState.isOpen();
    }

    private static boolean has(String name) {
        try {
            Class.forName(name, false, Frameworks.class.getClassLoader());
            return true;
        } catch (ClassNotFoundException | LinkageError missing) {
            return false;
        }
    }
}
