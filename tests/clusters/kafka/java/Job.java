import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** A job with kafka-clients. store.py describes the verbs. */
public class Job {
    static final int RECORDS = 100;

    public static void main(String[] words) throws Exception {
        switch (words[0]) {
            case "work" -> work(words[1]);
            case "write" -> write(words[1]);
            case "read" -> read(words[1]);
            default -> throw new IllegalArgumentException("unknown verb " + words[0]);
        }
    }

    static void work(String topic) {
        try (var producer = producer(Map.of("transactional.id", topic))) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(topic, "aborted", "aborted"));
            producer.flush();
            producer.abortTransaction();
            producer.beginTransaction();
            for (int number = 1; number <= RECORDS; number++) {
                producer.send(new ProducerRecord<>(topic, "key-" + number, "x".repeat(100 * number)));
            }
            producer.commitTransaction();
        }
        var lines = new ArrayList<String>();
        try (var consumer = consumer(Map.of("group.id", topic, "isolation.level", "read_committed"))) {
            consumer.subscribe(List.of(topic));
            while (lines.size() < RECORDS) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    lines.add(record.partition() + " " + record.key() + " " + record.value().length());
                }
            }
            consumer.commitSync();
        }
        lines.stream().sorted().forEach(System.out::println);
    }

    static void write(String topic) throws Exception {
        try (var producer = producer(Map.of("request.timeout.ms", 20_000, "delivery.timeout.ms", 30_000))) {
            for (var input = new Scanner(System.in); input.hasNextLine(); ) {
                var line = input.nextLine();
                producer.send(new ProducerRecord<>(topic, line, line)).get();
                System.out.println(line);
            }
        }
    }

    static void read(String topic) {
        try (var consumer = consumer(Map.of())) {
            var partitions = consumer.partitionsFor(topic).stream().map(info -> new TopicPartition(topic, info.partition())).toList();
            consumer.assign(partitions);
            var ends = consumer.endOffsets(partitions);
            while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
                consumer.poll(Duration.ofSeconds(1)).forEach(record -> System.out.println(record.value()));
            }
        }
    }

    static KafkaProducer<String, String> producer(Map<String, Object> options) {
        var settings = new HashMap<>(options);
        settings.put("bootstrap.servers", System.getenv("ADDRESS"));
        return new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(Map<String, Object> options) {
        var settings = new HashMap<>(options);
        settings.put("bootstrap.servers", System.getenv("ADDRESS"));
        settings.put("auto.offset.reset", "earliest");
        return new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }
}
