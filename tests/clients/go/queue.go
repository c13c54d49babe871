package main

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// workQueue is the franz-go worker of ../pipelines/queues.py.
func workQueue(seeds []string, topic, group string) {
	client := must(kgo.NewClient(
		kgo.SeedBrokers(seeds...),
		kgo.MetadataMinAge(250*time.Millisecond),
		kgo.ShareGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.FetchMaxWait(500*time.Millisecond),
	))
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, partition int32, err error) { fmt.Println("error in partition", partition, err) })
		fetches.EachRecord(func(record *kgo.Record) {
			value := must(strconv.Atoi(string(record.Value)))
			time.Sleep(2 * time.Millisecond)
			switch {
			case value%50 == 0:
				record.Ack(kgo.AckReject)
			case value%7 == 0 && record.DeliveryCount() == 1:
				record.Ack(kgo.AckRelease)
			default:
				fmt.Println("accept", value, record.DeliveryCount())
				record.Ack(kgo.AckAccept)
			}
		})
	}
}
