import io.fencegate.Fences;
import io.fencegate.Locks;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;

/** Writes with the installed library, under a lock that has the given token, and prints the status: URL TOKEN DATA. */
final class Put {
    private Put() {
    }

    public static void main(String[] words) throws Exception {
        var fences = new Fences(name -> new Locks.Held(Long.parseLong(words[1]), () -> { }));
        var client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        int status = fences.with("folder/scratch", () -> {
            var request = HttpRequest.newBuilder(URI.create(words[0])).PUT(HttpRequest.BodyPublishers.ofString(words[2]));
            fences.headers().forEach(request::header);
            return client.send(request.build(), HttpResponse.BodyHandlers.discarding()).statusCode();
        });
        System.out.println(status);
    }
}
