// The JavaScript worker. See scenario.py for the protocol.
//
// usage: node worker.js confluent    @confluentinc/schemaregistry
//        node worker.js kafkajs      @kafkajs/confluent-schema-registry
'use strict'

const fs = require('fs')
const readline = require('readline')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

function confluent({ registry, topic, format, schema, generated, header }) {
  const { create, createFileRegistry, createMutableRegistry, fromBinary, fromJson, toJson } = require('@bufbuild/protobuf')
  const { FileDescriptorSetSchema } = require('@bufbuild/protobuf/wkt')
  // The package's index also loads the SDKs of three clouds, which these tests do not use.
  const load = name => require(`@confluentinc/schemaregistry/dist/${name}`)
  const { SchemaRegistryClient } = load('schemaregistry-client')
  const { HeaderSchemaIdSerializer, SerdeType } = load('serde/serde')
  const kind = { AVRO: 'Avro', JSON: 'Json', PROTOBUF: 'Protobuf' }[format]
  const { [`${kind}Serializer`]: Serializer, [`${kind}Deserializer`]: Deserializer } = load(`serde/${kind.toLowerCase()}`)

  const client = new SchemaRegistryClient({ baseURLs: registry.split(',') })
  const order = () => {
    const descriptors = fromBinary(FileDescriptorSetSchema, fs.readFileSync(`${generated}/descriptors`))
    return createFileRegistry(descriptors).getMessage('shop.Order')
  }

  return {
    async encode(value) {
      const conf = header ? { schemaIdSerializer: HeaderSchemaIdSerializer } : {}
      if (format === 'PROTOBUF') {
        Object.assign(conf, { autoRegisterSchemas: true, registry: createMutableRegistry(order()) })
        value = fromJson(order(), value)
      } else {
        // Automatic registration would guess a schema from the value.
        conf.useSchemaId = await client.register(`${topic}-value`, { schemaType: format, schema })
      }
      const headers = {}
      return { value: await new Serializer(client, SerdeType.VALUE, conf).serialize(topic, value, headers), headers }
    },
    async decode({ value, headers }) {
      const decoded = await new Deserializer(client, SerdeType.VALUE, {}).deserialize(topic, value, headers)
      // A message of an older version lacks the newer fields.
      return format === 'PROTOBUF' ? toJson(order(), { ...create(order()), ...decoded }) : decoded
    },
  }
}

function kafkajs({ registry, topic, format, schema, imports }) {
  const { SchemaRegistry } = require('@kafkajs/confluent-schema-registry')
  // This client takes one URL. The last is that of a live node.
  const client = new SchemaRegistry({ host: registry.split(',').pop() })

  return {
    async encode(value) {
      const references = []
      for (const [name, text] of Object.entries(imports)) {
        await client.register({ type: format, schema: text }, { subject: name })
        references.push({ name, subject: name, version: 1 })
      }
      const { id } = await client.register({ type: format, schema, references }, { subject: `${topic}-value` })
      return { value: await client.encode(id, value) }
    },
    decode: ({ value }) => client.decode(value),
  }
}

async function write(kafka, codec, { topic, value }) {
  const message = await codec.encode(value)
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  const [{ baseOffset }] = await producer.send({ topic, messages: [message] }).finally(() => producer.disconnect())
  return Number(baseOffset)
}

async function read(kafka, codec, { topic, offsets }) {
  const consumer = kafka.consumer({ groupId: `${process.pid}-${Date.now()}`, maxWaitTimeInMs: 100 })
  await consumer.subscribe({ topic, fromBeginning: true })
  const messages = new Map()
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => {
      messages.set(Number(message.offset), message)
      if (offsets.every(offset => messages.has(offset))) resolve()
    }
    consumer.run({ autoCommit: false, eachMessage }).catch(reject)
  }).finally(() => consumer.disconnect())

  const values = []
  for (const offset of offsets) values.push(await codec.decode(messages.get(offset)))
  return values
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const request = JSON.parse(line)
    // The default of five retries does not outlast a leader change.
    const retry = { retries: 100, maxRetryTime: 1000 }
    const kafka = new Kafka({ brokers: request.brokers.split(','), retry, connectionTimeout: 25_000, logLevel: logLevel.NOTHING })
    try {
      const codec = { confluent, kafkajs }[process.argv[2]](request)
      console.log(JSON.stringify({ result: await { write, read }[request.action](kafka, codec, request) }))
    } catch (error) {
      console.log(JSON.stringify({ error: error.stack, status: error.status }))
    }
  }
}

main()
