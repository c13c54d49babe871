// The kafkajs client of `login` in ../suites/sasl.rs.
//
// usage: node sasl.js HOST:PORT MECHANISM USER SECRET VALUE
'use strict'

const { setTimeout } = require('timers/promises')
const { Kafka, Partitioners, logLevel } = require('kafkajs')

const [broker, mechanism, username, password, value] = process.argv.slice(2)
const sasl = { mechanism, username, password, oauthBearerProvider: async () => ({ value: password }) }
const kafka = new Kafka({ brokers: [broker], sasl, logLevel: logLevel.NOTHING, connectionTimeout: 30_000, reauthenticationThreshold: 1000 })

async function main() {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner })
  await producer.connect()
  for (const pause of [0, 3500]) {
    await setTimeout(pause)
    await producer.send({ topic: 'logins', messages: [{ value }] })
  }
  return 'produced'
}

main()
  .catch(error => (error.name === 'KafkaJSSASLAuthenticationError' ? 'refused' : error))
  .then(outcome => process.stdout.write(`${outcome}\n`, () => process.exit()))
