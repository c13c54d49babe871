# 20 MB/s to 100 partitions, read by five groups
name: fan-out
topics: 1
partitionsPerTopic: 100
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 5
consumerPerSubscription: 2
producerRate: 100000
warmupDurationMinutes: 0.25
testDurationMinutes: 1
