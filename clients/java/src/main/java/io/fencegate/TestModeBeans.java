package io.fencegate;

import java.lang.reflect.Method;
import java.util.List;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.apache.curator.framework.CuratorFramework;
import org.redisson.api.RedissonClient;
import org.redisson.client.RedisConnectionException;
import org.springframework.beans.BeanInstantiationException;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.config.BeanDefinition;
import org.springframework.beans.factory.support.CglibSubclassingInstantiationStrategy;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import org.springframework.beans.factory.support.RootBeanDefinition;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.context.ApplicationContextInitializer;
import org.springframework.context.ConfigurableApplicationContext;

/** Gives each context in test mode a {@link Fences} bean, and lets it start without its lock server. */
final class TestModeBeans implements ApplicationContextInitializer<ConfigurableApplicationContext> {
    /** A slice such as {@code @DataJpaTest} leaves the auto-configuration out, but Spring Boot runs this for it too. */
    @Override
    public void initialize(ConfigurableApplicationContext context) {
        context.addBeanFactoryPostProcessor(factory -> {
            boolean isOn = Binder.get(context.getEnvironment()).bind(TestLocks.PROPERTY, Boolean.class).orElse(false);
            if (isOn && factory instanceof DefaultListableBeanFactory beans) {
                Settings settings = Settings.of(context.getEnvironment());
                addIfMissing(beans, "fencegateStores", StoreBeans.class, () -> new StoreBeans(settings, beans));
                if (Frameworks.SHEDLOCK) {
                    addIfMissing(beans, "fencegateLockProviders", LockProviderBeans.class, () -> new LockProviderBeans(settings));
                }
            }
        });
    }

    static void replaceLocks(DefaultListableBeanFactory beans, Settings settings) {
        TestLocks.warn();
        for (BeanDefinition unused : definitions(beans, Locks.class)) {
            unused.setLazyInit(true);
            unused.setPrimary(false);
        }
        Locks locks = new TestLocks(settings.waitMax());
        RootBeanDefinition definition = new RootBeanDefinition(Locks.class, () -> locks);
        definition.setPrimary(true);
        beans.registerBeanDefinition("fencegateTestLocks", definition);
        addIfMissing(beans, "fences", Fences.class, () -> new Fences(locks));
        if (Frameworks.CURATOR) {
            definitions(beans, CuratorFramework.class).forEach(client -> client.setLazyInit(true));
        }
        if (Frameworks.REDISSON) {
            definitions(beans, RedissonClient.class).forEach(client -> client.setLazyInit(true));
            beans.setInstantiationStrategy(new OptionalRedisson());
        }
    }

    private static <T> void addIfMissing(DefaultListableBeanFactory beans, String name, Class<T> type, Supplier<T> bean) {
        if (beans.getBeanNamesForType(type, true, false).length == 0) {
            beans.registerBeanDefinition(name, new RootBeanDefinition(type, bean));
        }
    }

    private static List<BeanDefinition> definitions(DefaultListableBeanFactory beans, Class<?> type) {
        String[] names = beans.getBeanNamesForType(type, true, false);
        return Stream.of(names).filter(beans::containsBeanDefinition).map(beans::getBeanDefinition).toList();
    }

    /** Redisson connects when it is made. A bean that needs it gets the real client if Redis runs, and otherwise a stand-in. */
    private static final class OptionalRedisson extends CglibSubclassingInstantiationStrategy {
        @Override
        public Object instantiate(RootBeanDefinition bean, String name, BeanFactory owner, Object maker, Method method, Object... given) {
            try {
                return super.instantiate(bean, name, owner, maker, method, given);
            } catch (BeanInstantiationException error) {
                if (method.getReturnType() == RedissonClient.class && error.contains(RedisConnectionException.class)) {
                    return new StandIn(error).proxy(RedissonClient.class);
                }
                throw error;
            }
        }
    }

    private static final class StandIn extends Forwarder {
        StandIn(Exception reason) {
            super(reason);
        }

        @Override
        Object handle(Object proxy, Method method, Object[] arguments) {
            if (method.getName().equals("shutdown")) {
                return null;
            }
            throw new IllegalStateException("This test has no Redis, and fencegate.test-mode replaces only the locks of Fences. "
                + "For " + method.getName() + ", start Redis or mock the RedissonClient.", (Exception) target);
        }
    }
}
