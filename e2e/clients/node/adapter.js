'use strict';
// Calls the official Node library for the harness. ../README.md describes requests and responses.

const { AsyncLocalStorage } = require('node:async_hooks');
const { createInterface } = require('node:readline');
const { ConsumeResult, FilterExpression, Producer, PushConsumer, SimpleConsumer } = require('rocketmq-client-nodejs');
const { FilterType, TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');

// Clients, transactions and deliveries, by the names that the harness knows.
const objects = new Map();
const callbacks = new Map();
// The queues of received messages, by receipt handle.
const queues = new Map();
const sends = new AsyncLocalStorage();
let lastNumber = 0;

const write = line => console.log(JSON.stringify(line));

function take(map, key) {
  const value = map.get(key);
  map.delete(key);
  return value;
}

function ask(client, message) {
  const callback = ++lastNumber;
  write({ callback, client, message });
  return new Promise(resolve => callbacks.set(callback, resolve));
}

/** Finds out what the library does not report: the requests of a send, and the queue of a message. */
function observe(manager) {
  const send = manager.sendMessage.bind(manager);
  manager.sendMessage = (...all) => {
    sends.getStore().tries += 1;
    return send(...all);
  };
  const receive = manager.receiveMessage.bind(manager);
  manager.receiveMessage = async (endpoints, request, duration) => {
    const responses = await receive(endpoints, request, duration);
    const broker = request.getMessageQueue().getBroker().getName();
    for (const response of responses) {
      const properties = response.getMessage()?.getSystemProperties();
      if (properties) queues.set(properties.getReceiptHandle(), `${broker}/${properties.getQueueId()}`);
    }
    return responses;
  };
}

function describe(message) {
  return {
    body: message.body.toString(),
    message_id: message.messageId,
    queue: take(queues, message.receiptHandle),
    offset: message.offset,
    attempt: message.deliveryAttempt,
    tag: message.tag || undefined,
    keys: message.keys,
    properties: Object.fromEntries(message.properties),
    corrupted: message.corrupted,
    message_group: message.messageGroup,
    deliver_at: message.deliveryTimestamp?.getTime(),
  };
}

function create(request) {
  const options = {
    endpoints: request.endpoints,
    requestTimeout: request.request_timeout && request.request_timeout * 1000,
    sessionCredentials: request.access_key && { accessKey: request.access_key, accessSecret: request.secret_key },
    logger: { info() {}, warn() {}, error() {}, debug() {}, close() {} },
  };
  if (!request.group) {
    const check = async message => {
      const verdict = await ask(request.id, { body: message.body.toString() });
      if (verdict === undefined) return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED;
      return verdict ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
    };
    // A failed start hides the status code. Without a topic, the producer starts, and its send reports the code.
    const topics = request.expects_rejection ? undefined : [request.topic];
    return new Producer({ ...options, topics, checker: request.callbacks ? { check } : undefined });
  }
  const filter = new FilterExpression(request.filter, request.sql ? FilterType.SQL : FilterType.TAG);
  Object.assign(options, { consumerGroup: request.group, subscriptions: new Map([[request.topic, filter]]) });
  if (request.callbacks) {
    const consume = async message =>
      (await ask(request.id, describe(message))) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
    return new PushConsumer({ ...options, messageListener: { consume } });
  }
  // If the library repeated a receive, the history would not contain the repetition.
  return new SimpleConsumer({ ...options, awaitDuration: request.wait * 1000, maxRetryAttempts: 1 });
}

// Each operation adds its results to `response`.
const operations = {
  hello() {},
  async start(_, request) {
    const client = create(request);
    observe(client.rpcClientManager);
    try {
      await client.startup();
    } catch (error) {
      await client.shutdown().catch(() => {});
      throw error;
    }
    objects.set(request.id, client);
  },
  async send(producer, request, response) {
    const message = {
      topic: request.topic,
      body: Buffer.from(request.body),
      tag: request.tag,
      keys: request.key ? [request.key] : [],
      properties: new Map(Object.entries(request.properties)),
      messageGroup: request.message_group,
      deliveryTimestamp: request.deliver_at && new Date(request.deliver_at),
      priority: request.priority,
    };
    if (request.transaction) objects.set(request.id, producer.beginTransaction());
    response.tries = 0;
    const receipt = await sends.run(response, () => producer.send(message, objects.get(request.id)));
    Object.assign(response, { message_id: receipt.messageId, offset: receipt.offset, recall_handle: receipt.recallHandle });
  },
  commit: (_, request) => take(objects, request.send).commit(),
  rollback: (_, request) => take(objects, request.send).rollback(),
  async recall(producer, request, response) {
    response.message_id = (await producer.recallMessage(request.topic, request.recall_handle)).messageId;
  },
  async receive(consumer, request, response) {
    response.messages = (await consumer.receive(request.batch, request.invisible * 1000)).map(message => {
      const name = `d${++lastNumber}`;
      objects.set(name, message);
      return { name, ...describe(message) };
    });
  },
  async ack(consumer, request) {
    await consumer.ack(objects.get(request.delivery));
    objects.delete(request.delivery);
  },
  change: (consumer, request) => consumer.changeInvisibleDuration(objects.get(request.delivery), request.invisible * 1000),
  close: client => client.shutdown(),
};

async function respond(line) {
  const request = JSON.parse(line);
  if (request.op === 'answer') return take(callbacks, request.callback)(request.verdict);
  const response = { id: request.id };
  try {
    await operations[request.op](objects.get(request.client), request, response);
  } catch (error) {
    // A failed recall has its status code only in the text.
    const code = error.code ?? Number(/\(code: (\d+)\)$/.exec(error.message)?.[1]);
    Object.assign(response, { error: `${error.name ?? 'Error'}: ${error.message ?? error}`, code });
  }
  write(response);
}

createInterface({ input: process.stdin }).on('line', respond).on('close', () => process.exit(0));
