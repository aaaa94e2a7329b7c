import static java.util.concurrent.TimeUnit.HOURS;

import java.time.Duration;
import java.util.*;
import java.util.function.Function;
import org.redisson.Redisson;
import org.redisson.RedissonRedLock;
import org.redisson.api.*;
import org.redisson.api.options.LocalCachedMapOptions;
import org.redisson.api.stream.StreamAddArgs;
import org.redisson.config.Config;

/** Redisson, on the servers in $REDIS. It answers each line "COMMAND NAME" of its input with one line. */
public class Driver {
    static List<RedissonClient> clients;
    static RedissonClient r;

    public static void main(String[] args) {
        clients = Arrays.stream(System.getenv("REDIS").split(" ")).map(url -> connect(args[0], url)).toList();
        r = clients.get(0);
        for (Scanner input = new Scanner(System.in); input.hasNext(); ) {
            String command = input.next();
            System.out.println(outcome(name -> run(command, name), input.next()));
        }
        System.exit(0);
    }

    static RedissonClient connect(String kind, String url) {
        Config config = new Config().setNettyThreads(2);
        switch (kind) {
            case "sentinel" -> config.useSentinelServers().setMasterName("main").addSentinelAddress(url).setTimeout(30_000);
            case "cluster" -> config.useClusterServers().addNodeAddress(url).setTimeout(30_000);
            default -> config.useSingleServer().setAddress(url).setTimeout(30_000);
        }
        return Redisson.create(config);
    }

    static Object run(String command, String name) {
        return switch (command) {
            case "try" -> List.of(lock(name), r.getLock(name), r.getFairLock(name), r.getSpinLock(name),
                r.getReadWriteLock(name).readLock(), r.getReadWriteLock(name).writeLock()).stream().anyMatch(RLock::tryLock);
            case "lock" -> {
                if (lock(name) instanceof RFencedLock fenced) yield fenced.lockAndGetToken();
                lock(name).lock();
                yield "locked";
            }
            case "unlock" -> { lock(name).unlock(); yield "unlocked"; }
            case "work" -> String.join(";", work().entrySet().stream()
                .map(step -> step.getKey() + "=" + outcome(step.getValue(), name.replace("*", step.getKey()))).toList());
            default -> throw new IllegalArgumentException(command);
        };
    }

    static RLock lock(String name) {
        if (clients.size() == 1) return r.getFencedLock(name);
        return new RedissonRedLock(clients.stream().map(client -> client.getLock(name)).toArray(RLock[]::new));
    }

    static String outcome(Function<String, Object> step, String name) {
        try {
            return String.valueOf(step.apply(name));
        } catch (RuntimeException error) {
            String all = "";
            for (Throwable cause = error; cause != null; cause = cause.getCause()) all += cause + " ";
            return all.contains("FENCED stale token") ? "stale" : "failed: " + all.replaceAll("[;\\s]", " ");
        }
    }

    /** Each step writes one kind of object. */
    static Map<String, Function<String, Object>> work() {
        Map<String, Function<String, Object>> steps = new TreeMap<>();
        steps.put("bucket", n -> r.getBucket(n).compareAndSet(null, "a"));
        steps.put("counter", n -> r.getAtomicLong(n).incrementAndGet());
        steps.put("map", n -> r.getMap(n).addAndGet("k", 1));
        steps.put("mapCache", n -> {
            var map = r.getMapCache(n);
            map.setMaxSize(5);
            map.put("k", "v", 1, HOURS, 1, HOURS);
            return List.of(map.get("k"), map.readAllMap(), map.remove("k"), map.fastPut("l", "w"), map.delete());
        });
        steps.put("localMap", n -> r.getLocalCachedMap(LocalCachedMapOptions.name(n)
            .reconnectionStrategy(LocalCachedMapOptions.ReconnectionStrategy.LOAD)).fastPut("k", "v"));
        steps.put("set", n -> List.of(r.getSet(n).add("a"), r.getSet(n).retainAll(List.of("b"))));
        steps.put("setCache", n -> List.of(r.getSetCache(n).add("a", 1, HOURS), r.getSetCache(n).readAll()));
        steps.put("sortedSet", n -> r.getSortedSet(n).add("a"));
        steps.put("scoredSet", n -> r.getScoredSortedSet(n).addAndGetRank(1, "a"));
        steps.put("list", n -> List.of(r.getList(n).add("a"), r.getList(n).remove(0)));
        steps.put("multimap", n -> {
            var map = r.getSetMultimapCache(n);
            return List.of(map.put("k", "v"), map.expireKey("k", 1, HOURS), map.getAll("k"), map.delete());
        });
        steps.put("priorityQueue", n -> List.of(r.getPriorityQueue(n).add("a"), r.getPriorityQueue(n).poll()));
        steps.put("delayedQueue", n -> {
            var queue = r.getDelayedQueue(r.getQueue(n));
            try {
                queue.offer("a", 1, HOURS);
                return queue.size();
            } finally {
                queue.destroy();
            }
        });
        steps.put("ringBuffer", n -> List.of(r.getRingBuffer(n).trySetCapacity(2), r.getRingBuffer(n).add("a")));
        steps.put("stream", n -> r.getStream(n).add(StreamAddArgs.entry("k", "v")) != null);
        steps.put("timeSeries", n -> { r.getTimeSeries(n).add(1, "a"); return r.getTimeSeries(n).get(1); });
        steps.put("bloomFilter", n -> List.of(r.getBloomFilter(n).tryInit(100, 0.1), r.getBloomFilter(n).add("a")));
        steps.put("rateLimiter", n -> List.of(
            r.getRateLimiter(n).trySetRate(RateType.OVERALL, 5, Duration.ofHours(1)), r.getRateLimiter(n).tryAcquire()));
        steps.put("semaphore", n -> List.of(r.getSemaphore(n).trySetPermits(5), r.getSemaphore(n).tryAcquire()));
        steps.put("latch", n -> r.getCountDownLatch(n).trySetCount(1));
        steps.put("fairLock", n -> lockAndUnlock(r.getFairLock(n)));
        steps.put("readLock", n -> lockAndUnlock(r.getReadWriteLock(n).readLock()));
        steps.put("batch", n -> {
            RBatch batch = r.createBatch();
            batch.getMapCache(n).fastPutAsync("k", "v", 1, HOURS);
            return batch.execute().getResponses();
        });
        steps.put("transaction", n -> {
            RTransaction transaction = r.createTransaction(TransactionOptions.defaults().timeout(1, HOURS));
            transaction.getMap(n).put("k", "v");
            transaction.commit();
            return r.getMap(n).get("k");
        });
        return steps;
    }

    static boolean lockAndUnlock(RLock lock) {
        lock.lock();
        lock.unlock();
        return lock.isLocked();
    }
}
