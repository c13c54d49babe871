# Finds the highest sustainable rate for 100 partitions and one group
name: capacity
topics: 1
partitionsPerTopic: 100
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 0
warmupDurationMinutes: 0.25
testDurationMinutes: 1
