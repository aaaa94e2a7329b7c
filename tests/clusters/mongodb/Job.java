import static com.mongodb.client.model.Filters.eq;

import com.mongodb.ReadPreference;
import com.mongodb.client.MongoClient;
import com.mongodb.client.MongoClients;
import com.mongodb.client.MongoCollection;
import com.mongodb.client.model.Indexes;
import com.mongodb.client.model.Sorts;
import com.mongodb.client.model.Updates;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.stream.IntStream;
import org.bson.Document;

/** A job with mongodb-driver-sync. ../store.py describes the verbs. */
public class Job {
    public static void main(String[] words) {
        try (var client = MongoClients.create("mongodb://" + System.getenv("ADDRESS") + "/?" + System.getenv("OPTIONS"))) {
            var orders = client.getDatabase("shop").getCollection(words[1]);
            switch (words[0]) {
                case "work" -> work(client, orders);
                case "write" -> new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
                    orders.insertOne(new Document("record", line));
                    System.out.println(line);
                });
                default -> orders.find().forEach(order -> System.out.println(order.getString("record")));
            }
        }
    }

    static void work(MongoClient client, MongoCollection<Document> orders) {
        orders.createIndex(Indexes.ascending("customer"));
        orders.insertMany(IntStream.range(0, 500)
                .mapToObj(n -> new Document("_id", n).append("customer", n % 7).append("total", n)).toList());
        System.out.println(orders.updateMany(eq("customer", 3), Updates.inc("total", 1000)).getModifiedCount());
        try (var session = client.startSession()) {
            session.withTransaction(() -> orders.deleteMany(session, eq("customer", 5)));
            orders.withReadPreference(ReadPreference.secondary()).find(session).sort(Sorts.ascending("_id")).batchSize(50)
                    .forEach(order -> System.out.println(order.toJson()));
        }
    }
}
