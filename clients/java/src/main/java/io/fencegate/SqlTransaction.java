package io.fencegate;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;

/**
 * Follows the transactions of one JDBC connection, and presents the tokens before the first statement of each.
 * Errors stay SQLExceptions here, so that pools and frameworks clean up as usual. The call gets a note of them.
 */
final class SqlTransaction extends Transaction {
    private static final String POSTGRES = "SELECT fencegate.set_config('fencegate.fences', ?, true)";
    private static final String MYSQL = "SET fencegate = ON, @fencing_fences = ?";
    private static final String INVALID_STATE = "25000";

    private final Connection connection;
    /** False again if the server may have ended the transaction, and with it the token. */
    private boolean presented;
    private boolean fenced;
    private boolean abandoned;

    SqlTransaction(Connection connection) {
        this.connection = connection;
    }

    Object run(SqlKind kind, Step statement) throws Throwable {
        requireUsable();
        if (Scope.call() == null) {
            return runWithoutToken(kind, statement);
        }
        if (kind.isControl()) {
            throw new SQLException("Inside fences.with, use setAutoCommit, commit and rollback in place of their SQL.", INVALID_STATE);
        }
        if (connection.getAutoCommit()) {
            return runInOwnTransaction(statement);
        }
        markOpen();
        if (kind != SqlKind.SET_TRANSACTION && kind != SqlKind.ROLLBACK_TO) {
            present();
        }
        if (kind == SqlKind.OTHER) {
            presented = false;
        }
        return statement.run();
    }

    boolean commitsEachStatement() throws SQLException {
        return Scope.call() != null && connection.getAutoCommit();
    }

    /** Presents the tokens before the first statement needs them. */
    void presentEarly() throws SQLException {
        if (!presented && Scope.call() != null && !connection.getAutoCommit()) {
            requireUsable();
            markOpen();
            present();
        }
    }

    void setAutoCommit(boolean on) throws SQLException {
        boolean changes = on != connection.getAutoCommit();
        if (changes && on && (fenced || abandoned)) {
            // The driver would commit too, but a lost answer would go unnoticed.
            commit();
        }
        connection.setAutoCommit(on);
        if (changes && on) {
            reset();
        } else if (changes) {
            markOpen();
        }
    }

    void commit() throws SQLException {
        if (belongsToOtherCall()) {
            // Without a rollback, because the owner's commit would then succeed and write nothing.
            throw new SQLException(OTHER_CALL, INVALID_STATE);
        }
        try {
            requireUsable();
            sendCommit();
            reset();
        } catch (SQLException error) {
            if (fenced || abandoned) {
                discard(error);
            }
            reset();
            throw error;
        }
    }

    void rollback() throws SQLException {
        try {
            connection.rollback();
        } finally {
            reset();
        }
    }

    void close() throws SQLException {
        try (connection) {
            // Not every pool rolls back, and the next user would get the token.
            if (fenced && !connection.isClosed()) {
                connection.rollback();
            }
        } finally {
            reset();
        }
    }

    void notice(SQLException error) {
        // After a deadlock, MySQL runs the next statement in a new transaction.
        presented = false;
        Call call = Scope.call();
        if (call != null) {
            call.fail(Refusals.inSql(error));
        }
    }

    @Override
    void abandon() {
        discard(new SQLException(LEFT_OPEN));
        abandoned = true;
    }

    @Override
    boolean isDisconnected() {
        try {
            return connection.isClosed();
        } catch (SQLException unknown) {
            return false;
        }
    }

    private Object runWithoutToken(SqlKind kind, Step statement) throws Throwable {
        if (kind == SqlKind.END) {
            markEnded();
        } else if (kind == SqlKind.BEGIN || !connection.getAutoCommit()) {
            markOpen();
        }
        return statement.run();
    }

    private Object runInOwnTransaction(Step statement) throws Throwable {
        connection.setAutoCommit(false);
        try {
            present();
            Object result = statement.run();
            sendCommit();
            return result;
        } catch (Throwable error) {
            discard(error);
            throw error;
        } finally {
            reset();
            try {
                connection.setAutoCommit(true);
            } catch (SQLException error) {
                // This must not hide the statement's result.
                disconnect(error);
            }
        }
    }

    private void present() throws SQLException {
        if (presented) {
            return;
        }
        Call call = Scope.call();
        try (PreparedStatement statement = connection.prepareStatement(tokenStatement())) {
            statement.setString(1, call.tokens().sql());
            fenced = true;
            statement.execute();
            presented = true;
        } catch (SQLException error) {
            call.fail(Refusals.ofTokenStatement(error));
            throw error;
        }
    }

    private String tokenStatement() throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        return switch (product) {
            case "PostgreSQL" -> POSTGRES;
            case "MySQL", "MariaDB" -> MYSQL;
            default -> throw new SQLFeatureNotSupportedException(
                "There is no gate for " + product + ". List only the other DataSource beans in fencegate.data-sources.");
        };
    }

    private void sendCommit() throws SQLException {
        try {
            connection.commit();
        } catch (SQLException error) {
            if (fenced && Refusals.mayBeCommitted(error)) {
                Scope.call().fail(new CommitUnknownException(error));
            }
            throw error;
        }
    }

    private void requireUsable() throws SQLException {
        if (abandoned || belongsToOtherCall()) {
            throw new SQLException(abandoned ? LEFT_OPEN : OTHER_CALL, INVALID_STATE);
        }
        Call call = Scope.call();
        if (call != null && call.failure() != null) {
            throw new SQLException("This call has failed. Start again with a new fences.with.", INVALID_STATE, call.failure());
        }
    }

    /** Makes sure that nothing can commit the transaction. Further errors are added to {@code cause}. */
    private void discard(Throwable cause) {
        try {
            rollback();
        } catch (SQLException error) {
            cause.addSuppressed(error);
            disconnect(cause);
        }
    }

    private void disconnect(Throwable cause) {
        try {
            connection.abort(Runnable::run);
        } catch (SQLException error) {
            cause.addSuppressed(error);
        }
    }

    private void reset() {
        markEnded();
        presented = false;
        fenced = false;
        abandoned = false;
    }

    /** A method of the driver that sends a statement. */
    interface Step {
        Object run() throws Throwable;
    }
}
