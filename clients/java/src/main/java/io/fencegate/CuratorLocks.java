package io.fencegate;

import java.time.Duration;
import java.util.Objects;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.regex.Pattern;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.zookeeper.data.Stat;

/** Takes Curator's InterProcessMutex: for the name {@code order/7}, at the path {@code /order/7}. */
public final class CuratorLocks implements Locks {
    private static final Pattern OUTER_SLASHES = Pattern.compile("^/+|/+$");

    private final CuratorFramework curator;
    private final Duration waitMax;

    /** The client must be started. A lock lasts as long as its session. */
    public CuratorLocks(CuratorFramework curator, Duration waitMax) {
        this.curator = Objects.requireNonNull(curator, "curator");
        this.waitMax = Objects.requireNonNull(waitMax, "waitMax");
    }

    @Override
    public Held acquire(String name) throws Exception {
        Mutex mutex = new Mutex(curator, "/" + OUTER_SLASHES.matcher(name).replaceAll(""));
        if (!mutex.acquire(waitMax.toMillis(), TimeUnit.MILLISECONDS)) {
            throw new TimeoutException("It was still busy after " + waitMax.toMillis() + " ms.");
        }
        try {
            Stat node = curator.checkExists().forPath(mutex.node());
            if (node == null) {
                throw new TimeoutException("Its session expired before it got its token.");
            }
            return new Held(node.getCzxid(), mutex::release);
        } catch (Exception error) {
            Scope.release(mutex::release);
            throw error;
        }
    }

    /** Curator tells only a subclass which node is its own. */
    private static final class Mutex extends InterProcessMutex {
        Mutex(CuratorFramework curator, String path) {
            super(curator, path);
        }

        String node() {
            return getLockPath();
        }
    }
}
