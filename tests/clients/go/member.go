package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// consumeInGroup is a group member of ../pipelines/consumer_protocol.py that uses the consumer protocol (KIP-848).
func consumeInGroup(seeds []string, name, clientID string) {
	report := func(event string) func(context.Context, *kgo.Client, map[string][]int32) {
		return func(_ context.Context, _ *kgo.Client, topics map[string][]int32) {
			for _, partition := range topics[name+"-in"] {
				fmt.Println(event, partition)
			}
		}
	}
	client := must(kgo.NewClient(
		kgo.SeedBrokers(seeds...),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
		kgo.MetadataMinAge(250*time.Millisecond),
		kgo.ClientID(clientID),
		kgo.ConsumerGroup(name),
		kgo.ServerSideBalancer(),
		kgo.ConsumeTopics(name+"-in"),
		kgo.AutoCommitInterval(500*time.Millisecond),
		kgo.FetchMaxWait(500*time.Millisecond),
		kgo.OnPartitionsAssigned(report("assigned")),
		kgo.OnPartitionsRevoked(report("revoked")),
		kgo.OnPartitionsLost(report("revoked")),
	))
	for {
		client.PollFetches(context.Background()).EachRecord(func(record *kgo.Record) {
			fmt.Println("read", string(record.Value))
		})
	}
}
