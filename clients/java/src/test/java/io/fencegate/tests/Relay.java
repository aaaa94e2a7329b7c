package io.fencegate.tests;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Predicate;
import java.util.regex.Pattern;

/** Passes connections on. Once, it closes a connection in place of the answer to a commit. */
final class Relay implements AutoCloseable {
    private static final Pattern COMMIT = Pattern.compile("(?i)\\b(commit|exec)\\b");

    private final ServerSocket listener;
    private final Thread accepting;
    private final AtomicBoolean armed = new AtomicBoolean();

    Relay(int from, int to) throws IOException {
        listener = new ServerSocket(from, 0, InetAddress.getLoopbackAddress());
        accepting = start(() -> {
            while (true) {
                connect(listener.accept(), new Socket(InetAddress.getLoopbackAddress(), to));
            }
        });
    }

    int address() {
        return listener.getLocalPort();
    }

    void loseNextCommit() {
        armed.set(true);
    }

    @Override
    public void close() throws IOException {
        listener.close();
        // Only then is the port free for the next relay.
        assertDoesNotThrow(() -> accepting.join());
    }

    private void connect(Socket client, Socket server) {
        AtomicBoolean committing = new AtomicBoolean();
        start(() -> copy(client, server, text -> {
            if (COMMIT.matcher(text).find() && armed.getAndSet(false)) {
                committing.set(true);
            }
            return true;
        }));
        // Redis may send the replies before that to EXEC separately.
        start(() -> copy(server, client, text -> !committing.get() || text.matches("(\\+\\w+\r\n)+")));
    }

    private static Void copy(Socket from, Socket to, Predicate<String> passes) throws IOException {
        try (from; to) {
            byte[] bytes = new byte[65536];
            int count = from.getInputStream().read(bytes);
            while (count > 0 && passes.test(new String(bytes, 0, count, StandardCharsets.ISO_8859_1))) {
                to.getOutputStream().write(bytes, 0, count);
                count = from.getInputStream().read(bytes);
            }
        }
        return null;
    }

    /** The task ends with an exception when its socket is closed. */
    private static Thread start(Callable<Void> task) {
        Thread thread = new Thread(new FutureTask<>(task));
        thread.setDaemon(true);
        thread.start();
        return thread;
    }
}
