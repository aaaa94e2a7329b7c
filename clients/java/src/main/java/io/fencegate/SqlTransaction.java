package io.fencegate;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.function.Predicate;

/**
 * Follows the transactions of one JDBC connection, and presents the tokens before the first statement of each.
 * Errors stay SQLExceptions here, so that pools and frameworks clean up as usual. The call gets a note of them.
 */
final class SqlTransaction extends Transaction {
    static final String INVALID_STATE = "25000";

    private final Connection connection;
    /** Null unless in test mode. */
    private final GuardSwitch guard;
    /** False again if the server may have ended the transaction, and with it the token. */
    private boolean presented;
    private boolean fenced;
    private boolean abandoned;
    /** The application has begun the transaction on purpose. */
    private boolean deliberate;
    /** The application has ended a transaction, and begun no other on purpose. */
    private boolean completed;
    /** A statement that may write has succeeded. */
    private boolean hasWritten;
    private SqlEffect effect = SqlEffect.READS;
    /** The tokens came before the work, which has sent nothing yet. */
    private boolean hasOnlyTokens;
    /** The application's first statement, or null. */
    private Sql first;
    /** The rows of that statement, or null. */
    private ResultSet cursor;

    SqlTransaction(Connection connection, boolean isTest) {
        this.connection = connection;
        this.guard = isTest ? new GuardSwitch(connection) : null;
    }

    Object run(Sql sql, Step<?> statement) throws Throwable {
        requireUsable();
        SqlKind kind = sql.kind();
        if (guard != null) {
            guard.before(kind);
        }
        if (kind.isControl() && Scope.checkedCall() != null) {
            throw new SQLException("Inside a call, use setAutoCommit, commit and rollback in place of their SQL.", INVALID_STATE);
        }
        if (Scope.call() == null) {
            return runWithoutToken(sql, statement);
        }
        if (connection.getAutoCommit()) {
            return runInOwnTransaction(sql, statement);
        }
        if (kind == SqlKind.SET_TRANSACTION) {
            giveWay();
        }
        noteStatement(sql);
        if (kind != SqlKind.SET_TRANSACTION && kind != SqlKind.ROLLBACK_TO) {
            present();
        }
        Object result = send(sql, statement);
        hasWritten = effect == SqlEffect.WRITES;
        return result;
    }

    boolean skips(Sql sql, boolean isPrepared) throws SQLException {
        return guard != null && guard.skips(sql, isPrepared);
    }

    boolean commitsEachStatement() throws SQLException {
        return Scope.call() != null && connection.getAutoCommit();
    }

    boolean hasCompleted() {
        return completed;
    }

    /** Presents the tokens before the work begins. */
    void presentFirst() throws SQLException {
        boolean isUntouched = first == null && effect == SqlEffect.READS;
        try {
            presentEarly();
        } catch (SQLException error) {
            notice(error);
            throw error;
        }
        hasOnlyTokens = presented && isUntouched;
    }

    /** A server takes some settings only before a transaction's first query. The older holders stay shut out. */
    void giveWay() throws SQLException {
        if (hasOnlyTokens) {
            hasOnlyTokens = false;
            presented = false;
            connection.rollback();
        }
    }

    void noteRows(Sql sql, ResultSet rows) {
        if (sql == first && cursor == null) {
            cursor = rows;
        }
    }

    /** Presents the tokens before the first statement needs them. */
    void presentEarly() throws SQLException {
        if (!presented && Scope.call() != null && !connection.getAutoCommit()) {
            requireUsable();
            noteStatement();
            present();
        }
    }

    /** After a caught error, PostgreSQL would answer the commit with a silent rollback. But it refuses the tokens' statement. */
    void requireWritesKept() {
        try {
            if (hasWritten) {
                presentEarly();
            }
        } catch (SQLException error) {
            throw new IllegalStateException("The work has caught an error that has ended its transaction, which is not written. "
                + "Put a savepoint around that statement, or use fences.with.", error);
        }
    }

    /** Prepares for work whose SQL the library doesn't see. */
    void expect(SqlEffect unseen) throws SQLException {
        hasOnlyTokens = false;
        presentEarly();
        if (!connection.isClosed() && !connection.getAutoCommit()) {
            effect = effect.and(unseen);
        }
    }

