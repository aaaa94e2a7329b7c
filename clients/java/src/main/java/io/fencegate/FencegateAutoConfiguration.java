package io.fencegate;

import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.redisson.api.RedissonClient;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.AutoConfiguration;
import org.springframework.boot.autoconfigure.AutoConfigureOrder;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.context.annotation.Fallback;
import org.springframework.context.annotation.Import;
import org.springframework.core.Ordered;
import org.springframework.core.env.Environment;

/** Spring Boot finds this class by itself. It makes the {@link Fences} bean, and fences the stores. */
@AutoConfiguration
@AutoConfigureOrder(Ordered.LOWEST_PRECEDENCE) // Any starter may make the lock client.
@Import(ShedLockConfiguration.class)
public final class FencegateAutoConfiguration {
    private FencegateAutoConfiguration() {
    }

    @Bean
    static StoreBeans fencegateStores(Environment environment, BeanFactory beans) {
        return new StoreBeans(Settings.of(environment), beans);
    }

    /** With both clients, Spring finds two candidates and fails. A guess could take other locks than the rest of the service. */
    @Bean
    @ConditionalOnBean(Locks.class)
    @ConditionalOnMissingBean
    Fences fences(Locks locks) {
        return new Fences(locks);
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(RedissonClient.class)
    @ConditionalOnBean(RedissonClient.class)
    @ConditionalOnMissingBean(Fences.class)
    static class WithRedisson {
        @Bean
        @Fallback
        Locks fencegateRedissonLocks(RedissonClient redisson, Environment environment) {
            Settings settings = Settings.of(environment);
            return settings.lease() == null
                ? new RedissonLocks(redisson, settings.waitMax())
                : new RedissonLocks(redisson, settings.waitMax(), settings.lease());
        }
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass(InterProcessMutex.class)
    @ConditionalOnBean(CuratorFramework.class)
    @ConditionalOnMissingBean(Fences.class)
    static class WithCurator {
        @Bean
        @Fallback
        Locks fencegateCuratorLocks(CuratorFramework curator, Environment environment) {
            return new CuratorLocks(curator, Settings.of(environment).waitMax());
        }
    }
}
