import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.util.Arrays;
import java.util.Random;
import java.util.Scanner;
import org.apache.hadoop.conf.Configuration;
import org.apache.hadoop.fs.FileSystem;
import org.apache.hadoop.fs.Path;
import org.apache.hadoop.hdfs.DistributedFileSystem;
import org.apache.hadoop.hdfs.server.namenode.ha.ConfiguredFailoverProxyProvider;

/** A job with Hadoop's own client. */
public class Job {
    public static void main(String[] arguments) throws Exception {
        var file = new Path("/jobs/" + arguments[1]);
        try (var files = connect()) {
            switch (arguments[0]) {
                case "work" -> work(files, file.suffix(".d"));
                case "write", "stream" -> stream(files, file);
                case "recover" -> recover((DistributedFileSystem) files, file);
                case "read" -> System.out.print(new String(read(files, file), UTF_8));
                default -> throw new IllegalArgumentException(arguments[0]);
            }
        }
    }

    static FileSystem connect() throws IOException {
        var settings = new Configuration();
        settings.set("fs.defaultFS", "hdfs://main");
        settings.set("dfs.nameservices", "main");
        settings.set("dfs.ha.namenodes.main", "first,second");
        settings.set("dfs.namenode.rpc-address.main.first", System.getenv("ADDRESS"));
        settings.set("dfs.namenode.rpc-address.main.second", System.getenv("SECOND_ADDRESS"));
        settings.set("dfs.client.failover.proxy.provider.main", ConfiguredFailoverProxyProvider.class.getName());
        settings.set("dfs.client.failover.sleep.max.millis", "1500");
        settings.set("dfs.blocksize", "1m");
        return FileSystem.get(settings);
    }

    static void work(FileSystem files, Path folder) throws IOException {
        Path draft = new Path(folder, "draft"), report = new Path(folder, "report");
        var content = new byte[2_500_000];
        new Random(1).nextBytes(content);
        try (var out = files.create(draft)) {
            out.write(content);
            out.hsync();
            System.out.println("while open: " + read(files, draft).length);
        }
        try (var out = files.append(draft)) {
            out.writeBytes("the end");
        }
        System.out.println("renamed: " + files.rename(draft, report));
        for (var status : files.listStatus(folder)) {
            System.out.println(status.getPath() + " " + status.getLen());
        }
        System.out.println(files.getFileChecksum(report));
        System.out.println(Arrays.hashCode(read(files, report)));
        System.out.println("deleted: " + files.delete(folder, true));
    }

    static void stream(FileSystem files, Path file) throws IOException {
        try (var out = files.append(file)) {
            for (var input = new Scanner(System.in); input.hasNextLine(); ) {
                var line = input.nextLine();
                out.writeBytes(line + "\n");
                out.hflush();
                System.out.println(line);
            }
        }
    }

    /** Goes on with a file that another writer has left open. */
    static void recover(DistributedFileSystem files, Path file) throws Exception {
        files.recoverLease(file);
        while (!files.isFileClosed(file)) {
            Thread.sleep(250);
        }
        stream(files, file);
    }

    static byte[] read(FileSystem files, Path file) throws IOException {
        try (var in = files.open(file)) {
            return in.readAllBytes();
        }
    }
}
