# Checks 250,000 records/s in and 550,000 out, and ends with a verdict
name: promise
topics: 1
partitionsPerTopic: 16
keyDistributor: RANDOM_NANO
messageSize: 200
producersPerTopic: 4
subscriptionsPerTopic: 2
consumerPerSubscription: 2
producerRate: 280000
requiredPublishRate: 250000
requiredConsumeRate: 550000
warmupDurationMinutes: 0.25
testDurationMinutes: 1
