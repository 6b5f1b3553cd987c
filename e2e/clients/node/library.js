'use strict';
// The official client. This file also finds out what the library does not report: the queue of a message, and the
// number of requests for one send. It changes nothing in requests and answers.

const { AsyncLocalStorage } = require('node:async_hooks');
const { setTimeout: sleep } = require('node:timers/promises');
const { FilterExpression, Producer, PushConsumer, SimpleConsumer } = require('rocketmq-client-nodejs');
const { FilterType } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');
const { version } = require('rocketmq-client-nodejs/package.json');

// Codes for invalid requests. Such a request had no effect, even if the library repeated it.
const CERTAIN_REFUSALS = [[40000, 40199], [40300, 40499], [41300, 41399], [43100, 43199]];

// The pause between two attempts to start.
const START_PAUSE = 500;

const sends = new AsyncLocalStorage();

const quiet = { info() {}, warn() {}, error() {}, debug() {}, close() {} };
const logger = process.env.MAINSTAY_CLIENT_DEBUG ? console : quiet;

function options(parsed) {
  const requestTimeout = parsed.requestTimeout && parsed.requestTimeout * 1000;
  return { endpoints: parsed.endpoints, sslEnabled: parsed.tls, requestTimeout, logger };
}

/** The credentials from the command line, if there are any. */
function userOptions(parsed) {
  const { accessKey, secretKey: accessSecret } = parsed;
  return { ...options(parsed), sessionCredentials: accessKey ? { accessKey, accessSecret } : undefined };
}

/**
 * Retries, because the broker may still be starting. A client can only be started once, so each attempt uses a new one.
 */
async function started(create, parsed) {
  const deadline = performance.now() + parsed.startTimeout * 1000;
  for (;;) {
    const client = create();
    try {
      await client.startup();
      return client;
    } catch (error) {
      await client.shutdown().catch(() => {});
      if (performance.now() > deadline) {
        throw error;
      }
      await sleep(START_PAUSE);
    }
  }
}

function createProducer(parsed, check) {
  const producer = new Producer({
    ...userOptions(parsed), topics: [parsed.topic], checker: check && { check },
  });
  const manager = producer.rpcClientManager;
  const send = manager.sendMessage.bind(manager);
  manager.sendMessage = (endpoints, request, duration) => {
    const current = sends.getStore();
    if (current) {
      current.tries += 1;
    }
    return send(endpoints, request, duration);
  };
  return producer;
}

function newProducer(parsed, check) {
  return started(() => createProducer(parsed, check), parsed);
}

/** Sends a message. Returns the receipt or the error, and the number of requests. */
function sendCounted(producer, message, transaction) {
  const current = { tries: 0 };
  return sends.run(current, async () => {
    try {
      return { receipt: await producer.send(message, transaction), tries: current.tries };
    } catch (error) {
      return { error, tries: current.tries };
    }
  });
}

/** Remembers the queue of each received message, by receipt handle. */
function observeQueues(consumer) {
  const manager = consumer.rpcClientManager;
  const receive = manager.receiveMessage.bind(manager);
  const queues = new Map();
  manager.receiveMessage = async (endpoints, request, duration) => {
    const responses = await receive(endpoints, request, duration);
    const broker = request.getMessageQueue().getBroker().getName();
    for (const response of responses) {
      const properties = response.getMessage()?.getSystemProperties();
      if (properties) {
        queues.set(properties.getReceiptHandle(), `${broker}/${properties.getQueueId()}`);
      }
    }
    return responses;
  };
  consumer.takeQueue = message => {
    const queue = queues.get(message.receiptHandle);
    queues.delete(message.receiptHandle);
    return queue;
  };
}

function subscriptions(parsed) {
  const type = parsed.sql ? FilterType.SQL : FilterType.TAG;
  return new Map([[parsed.topic, new FilterExpression(parsed.filter, type)]]);
}

function createSimpleConsumer(parsed) {
  const consumer = new SimpleConsumer({
    ...userOptions(parsed),
    consumerGroup: parsed.group,
    subscriptions: subscriptions(parsed),
    awaitDuration: parsed.wait * 1000,
    // If the library repeated a receive, the history would not contain the repetition.
    maxRetryAttempts: 1,
  });
  observeQueues(consumer);
  return consumer;
}

function newSimpleConsumer(parsed) {
  return started(() => createSimpleConsumer(parsed), parsed);
}

function createPushConsumer(parsed, consume) {
  const consumer = new PushConsumer({
    ...userOptions(parsed),
    consumerGroup: parsed.group,
    subscriptions: subscriptions(parsed),
    messageListener: { consume },
  });
  observeQueues(consumer);
  return consumer;
}

function newPushConsumer(parsed, consume) {
  return started(() => createPushConsumer(parsed, consume), parsed);
}

/** Code and text of the error, and whether the operation certainly had no effect. */
function explain(error) {
  const code = error.code;
  const text = `${error.name ?? 'Error'}: ${error.message ?? error}`;
  const certain = CERTAIN_REFUSALS.some(([from, to]) => code >= from && code <= to);
  return { code, text, certain };
}

module.exports = {
  explain, newProducer, newPushConsumer, newSimpleConsumer, options, sendCounted, started, version,
};
