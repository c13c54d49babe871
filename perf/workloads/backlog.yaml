# A group falls 2 GiB behind and catches up, beside 20 MB/s of writes
name: backlog
topics: 1
partitionsPerTopic: 100
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 100000
consumerBacklogSizeGB: 2
warmupDurationMinutes: 0.25
testDurationMinutes: 1
