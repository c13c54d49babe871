# 50 MB/s of keyed records to 100 partitions, with one group
name: partitions-100
topics: 1
partitionsPerTopic: 100
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 250000
warmupDurationMinutes: 0.25
testDurationMinutes: 1
