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
    private Sql sql;
    /** What this statement has run last. */
    private Sql executed;
    /** The call in which the rows of this statement or result set were read, or null. */
    private Call readIn;

    private JdbcProxy(Object target, Class<?> type, SqlTransaction transaction, JdbcProxy parent, Sql sql) {
        super(target);
        this.transaction = transaction;
        this.parent = parent;
        this.sql = sql;
        this.readIn = parent != null && parent.self instanceof Statement ? parent.readIn : Scope.call();
        this.self = proxyLikeTarget(type);
    }

    /** Leaves a connection alone if it comes from another fenced DataSource. */
    static Connection wrap(Connection connection, boolean isTest) {
        if (isFenced(connection)) {
            return connection;
        }
        return (Connection) new JdbcProxy(connection, Connection.class, new SqlTransaction(connection, isTest), null, Sql.WRITE).self;
    }

    static SqlTransaction transactionOf(Connection fenced) throws SQLException {
        return fenced.unwrap(Fenced.class).transaction();
    }

    static void presentFirst(Connection connection) throws SQLException {
        if (isFenced(connection)) {
            transactionOf(connection).presentFirst();
        }
    }

    /** False if unknown. */
    static boolean hasCompleted(Connection connection) throws SQLException {
        return isFenced(connection) && transactionOf(connection).hasCompleted();
    }

    private static boolean isFenced(Connection connection) {
        try {
            return connection.isWrapperFor(Fenced.class);
        } catch (SQLException unsupported) {
            return false;
        }
    }

    @Override
    Object handle(Object proxy, Method method, Object[] arguments) throws Throwable {
        try {
            Object result = parent == null ? onConnection(method, arguments) : onAnyObject(method, arguments);
            return result instanceof Wrapper && isStandard(method.getDeclaringClass()) ? wrapResult(result, method, arguments) : result;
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
            case "setTransactionIsolation", "setReadOnly" -> {
                transaction.giveWay();
                return forward(method, arguments);
            }
            case "rollback" -> {
                if (arguments != null) {
                    transaction.forgetSettings();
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
            case "insertRow", "updateRow", "deleteRow" -> transaction.run(Sql.WRITE, () -> forward(method, arguments));
            case "refreshRow" -> transaction.run(Sql.READ, () -> forward(method, arguments));
            case "next", "previous", "first", "last", "absolute", "relative" -> {
                requireFreshRows();
                yield forward(method, arguments);
            }
            case "addBatch" -> {
                if (arguments != null) {
                    sql = sql.inBatchWith(Sql.of((String) arguments[0]));
                }
                yield forward(method, arguments);
            }
            // A rollback to a savepoint would undo a later token.
            case "setSavepoint" -> {
                transaction.expect(SqlEffect.LOCKS);
                yield forward(method, arguments);
            }
            // In these methods, a driver may send a query of its own.
            case "getSchema", "createArrayOf", "getParameterMetaData", "setObject", "setArray", "setBlob", "setClob" -> {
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
            case "unwrap" -> {
                if (arguments[0] == Fenced.class) {
                    yield (Fenced) () -> transaction;
                }
                yield is(arguments[0]) && isStandard((Class<?>) arguments[0]) ? self : passToDriver(method, arguments);
            }
            default -> {
                if (self instanceof DatabaseMetaData && method.getReturnType() == ResultSet.class) {
                    yield transaction.run(Sql.READ, () -> forward(method, arguments));
                }
                yield isStandard(method.getDeclaringClass()) ? forward(method, arguments) : passToDriver(method, arguments);
            }
        };
    }

    private void requireFreshRows() throws SQLException {
        Call call = Scope.call();
        if (call != null && call.checksOrigin() && (readIn == null || !readIn.isWithin(call))) {
            throw new SQLException("This query began before the lock, so its rows may be old. Run it inside the call.",
                SqlTransaction.INVALID_STATE);
        }
    }

    private Object execute(Method method, Object[] arguments) throws Throwable {
        Statement statement = (Statement) target;
        executed = arguments == null ? sql : Sql.of((String) arguments[0]);
        if (arguments == null && !(self instanceof PreparedStatement)) {
            sql = Sql.WRITE;
        }
        if (transaction.skips(executed, self instanceof PreparedStatement) && method.getName().equals("execute")) {
            return false;
        }
        readIn = Scope.call();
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

    private Object passToDriver(Method method, Object[] arguments) throws Throwable {
        if (transaction.commitsEachStatement()) {
            throw new SQLException("In autocommit, the driver's own object would send no token. Call unwrap inside a transaction.");
        }
        transaction.expect(SqlEffect.WRITES);
        return forward(method, arguments);
    }

    /** No result may lead back to the connection without its proxy. Only rows without a lock do, because a proxy slows each column. */
    private Object wrapResult(Object result, Method method, Object[] arguments) throws SQLException {
        if (result instanceof ResultSet rows && self instanceof Statement) {
            if (executed != null) {
                transaction.noteRows(executed, rows);
            }
            if (Scope.call() == null && !SetUp.followsOrigins() && rows.getConcurrency() == ResultSet.CONCUR_READ_ONLY) {
                return rows;
            }
        }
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
        Sql prepared = arguments != null && arguments[0] instanceof String text && type != ResultSet.class
            ? Sql.prepared(text)
            : Sql.WRITE;
        return new JdbcProxy(result, type, transaction, this, prepared).self;
    }

    private Object connection() {
        return parent == null ? self : parent.connection();
    }

    private boolean is(Object type) {
        return ((Class<?>) type).isInstance(self);
    }

    private static boolean isStandard(Class<?> type) {
        return type.getName().startsWith("java.");
    }

    /** Other wrappers pass on {@code isWrapperFor}, so this type finds a proxy below them. */
    private interface Fenced {
        SqlTransaction transaction();
    }
}
