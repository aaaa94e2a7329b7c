// A job with franz-go. store.py describes the verbs.
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const recordCount = 100

var ctx = context.Background()

func main() {
	map[string]func(string){"work": work, "write": write, "read": read}[os.Args[1]](os.Args[2])
}

func work(topic string) {
	producer := connect(kgo.DefaultProduceTopic(topic), kgo.TransactionalID(topic))
	defer producer.Close()
	transact(producer, kgo.TryAbort, kgo.KeyStringRecord("aborted", "aborted"))
	var records []*kgo.Record
	for number := 1; number <= recordCount; number++ {
		records = append(records, kgo.KeyStringRecord(fmt.Sprint("key-", number), strings.Repeat("x", 100*number)))
	}
	transact(producer, kgo.TryCommit, records...)

	consumer := connect(kgo.ConsumeTopics(topic), kgo.ConsumerGroup(topic), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	defer consumer.Close()
	var lines []string
	for _, record := range consume(consumer, recordCount) {
		lines = append(lines, fmt.Sprintf("%d %s %d", record.Partition, record.Key, len(record.Value)))
	}
	check(consumer.CommitUncommittedOffsets(ctx))
	slices.Sort(lines)
	fmt.Println(strings.Join(lines, "\n"))
}

func write(topic string) {
	producer := connect(kgo.DefaultProduceTopic(topic))
	defer producer.Close()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		// An idempotent producer never gives up a record that it has sent, so the job limits the wait itself.
		limit := time.AfterFunc(30*time.Second, func() { log.Fatal("no broker has acknowledged the record") })
		check(producer.ProduceSync(ctx, kgo.KeyStringRecord(input.Text(), input.Text())).FirstErr())
		limit.Stop()
		fmt.Println(input.Text())
	}
}

func read(topic string) {
	consumer := connect(kgo.ConsumeTopics(topic))
	defer consumer.Close()
	ends, err := kadm.NewClient(consumer).ListEndOffsets(ctx, topic)
	check(err)
	check(ends.Error())
	count := 0
	ends.Each(func(end kadm.ListedOffset) { count += int(end.Offset) })
	for _, record := range consume(consumer, count) {
		fmt.Println(string(record.Value))
	}
}

func connect(options ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(options, kgo.SeedBrokers(os.Getenv("ADDRESS")))...)
	check(err)
	return client
}

func transact(producer *kgo.Client, end kgo.TransactionEndTry, records ...*kgo.Record) {
	check(producer.BeginTransaction())
	check(producer.ProduceSync(ctx, records...).FirstErr())
	check(producer.EndTransaction(ctx, end))
}

func consume(consumer *kgo.Client, count int) (records []*kgo.Record) {
	for len(records) < count {
		fetches := consumer.PollFetches(ctx)
		check(fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
