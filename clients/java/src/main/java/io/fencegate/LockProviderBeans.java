package io.fencegate;

import java.lang.reflect.Modifier;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import net.javacrumbs.shedlock.core.DefaultLockManager;
import net.javacrumbs.shedlock.core.LockProvider;
import net.javacrumbs.shedlock.core.LockingTaskExecutor;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.core.Ordered;
import org.springframework.util.ReflectionUtils;

/** Warns of each provider of ShedLock that isn't fenced. It tells the fenced ones their settings, and replaces no bean. */
final class LockProviderBeans implements BeanPostProcessor, Ordered {
    private final Settings settings;

    LockProviderBeans(Settings settings) {
        this.settings = settings;
    }

    /** Spring makes ordered processors first. So this one also sees a provider that another processor needs. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (takesLocks(bean)) {
            visit(bean, name, Collections.newSetFromMap(new IdentityHashMap<>()));
        }
        return bean;
    }

    private void visit(Object part, String bean, Set<Object> seen) {
        // The target of a scoped proxy is a bean too.
        if (!seen.add(part) || part instanceof ScopedObject) {
            return;
        }
        if (part instanceof FencedJdbcLockProvider jdbc) {
            jdbc.apply(settings);
            return;
        }
        if (part instanceof FencedLockProvider redisson) {
            redisson.apply(settings);
            return;
        }
        List<Object> wrapped = wrappedBy(part);
        wrapped.forEach(inner -> visit(inner, bean, seen));
        if (wrapped.isEmpty() && part instanceof LockProvider && !settings.testMode()) {
            System.getLogger("io.fencegate").log(System.Logger.Level.WARNING, "The bean " + bean + " uses " + part.getClass().getName()
                + ", which is not fenced. A task that outlives lockAtMostFor can still write. Make a JDBC provider with "
                + "FencedJdbcLockProvider.of(dataSource, source -> ...), or use FencedLockProvider with Redisson.");
        }
    }

    /** Wrappers such as KeepAliveLockProvider don't tell their provider. So this looks at all fields, whatever their names are. */
    private static List<Object> wrappedBy(Object wrapper) {
        Object target = AopProxyUtils.getSingletonTarget(wrapper);
        if (target != null) {
            return List.of(target);
        }
        List<Object> wrapped = new ArrayList<>();
        try {
            ReflectionUtils.doWithFields(wrapper.getClass(), field -> wrapped.add(field.get(wrapper)),
                field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible());
        } catch (IllegalStateException fieldOfMissingClass) {
            return List.of();
        }
        return wrapped.stream().filter(LockProviderBeans::takesLocks).toList();
    }

    private static boolean takesLocks(Object part) {
        return part instanceof LockProvider || part instanceof LockingTaskExecutor || part instanceof DefaultLockManager;
    }
}
