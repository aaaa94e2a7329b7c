package io.fencegate;

import io.fencegate.FencedException.Reason;
import java.sql.SQLException;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** Reads the errors of the gate and the guard. No other class looks at an error's text. Null stands for "no refusal". */
final class Refusals {
    /** Drivers put the severity or the connection's number first. */
    private static final Pattern SQL = Pattern.compile("(?:\\S+: |\\(conn=-?\\d+\\) )*fencegate: ([a-z-]+):");
    private static final Pattern REDIS = Pattern.compile("(?:EXECABORT [^.]*\\. )?FENCED (draining|overloaded|[a-z]+(?: [a-z]+)?)");
    private static final Set<String> GATE_STATES = Set.of("ZF001", "57P03", "08P01", "45000");
    /** The classes of SQLSTATE with which a server says that it has not committed. */
    private static final Pattern NOT_COMMITTED = Pattern.compile("(?!40003)(0A|2.|40|42|44|45|55|P0)...");
    private static final Set<Reason> PASSING = Set.of(Reason.STALE_TOKEN, Reason.UNAVAILABLE);
    private static final int MYSQL_UNKNOWN_VARIABLE = 1193;
    private static final int CAUSES_MAX = 32;

    private Refusals() {
    }

    /** Skips a refusal that an inner call has thrown, because the work has chosen its own exception for it. */
    static FencedException inSql(Throwable thrown) {
        for (Throwable cause : causes(thrown)) {
            if (cause instanceof FencedException) {
                return null;
            }
            if (cause instanceof SQLException error && GATE_STATES.contains(state(error))) {
                Matcher words = SQL.matcher(String.valueOf(error.getMessage()));
                if (words.lookingAt()) {
                    return refusal(words.group(1), error.getMessage(), thrown);
                }
            }
        }
        return null;
    }

    /** The exception or cause after which the manual advises a new call. */
    static RuntimeException invitingRetry(Throwable thrown) {
        for (Throwable cause : causes(thrown)) {
            if (cause instanceof LockUnavailableException busy) {
                return busy;
            }
            if (cause instanceof FencedException refusal && PASSING.contains(refusal.reason())) {
                return refusal;
            }
        }
        return null;
    }

    /** Without a gate, the server misses the schema, the function or the variable {@code fencegate}. */
    static FencedException ofTokenStatement(SQLException error) {
        boolean isUnknown = Set.of("3F000", "42883").contains(state(error)) || error.getErrorCode() == MYSQL_UNKNOWN_VARIABLE;
        return isUnknown ? noGate(error) : null;
    }

    static boolean mayBeCommitted(SQLException error) {
        // MySQL has one SQLSTATE for all errors of the gate, also for a lost answer.
        boolean isOfGate = SQL.matcher(String.valueOf(error.getMessage())).lookingAt();
        return inSql(error) == null && (isOfGate || !NOT_COMMITTED.matcher(state(error)).matches());
    }

    /** Reads the errors of the replies from MULTI to EXEC. A reply without an error is null. */
    static RuntimeException inRedis(List<String> errors, Throwable cause) {
        String ofExec = String.valueOf(errors.getLast());
        if (!ofExec.startsWith("EXECABORT") && ofRedisReply(ofExec, cause) == null) {
            return new CommitUnknownException(cause);
        }
        if (String.valueOf(errors.get(1)).startsWith("ERR unknown command")) {
            return noGate(cause);
        }
        return errors.stream().map(text -> ofRedisReply(text, cause)).filter(Objects::nonNull).findFirst().orElse(null);
    }

    /** The exception itself and its causes, which may form a circle. */
    static List<Throwable> causes(Throwable thrown) {
        if (thrown == null) {
            return List.of();
        }
        return Stream.iterate(thrown, Objects::nonNull, Throwable::getCause).limit(CAUSES_MAX).toList();
    }

    private static FencedException ofRedisReply(String text, Throwable cause) {
        Matcher words = REDIS.matcher(String.valueOf(text));
        return words.lookingAt() ? refusal(words.group(1).replace(' ', '-'), text, cause) : null;
    }

    private static FencedException refusal(String word, String message, Throwable cause) {
        Reason reason = switch (word) {
            case "stale-token" -> Reason.STALE_TOKEN;
            case "missing-token" -> Reason.MISSING_TOKEN;
            case "wrong-lock" -> Reason.WRONG_LOCK;
            case "not-allowed", "unmatched-write" -> Reason.NOT_ALLOWED;
            case "draining", "store-unavailable", "not-owner", "overloaded", "upstream-unreachable" -> Reason.UNAVAILABLE;
            // The request was sent, so these are no refusals.
            case "upstream-failed", "upstream-timeout" -> null;
            default -> Reason.OTHER;
        };
        return reason == null ? null : new FencedException(reason, message, cause);
    }

    private static FencedException noGate(Throwable cause) {
        return new FencedException(Reason.NO_GATE,
            "No gate has checked the token. Connect to a gate whose rule has scope: transaction and mode: enforce.", cause);
    }

    private static String state(SQLException error) {
        return String.valueOf(error.getSQLState());
    }
}
