package io.fencegate;

import java.sql.Connection;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.framework.AopProxyUtils;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadata;
import org.springframework.boot.jdbc.metadata.DataSourcePoolMetadataProvider;
import org.springframework.core.Ordered;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;

/** Fences the application's DataSource beans, and the Redis connection factories that its settings name. Completes each Fences bean. */
final class StoreBeans implements BeanFactoryPostProcessor, BeanPostProcessor, SmartInitializingSingleton, Ordered {
    private final Settings settings;
    private final BeanFactory beans;
    private final Interceptor interceptor;
    private final Set<String> fenced = ConcurrentHashMap.newKeySet();

    StoreBeans(Settings settings, BeanFactory beans) {
        this.settings = settings;
        this.beans = beans;
        this.interceptor = new Interceptor(settings.testMode());
        if (settings.isSecondSetUp()) {
            // Also an application without any lock stops following its entities.
            SetUp.second();
        }
    }

    /** Spring makes ordered processors first. So this one also sees a pool that another processor needs. */
    @Override
    public int getOrder() {
        return HIGHEST_PRECEDENCE;
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory factory) {
        if (settings.testMode()) {
            TestModeBeans.replaceLocks((DefaultListableBeanFactory) factory, settings);
        }
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof Fences fences) {
            complete(fences);
        }
        if (bean instanceof DataSource source && (settings.dataSources() == null || settings.dataSources().contains(name))) {
            fenced.add(name);
            return fence(source);
        }
        boolean isRedisStore = (!settings.testMode() || settings.isSecondSetUp()) && settings.redisConnectionFactories().contains(name);
        if (isRedisStore && bean instanceof LettuceConnectionFactory factory) {
            fenced.add(name);
            return FencedRedis.wrap(factory);
        }
        if (Frameworks.BOOT_JDBC && bean instanceof DataSourcePoolMetadataProvider provider) {
            return new PoolMetadata(provider);
        }
        return bean;
    }

    /** A misspelt name must not leave a store without tokens. */
    @Override
    public void afterSingletonsInstantiated() {
        if (settings.testMode()) {
            // A slice has only some of the beans.
            return;
        }
        requireFenced(Objects.requireNonNullElse(settings.dataSources(), Set.of()), "data-sources", "DataSource");
        requireFenced(settings.redisConnectionFactories(), "redis-connection-factories", "LettuceConnectionFactory");
    }

    /** Changes the bean itself, because a copy would take the place of a test's spy. */
    private void complete(Fences fences) {
        if (settings.isSecondSetUp()) {
            fences.setUp().makeSecond();
        }
        if (settings.testMode()) {
            fences.replaceLocks(new TestLocks(settings.waitMax()));
        }
        if (Frameworks.SPRING_TX) {
            fences.useByDefault(SpringTransactions.of(beans));
        }
    }

    private void requireFenced(Set<String> names, String setting, String type) {
        for (String name : names) {
            if (beans.containsBean(name)) {
                // It may be lazy.
                beans.getBean(name);
            }
            if (!fenced.contains(name)) {
                throw new IllegalStateException("fencegate." + setting + " has " + name + ". Write the name of a " + type + " bean.");
            }
        }
    }

    private DataSource fence(DataSource source) {
        if (source instanceof FencedDataSource own) {
            return settings.testMode() ? own.inTestMode() : own;
        }
        if (Frameworks.SPRING_JDBC && source instanceof DelegatingDataSource outer && outer.getTargetDataSource() != null) {
            // Spring's wrappers delay or share connections, so only their targets see the real transactions.
            outer.setTargetDataSource(fence(outer.getTargetDataSource()));
            if (outer instanceof LazyConnectionDataSourceProxy lazy
                && new DirectFieldAccessor(lazy).getPropertyValue("readOnlyDataSource") instanceof DataSource readOnly) {
                lazy.setReadOnlyDataSource(fence(readOnly));
            }
            return source;
        }
        if (source instanceof Advised proxy && proxy.indexOf(interceptor) >= 0) {
            return source;
        }
        // For `unwrap`, Spring itself returns the proxy in place of the pool.
        return (DataSource) BeanProxies.intercept(source, interceptor);
    }

    private static DataSource pool(DataSource source) {
        if (Frameworks.SPRING_JDBC && source instanceof DelegatingDataSource outer && outer.getTargetDataSource() != null) {
            return pool(outer.getTargetDataSource());
        }
        return AopProxyUtils.getSingletonTarget(source) instanceof DataSource target ? pool(target) : source;
    }

    /** For its metrics, Spring Boot reads a private field of the pool. That field is empty in a proxy. */
    private record PoolMetadata(DataSourcePoolMetadataProvider provider) implements DataSourcePoolMetadataProvider {
        @Override
        public DataSourcePoolMetadata getDataSourcePoolMetadata(DataSource source) {
            return provider.getDataSourcePoolMetadata(pool(source));
        }
    }

    private record Interceptor(boolean isTest) implements MethodInterceptor {
        @Override
        public Object invoke(MethodInvocation invocation) throws Throwable {
            Object result = invocation.proceed();
            return result instanceof Connection connection ? JdbcProxy.wrap(connection, isTest) : result;
        }
    }
}