    void begin() {
        markOpen();
        deliberate = true;
        completed = false;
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
            begin();
        }
    }

    void commit() throws SQLException {
        if (belongsToOtherCall()) {
            // Without a rollback, because the owner's commit would then succeed and write nothing.
            throw new SQLException(OTHER_CALL, INVALID_STATE);
        }
        completed = true;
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
        completed = true;
        try {
            connection.rollback();
        } finally {
            reset();
        }
    }

    void forgetSettings() {
        if (guard != null) {
            guard.forget();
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
        boolean isMissed = !isIncidental();
        discard(new SQLException(LEFT_OPEN));
        abandoned = isMissed;
    }

    @Override
    boolean isIncidental() {
        return !deliberate && effect == SqlEffect.READS;
    }

    @Override
    boolean isStreaming() {
        return hasCursor() && effect.and(first.effect()) == SqlEffect.READS;
    }

    @Override
    boolean isDisconnected() {
        try {
            return connection.isClosed();
        } catch (SQLException unknown) {
            return false;
        }
    }

    private boolean hasCursor() {
        try {
            if (cursor != null && cursor.isClosed()) {
                cursor = null;
            }
            return cursor != null;
        } catch (SQLException closed) {
            return false;
        }
    }

    private void noteStatement(Sql sql) {
        noteStatement();
        hasOnlyTokens = false;
        if (first == null) {
            first = sql;
        }
    }

    private void noteStatement() {
        if (!isOpen()) {
            markOpen();
            // In a pool with autocommit off, Spring begins without a word to the connection.
            deliberate = Frameworks.isInSpringTransaction();
        }
    }

    private void noteEffect(Sql sql) {
        if (effect != SqlEffect.WRITES) {
            effect = effect.and(sql.effect());
        }
    }

    private Object runWithoutToken(Sql sql, Step<?> statement) throws Throwable {
        if (sql.kind() == SqlKind.END) {
            reset();
        } else if (sql.kind() == SqlKind.BEGIN) {
            begin();
        } else if (!connection.getAutoCommit()) {
            noteStatement(sql);
            // Work without a lock shouldn't pay for what no call will ask.
            if (!deliberate || hasCursor()) {
                noteEffect(sql);
            }
        }
        return statement.run();
    }

    private Object send(Sql sql, Step<?> statement) throws Throwable {
        noteEffect(sql);
        if (sql.kind() != SqlKind.OTHER) {
            return statement.run();
        }
        presented = false;
        if (!sql.mayCommit(Dialect.of(connection) == Dialect.POSTGRES)) {
            return statement.run();
        }
        // The gate refuses a single statement before it runs. Any other error may come after a commit.
        return countCommit(statement, error -> sql.mayBeSeveral() || Refusals.invitingRetry(Refusals.inSql(error)) == null);
    }

    private Object runInOwnTransaction(Sql sql, Step<?> statement) throws Throwable {
        connection.setAutoCommit(false);
        try {
            present();
            Object result = send(sql, statement);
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
        if (call.isTest()) {
            fenced = true;
            return;
        }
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
        Dialect dialect = Dialect.of(connection);
        if (dialect == null) {
            throw new SQLFeatureNotSupportedException("There is no gate for " + connection.getMetaData().getDatabaseProductName()
                + ". List only the other DataSource beans in fencegate.data-sources. In tests, set fencegate.test-mode=true.");
        }
        return dialect.tokens;
    }

    private void sendCommit() throws SQLException {
        if (!fenced) {
            connection.commit();
            return;
        }
        countCommit(() -> {
            commitWithToken();
            return null;
        }, Refusals::mayBeCommitted);
    }

    private void commitWithToken() throws SQLException {
        try {
            connection.commit();
        } catch (SQLException error) {
            if (Refusals.mayBeCommitted(error)) {
                Scope.call().fail(new CommitUnknownException(error));
            }
            throw error;
        }
    }

    /** Runs a step that may commit, and lets the call know if the transaction may have written. */
    private <E extends Throwable> Object countCommit(Step<E> step, Predicate<SQLException> mayBeCommitted) throws E, SQLException {
        if (effect != SqlEffect.WRITES) {
            return step.run();
        }
        Call call = Scope.call();
        boolean mayBeWritten = false;
        call.beginCommit();
        try {
            requireUsable();
            mayBeWritten = true;
            return step.run();
        } catch (SQLException error) {
            mayBeWritten &= mayBeCommitted.test(error);
            throw error;
        } finally {
            call.endCommit(mayBeWritten);
        }
    }

    private void requireUsable() throws SQLException {
        if (belongsToOtherCall() && isIncidental() && isOfThisThread()) {
            // Only its cursor has kept it open.
            connection.rollback();
            reset();
        }
        if (abandoned || belongsToOtherCall()) {
            throw new SQLException(abandoned ? LEFT_OPEN : OTHER_CALL, INVALID_STATE);
        }
        Call call = Scope.call();
        if (call != null && call.failure() != null) {
            throw new SQLException("This call has failed, and sends no more statements. Let it end.", INVALID_STATE, call.failure());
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
        deliberate = false;
        hasWritten = false;
        hasOnlyTokens = false;
        first = null;
        cursor = null;
        effect = SqlEffect.READS;
        forgetSettings();
    }

    /** A method of the driver that sends a statement. */
    interface Step<E extends Throwable> {
        Object run() throws E;
    }
}
