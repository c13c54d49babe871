# 20 MB/s of keyed records to 1,000 partitions, with one group
name: partitions-1000
topics: 1
partitionsPerTopic: 1000
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 100000
warmupDurationMinutes: 0.25
testDurationMinutes: 1
