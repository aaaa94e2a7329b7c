import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.regex.Pattern;
import org.apache.hc.core5.http.HttpHost;
import org.apache.hc.core5.util.Timeout;
import org.opensearch.client.Request;
import org.opensearch.client.RestClient;
import org.opensearch.client.sniff.OpenSearchNodesSniffer;
import org.opensearch.client.sniff.Sniffer;

/** A job with the REST client and its sniffer. ../store.py describes the verbs. */
public class Job {
    public static void main(String[] words) throws Exception {
        var builder = RestClient.builder(HttpHost.create(System.getenv("ADDRESS")))
                .setRequestConfigCallback(config -> config.setResponseTimeout(Timeout.ofMinutes(2)));
        try (var client = builder.build(); var sniffer = Sniffer.builder(client).setSniffIntervalMillis(5000).build()) {
            // The sniffer works in the background, and a short job could end before its first round.
            client.setNodes(new OpenSearchNodesSniffer(client, 60_000, OpenSearchNodesSniffer.Scheme.HTTP).sniff());
            var index = "/" + words[1];
            switch (words[0]) {
                case "work" -> work(client, index);
                case "write" -> write(client, index);
                default -> read(client, index);
            }
        }
    }

    static void work(RestClient client, String index) throws IOException {
        var batch = new StringBuilder();
        for (int n = 0; n < 200; n++) {
            batch.append("{\"index\":{\"_id\":%d}}\n{\"total\":%d}\n".formatted(n, n));
        }
        System.out.println(ask(client, "POST", index + "/_bulk?filter_path=errors", batch.toString()));
        System.out.println(ask(client, "POST", index + "/_update/3?filter_path=result", "{\"doc\":{\"total\":1000}}"));
        System.out.println(ask(client, "DELETE", index + "/_doc/5?refresh=true&filter_path=result", null));
        System.out.println(ask(client, "GET", index + "/_search?size=200&sort=total&filter_path=hits", null));
    }

    static void write(RestClient client, String index) throws IOException {
        var lines = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = lines.readLine()) != null; ) {
            ask(client, "PUT", index + "/_doc/" + line, "{\"total\":1}");
            System.out.println(line);
        }
    }

    static void read(RestClient client, String index) throws IOException {
        ask(client, "POST", index + "/_refresh", null);
        var hits = ask(client, "GET", index + "/_search?size=10000", null);
        Pattern.compile("\"_id\":\"(.*?)\"").matcher(hits).results().forEach(id -> System.out.println(id.group(1)));
    }

    static String ask(RestClient client, String method, String path, String body) throws IOException {
        var request = new Request(method, path);
        request.setJsonEntity(body);
        return new String(client.performRequest(request).getEntity().getContent().readAllBytes());
    }
}
