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
        return new LockProviderBeans(Settings.of(environment));
    }

    @Configuration(proxyBeanMethods = false)
    @ConditionalOnClass({RedissonClient.class, LockProvider.class})
    @ConditionalOnBean(RedissonClient.class)
    static class WithRedisson {
        @Bean
        @ConditionalOnMissingBean
        LockProvider fencegateLockProvider(ObjectProvider<RedissonClient> redisson, Environment environment) {
            Settings settings = Settings.of(environment);
            if (settings.testMode()) {
                return new TestTasks(settings.isSecondSetUp() ? SetUp.second() : SetUp.first());
            }
            return new FencedLockProvider(redisson.getObject());
        }
    }
}
