package io.fencegate;

import java.lang.reflect.Method;
import java.sql.CallableStatement;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.sql.Wrapper;
import java.util.Set;

/**
 * Stands for a connection, or for one of its statements, result sets or metadata. It leads each method that talks to the
 * server through {@link SqlTransaction}. The tokens are those at that moment, so an object may be older than the call.
 */
final class JdbcProxy extends Forwarder {
    private static final Set<Class<?>> WRAPPED =
        Set.of(Statement.class, PreparedStatement.class, CallableStatement.class, ResultSet.class, DatabaseMetaData.class);

    private final SqlTransaction transaction;
    private final JdbcProxy parent;
    private final Object self;
    /** Of a prepared statement, or of a batch. */
    private SqlKind kind;

    private JdbcProxy(Object target, Class<?> type, SqlTransaction transaction, JdbcProxy parent, SqlKind kind) {
        super(target);
        this.transaction = transaction;
        this.parent = parent;
        this.kind = kind;
        this.self = proxy(type);
    }

    /** Leaves a connection alone if it comes from another fenced DataSource. */
    static Connection wrap(Connection connection) throws SQLException {
        try {
            if (connection.isWrapperFor(Fenced.class)) {
                return connection;
            }
        } catch (SQLException error) {
            connection.close();
            throw error;
        }
        return (Connection) new JdbcProxy(connection, Connection.class, new SqlTransaction(connection), null, SqlKind.PLAIN).self;
    }

    @Override
    Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
        try {
            Object result = parent == null ? onConnection(method, arguments) : onAnyObject(method, arguments);
            return result instanceof Wrapper ? wrapResult(result, method, arguments) : result;
        } catch (SQLException error) {
            transaction.notice(error);
            throw error;
        }
    }

    private Object onConnection(Method method, Object[] arguments) throws Throwable {
        switch (method.getName()) {
            case "setAutoCommit" -> transaction.setAutoCommit((Boolean) arguments[0]);
            case "commit" -> transaction.commit();
            case "close" -> transaction.close();
            case "rollback" -> {
                if (arguments != null) {
                    return forward(method, arguments);
                }
                transaction.rollback();
            }
            default -> {
                return onAnyObject(method, arguments);
            }
        }
        return null;
    }

    private Object onAnyObject(Method method, Object[] arguments) throws Throwable {
        return switch (method.getName()) {
            case "execute", "executeQuery", "executeUpdate", "executeLargeUpdate", "executeBatch", "executeLargeBatch" ->
                execute(method, arguments);
            case "insertRow", "updateRow", "deleteRow", "refreshRow" -> transaction.run(SqlKind.PLAIN, () -> forward(method, arguments));
            case "addBatch" -> {
                if (arguments != null) {
                    kind = kind.inBatchWith(SqlKind.of((String) arguments[0]));
                }
                yield forward(method, arguments);
            }
            // A rollback to a savepoint would undo a later token. In the other methods, a driver may send a query of its own.
            case "setSavepoint", "getSchema", "createArrayOf", "getParameterMetaData", "setObject", "setArray", "setBlob", "setClob" -> {
                transaction.presentEarly();
                yield forward(method, arguments);
            }
            case "getMetaData" -> {
                if (self instanceof PreparedStatement) {
                    transaction.presentEarly();
                }
                yield forward(method, arguments);
            }
            case "isWrapperFor" -> arguments[0] == Fenced.class || is(arguments[0]) || (Boolean) forward(method, arguments);
            case "unwrap" -> is(arguments[0]) ? self : unwrap(method, arguments);
            default -> self instanceof DatabaseMetaData && method.getReturnType() == ResultSet.class
                ? transaction.run(SqlKind.PLAIN, () -> forward(method, arguments))
                : forward(method, arguments);
        };
    }

    private Object execute(Method method, Object[] arguments) throws Throwable {
        Statement statement = (Statement) target;
        SqlKind executed = arguments == null ? kind : SqlKind.of((String) arguments[0]);
        if (arguments == null && !(self instanceof PreparedStatement)) {
            kind = SqlKind.PLAIN;
        }
        // The commit after the statement would close a cursor, so the driver must fetch all rows at once.
        int fetchSize = transaction.commitsEachStatement() ? statement.getFetchSize() : 0;
        if (fetchSize != 0) {
            statement.setFetchSize(0);
        }
        try {
            return transaction.run(executed, () -> forward(method, arguments));
        } finally {
            if (fetchSize != 0 && !statement.isClosed()) {
                statement.setFetchSize(fetchSize);
            }
        }
    }

    private Object unwrap(Method method, Object[] arguments) throws Throwable {
        if (transaction.commitsEachStatement()) {
            throw new SQLException("In autocommit, the driver's own object would send no token. Call unwrap inside a transaction.");
        }
        transaction.presentEarly();
        return forward(method, arguments);
    }

    /** No result may lead back to the connection without its proxy. */
    private Object wrapResult(Object result, Method method, Object[] arguments) {
        Class<?> type = result instanceof ResultSet && method.getName().equals("getObject") ? ResultSet.class : method.getReturnType();
        if (type == Connection.class) {
            return connection();
        }
        if (type == Statement.class && parent != null && parent.self instanceof Statement) {
            return parent.self;
        }
        if (!WRAPPED.contains(type)) {
            return result;
        }
        SqlKind prepared = PreparedStatement.class.isAssignableFrom(type) ? SqlKind.of((String) arguments[0]) : SqlKind.PLAIN;
        return new JdbcProxy(result, type, transaction, this, prepared).self;
    }

    private Object connection() {
        return parent == null ? self : parent.connection();
    }

    private boolean is(Object type) {
        return ((Class<?>) type).isInstance(self);
    }

    /** Other wrappers pass on {@code isWrapperFor}, so this type finds a proxy below them. */
    private interface Fenced {
    }
}
