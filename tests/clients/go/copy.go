package main

import (
	"context"
	"errors"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// copyTopic is the consume-transform-produce worker of ../pipelines/main.py. It aborts one transaction in five after writing
// its records.
func copyTopic(seeds []string, name, instance string) {
	ctx := context.Background()
	session := must(kgo.NewGroupTransactSession(
		kgo.SeedBrokers(seeds...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)),
		kgo.MetadataMinAge(250*time.Millisecond),
		kgo.TransactionalID(instance),
		kgo.TransactionTimeout(30*time.Second),
		kgo.DefaultProduceTopic(name+"-out"),
		kgo.ConsumerGroup(name),
		kgo.InstanceID(instance),
		kgo.Balancers(kgo.RangeBalancer()),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.ConsumeTopics(name+"-in"),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.FetchMaxWait(500*time.Millisecond),
	))
	// Aborts the predecessor's transaction, whose pending offsets would block the consumer.
	for attempt := 1; ; attempt++ {
		_, _, err := session.Client().ProducerID(ctx)
		if err == nil || attempt == 600 {
			exitOnError(err)
			break
		}
		time.Sleep(100 * time.Millisecond)
	}
	for number := 0; ; number++ {
		var records []*kgo.Record
		fetches := session.PollFetches(ctx)
		// The client recovers from the other errors. After this one it would rejoin, and so fence its successor.
		fetches.EachError(func(_ string, _ int32, err error) {
			if errors.Is(err, kerr.FencedInstanceID) {
				exitOnError(err)
			}
		})
		for _, record := range fetches.Records() {
			records = append(records, &kgo.Record{Key: record.Value, Value: record.Value})
		}
		exitOnError(session.Begin())
		err := session.ProduceSync(ctx, records...).FirstErr()
		// Keeps the transaction open, so that most faults interrupt one.
		time.Sleep(100 * time.Millisecond)
		must(session.End(ctx, kgo.TransactionEndTry(err == nil && number%5 != 0)))
	}
}
