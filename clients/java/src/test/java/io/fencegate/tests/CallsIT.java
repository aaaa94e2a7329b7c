package io.fencegate.tests;

import static io.fencegate.tests.Site.FENCES;
import static io.fencegate.tests.Site.assertMisuse;
import static io.fencegate.tests.Site.elsewhere;
import static io.fencegate.tests.Site.name;
import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;
import static io.fencegate.tests.Site.token;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import io.fencegate.Fences;
import io.fencegate.LockUnavailableException;
import io.fencegate.Locks;
import java.io.IOException;
import java.net.HttpURLConnection;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.URL;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;

/** Names, inner calls, threads and header fields. */
class CallsIT {
    private final List<String> steps = new ArrayList<>();
    private final Fences own = new Fences(name -> {
        if (name.equals("busy")) {
            throw new TimeoutException();
        }
        steps.add("+" + name);
        return new Locks.Held(-1, () -> steps.add("-" + name));
    });

    @Test
    void locksAreTakenOnceInTheOrderOfTheirBytes() {
        own.with(List.of("😀", "ａ", "b", "b"), () -> own.with("b", () -> steps.add("work")));
        assertEquals(List.of("+b", "+ａ", "+😀", "work", "-😀", "-ａ", "-b"), steps);
    }

    @Test
    void busyLockReleasesTheOthers() {
        assertThrows(LockUnavailableException.class, () -> own.with(List.of("busy", "a"), () -> steps.add("work")));
        assertEquals(List.of("+a", "-a"), steps);
    }

    @Test
    void badNamesAreRefused() {
        for (String name : List.of("", "a\r\nb", "\ud800", "é".repeat(512))) {
            assertThrows(IllegalArgumentException.class, () -> own.with(name, () -> 1));
        }
        assertThrows(IllegalArgumentException.class, () -> own.with(List.of(), () -> 1));
    }

    @Test
    void checkedExceptionComesOutAsItIs() {
        IOException error = new IOException("fencegate: stale-token: only a text");
        assertSame(error, assertThrows(IOException.class, () -> own.with("a", () -> {
            throw error;
        })));
        assertEquals(List.of("+a", "-a"), steps);
        assertMisuse("no token", own::headers);
    }

    @Test
    void poolThreadHasTheCarriedTokenOrNone() throws Exception {
        ExecutorService pool = Executors.newSingleThreadExecutor();
        FENCES.with(name(newOrder()), () -> {
            assertMisuse("no token", () -> pool.submit(Site::token).get());
            assertEquals(token(), pool.submit(FENCES.carry(Site::token)).get());
            assertMisuse("no token", () -> pool.submit(Site::token).get());
        });
        pool.shutdown();
    }

    @Test
    void carriedTaskNeverGetsALaterToken() throws Exception {
        String lock = name(newOrder());
        Callable<Long> without = FENCES.carry(Site::token);
        Callable<Long> old = FENCES.with(lock, () -> FENCES.carry(() -> FENCES.with(lock, Site::token)));
        FENCES.with(lock, () -> {
            assertTrue(old.call() < token());
            assertMisuse("no token", without::call);
        });
    }

    @Test
    void innerCallsOfCarriedTasksTakeTurns() throws Exception {
        own.with("a", () -> {
            Thread second = new Thread(own.carry((Runnable) () -> own.with("a", () -> steps.add("second"))));
            own.with("a", () -> {
                second.start();
                while (second.isAlive() && second.getState() != Thread.State.TIMED_WAITING) {
                    Thread.yield();
                }
                elsewhere(own.carry(() -> own.with("a", () -> steps.add("first"))));
            });
            second.join();
        });
        assertEquals(List.of("+a", "first", "second", "-a"), steps);
    }

    @Test
    void headersAreAscii() {
        var expected = Map.of("Fencing-Token", "18446744073709551615", "Fencing-Lock", "a/%20%2B%2C%25%C3%A9");
        assertEquals(expected, own.with("a/ +,%é", own::headers));
    }

    @Test
    void gateAcceptsTheHeadersOfThePresentHolderOnly() throws Exception {
        HttpServer store = HttpServer.create(new InetSocketAddress("127.0.0.1", port("http")), 0);
        store.createContext("/", exchange -> exchange.sendResponseHeaders(204, -1));
        store.start();
        try {
            int order = newOrder();
            var old = FENCES.with(name(order), FENCES::headers);
            assertEquals(204, delete(order, old));
            assertEquals(403, delete(newOrder(), old));
            assertEquals(204, delete(order, FENCES.with(List.of(name(order), "a, =é"), FENCES::headers)));
            assertEquals(412, delete(order, old));
        } finally {
            store.stop(0);
        }
    }

    private static int delete(int order, Map<String, String> headers) throws IOException {
        URL url = URI.create("http://127.0.0.1:" + port("http_gate") + "/" + order).toURL();
        var request = (HttpURLConnection) url.openConnection(java.net.Proxy.NO_PROXY);
        request.setRequestMethod("DELETE");
        headers.forEach(request::setRequestProperty);
        return request.getResponseCode();
    }
}
