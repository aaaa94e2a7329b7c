import jakarta.persistence.EntityManager;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.management.ManagementFactory;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.ReflectionUtils;
import shop.Order;
import shop.Shop;

/** One side of unlocked.py, with the beans of the Spring example. */
public class Worker {
    public static void main(String[] arguments) throws Exception {
        System.setProperty("spring.flyway.enabled", "false");
        var shop = new SpringApplicationBuilder(Shop.class).web(WebApplicationType.NONE)
            .properties("spring.main.banner-mode=off", "logging.level.root=off").run(arguments);
        var entities = shop.getBean(EntityManager.class);
        var transaction = shop.getBean(TransactionTemplate.class);
        var paid = Order.class.getDeclaredField("paid");
        paid.setAccessible(true);
        Runnable many = () -> entities.createQuery("from Order", Order.class).setMaxResults(1000).getResultList();
        Runnable one = () -> {
            Order order = entities.find(Order.class, 1L);
            ReflectionUtils.setField(paid, order, order.getPaid() + 1);
        };
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String kind = lines.readLine(); kind != null; kind = lines.readLine()) {
            Runnable work = kind.equals("many") ? many : one;
            long began = nanos();
            for (int done = 0; done < (work == many ? 20 : 100); done++) {
                transaction.executeWithoutResult(_ -> work.run());
            }
            System.out.println(nanos() - began);
        }
    }

    /** The time of this thread and of the collector, but not that of the compiler. */
    private static long nanos() {
        long collectingMs = ManagementFactory.getGarbageCollectorMXBeans().stream().mapToLong(each -> each.getCollectionTime()).sum();
        return ManagementFactory.getThreadMXBean().getCurrentThreadCpuTime() + collectingMs * 1_000_000;
    }
}
