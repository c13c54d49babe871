#!/usr/bin/env bash
# The Java transactional producer, kafka-transactions and a transactional kafka-producer-perf-test against a broker.
#
# usage: transactions.sh HOST:PORT
set -euo pipefail
cd "$(dirname "$0")"
. ./dependencies.sh
. ./check.sh
. ./tools.sh
broker=$1
run=$(date +%s)-$$
name=txn-java-$run

transactions() { tool org.apache.kafka.tools.TransactionsCommand --bootstrap-server "$broker" "$@"; }
# Prints columns of the rows of the last tool's table.
columns() { plain | tail -n +2 | cut -d' ' -f"$1"; }

standalone_tool TransactionCalls "$broker" "$name"
assert_output "commits, aborts, offsets and fencing" $'offset 5\nepoch 6\nfenced\nvalues [1, 3, 5, last]'

transactions list
assert_matches "transactions list" '^txn-java [0-9]+ [0-9]+ Ongoing$'
transactions describe --transactional-id "$name"
assert_matches "transactions describe" '^[0-9]+ txn-java [0-9]+ 9 Ongoing 600000 [0-9]+ [0-9]+ txn-java-[01],txn-java-[01]$'
coordinator=$(columns 1)
transactions describe-producers --topic "$name" --partition 0
assert_equal "transactions describe-producers: epoch and start offset" "0 9 16" "$status $(columns 2,6)"
transactions find-hanging --broker-id "$coordinator" --topic "$name" --max-transaction-timeout 0
assert_equal "transactions find-hanging omits an ongoing transaction" "0 " "$status $(columns 1)"
transactions forceTerminateTransaction --transactionalId "$name"
transactions describe-producers --topic "$name" --partition 0
assert_equal "transactions forceTerminateTransaction" "0 10 None" "$status $(columns 2,6)"

seconds=120 tool org.apache.kafka.tools.ProducerPerformance --topic "txn-perf-$run" --num-records 20000 --record-size 200 \
    --throughput -1 --bootstrap-server "$broker" --transactional-id "txn-perf-$run" --transaction-duration-ms 5
assert_matches "transactional producer-perf-test" '^20000 records sent'
finish
