package io.fencegate;

import java.lang.reflect.Method;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.interceptor.TransactionAspectSupport;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Tells the transaction that Spring begins for a test from those of the application. It extends its base only to read from it. */
final class TestTransactions extends TransactionAspectSupport {
    private static final String OF_SPRING = "org.springframework.test.context.transaction.TestTransaction";
    private static final ClassLoader LOADER = TestTransactions.class.getClassLoader();
    /** Null without Spring's test framework. */
    private static final Method IS_ACTIVE =
        ClassUtils.isPresent(OF_SPRING, LOADER) ? ClassUtils.getMethod(ClassUtils.resolveClassName(OF_SPRING, LOADER), "isActive") : null;

    private TestTransactions() {
    }

    /** False while the application has suspended it. */
    static boolean isOpen() {
        return IS_ACTIVE != null && SpringState.isOpen() && (Boolean) ReflectionUtils.invokeMethod(IS_ACTIVE, null);
    }

    /** Whether a {@code @Transactional} method has joined it, which would have a transaction in production too. */
    static boolean isJoinedByApplication() {
        var method = currentTransactionInfo();
        if (method == null || method.getTransactionAttribute() == null) {
            return false;
        }
        return switch (method.getTransactionAttribute().getPropagationBehavior()) {
            case TransactionDefinition.PROPAGATION_SUPPORTS, TransactionDefinition.PROPAGATION_NOT_SUPPORTED -> false;
            default -> true;
        };
    }
}
