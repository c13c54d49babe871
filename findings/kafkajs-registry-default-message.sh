#!/usr/bin/env bash
# @kafkajs/confluent-schema-registry 4.1.0: decode rejects a Protobuf message whose fields all have their default values, as
# Confluent's serializers write it.
#
# Such a record is the schema id, the message index 0 and no data. The library does not parse message indexes, but skips zero bytes
# up to the first other byte. If there is none, it keeps the last zero and reads it as a field.
#
# Seen, for `message Counter { int32 count = 1; }` with schema id 1:
#   00 00000001 00 0805    {"count":5}
#   00 00000001 00         index out of range: 1 + 1 > 1
#
# Needs Node.js and npm. The registry is a stub on loopback that has this one schema.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --prefix . --ignore-scripts --no-audit --no-fund --loglevel=error \
    @kafkajs/confluent-schema-registry@4.1.0 protobufjs@7.6.6 >&2
cat >main.js <<'END'
const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')

const schema = { schemaType: 'PROTOBUF', schema: 'syntax = "proto3"; message Counter { int32 count = 1; }' }
const server = require('http').createServer((_, response) => {
  response.setHeader('Content-Type', 'application/json').end(JSON.stringify(schema))
})
server.listen(0, '127.0.0.1', async () => {
  const registry = new SchemaRegistry({ host: `http://127.0.0.1:${server.address().port}` })
  for (const hex of ['0000000001000805', '000000000100']) {
    console.log(await registry.decode(Buffer.from(hex, 'hex')).then(JSON.stringify, error => error.message))
  }
  process.exit(0)
})
END
seen=$(node main.js)
echo "$seen"
[ "$seen" = $'{"count":5}\nindex out of range: 1 + 1 > 1' ]
