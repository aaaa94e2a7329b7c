package io.fencegate;

import net.javacrumbs.shedlock.core.LockProvider;
import org.redisson.api.RedissonClient;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.autoconfigure.condition.ConditionalOnBean;
import org.springframework.boot.autoconfigure.condition.ConditionalOnClass;
import org.springframework.boot.autoconfigure.condition.ConditionalOnMissingBean;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.core.env.Environment;

/** The auto-configuration's part for ShedLock. It never replaces a provider of the application. */
@Configuration(proxyBeanMethods = false)
@ConditionalOnClass(LockProvider.class)
class ShedLockConfiguration {
    @Bean
    static LockProviderBeans fencegateLockProviders(Environment environment) {
        return new LockProviderBeans(Settings.of(environment).testMode());
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass({RedissonClient.class, LockProvider.class})
    @ConditionalOnBean(RedissonClient.class)
    static class WithRedisson {
        @Bean
        @ConditionalOnMissingBean
        LockProvider fencegateLockProvider(ObjectProvider<RedissonClient> redisson, Environment environment) {
            return Settings.of(environment).testMode() ? new TestTasks() : new FencedLockProvider(redisson.getObject());
        }
    }
}
