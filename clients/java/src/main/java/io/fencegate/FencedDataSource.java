package io.fencegate;

import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import javax.sql.DataSource;

/**
 * Sends the call's tokens first in each transaction of PostgreSQL, MySQL or MariaDB. Outside a call it sends nothing.
 * With Spring Boot, the auto-configuration does this for each DataSource bean.
 */
public final class FencedDataSource implements DataSource {
    private final DataSource pool;
    private final boolean isTest;

    /** Wraps a pool whose connections lead to a gate. The caller still closes the pool. */
    public FencedDataSource(DataSource pool) {
        this(pool, TestLocks.areChosen());
    }

    private FencedDataSource(DataSource pool, boolean isTest) {
        this.pool = Objects.requireNonNull(pool, "pool");
        this.isTest = isTest;
    }

    FencedDataSource inTestMode() {
        return new FencedDataSource(pool, true);
    }

    @Override
    public Connection getConnection() throws SQLException {
        return JdbcProxy.wrap(pool.getConnection(), isTest);
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        return JdbcProxy.wrap(pool.getConnection(user, password), isTest);
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return type.isInstance(this) ? type.cast(this) : pool.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type.isInstance(this) || pool.isWrapperFor(type);
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return pool.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        pool.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return pool.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        pool.setLoginTimeout(seconds);
    }

    @Override
    public java.util.logging.Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return pool.getParentLogger();
    }
}
