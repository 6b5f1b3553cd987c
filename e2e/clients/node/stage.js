'use strict';
// The environment of a scenario: its names, clients that are closed at the end, and functions that wait.

const { setTimeout: sleep } = require('node:timers/promises');
const { isDeepStrictEqual } = require('node:util');
const { FilterExpression, Producer, PushConsumer, SimpleConsumer } = require('rocketmq-client-nodejs');
const { options, started } = require('./library');

// Visibility timeout of messages, and time limit of a long poll.
const INVISIBLE_MS = 30000;
const WAIT_MS = 20000;
const LOOK_AGAIN_MS = 20;

/** A check that failed, with a message for people. */
class Failed extends Error {}

/** The reason why the library cannot run a scenario. */
class Unsupported extends Error {}

function expect(what, found, wanted) {
  if (!isDeepStrictEqual(found, wanted)) {
    throw new Failed(`${what} is ${JSON.stringify(found)} instead of ${JSON.stringify(wanted)}`);
  }
}

const text = message => message.body.toString();

/** Checks that the call is rejected with this status code. */
async function refused(what, wanted, call) {
  try {
    await call();
  } catch (error) {
    if (error.code !== wanted) {
      throw new Failed(`${what} was refused with ${error.name}: ${error.message} instead of code ${wanted}`);
    }
    return;
  }
  throw new Failed(`${what} was not refused`);
}

class Stage {
  #deadline;
  #clients = [];

  constructor(parsed, name, limit) {
    this.parsed = parsed;
    this.topic = `${parsed.topic}-${name}`;
    this.group = this.topic;
    this.#deadline = performance.now() + limit;
  }

  producer(check) {
    return this.start(() => new Producer({ ...options(this.parsed), topics: [this.topic], checker: check && { check } }));
  }

  consumer({ expression = FilterExpression.SUB_ALL, topic = this.topic, group = this.group } = {}) {
    return this.start(() => new SimpleConsumer({
      ...options(this.parsed),
      consumerGroup: group,
      subscriptions: new Map([[topic, expression]]),
      awaitDuration: WAIT_MS,
      // Without retries, an error is reported as it is.
      maxRetryAttempts: 1,
    }));
  }

  push(consume) {
    return this.start(() => new PushConsumer({
      ...options(this.parsed),
      consumerGroup: this.group,
      subscriptions: new Map([[this.topic, FilterExpression.SUB_ALL]]),
      messageListener: { consume },
    }));
  }

  async start(create) {
    const client = await started(create, this.parsed);
    this.#clients.push(client);
    return client;
  }

  message(body, fields = {}) {
    return { topic: this.topic, body: Buffer.from(body), ...fields };
  }

  async wait(what, condition) {
    while (!condition()) {
      if (performance.now() > this.#deadline) {
        throw new Failed(`waited in vain for ${what()}`);
      }
      await sleep(LOOK_AGAIN_MS);
    }
  }

  /** The messages in the order in which they arrive. */
  async *deliveries(consumer, what, batch = 32) {
    while (performance.now() < this.#deadline) {
      yield* await consumer.receive(batch, INVISIBLE_MS);
    }
    throw new Failed(`waited in vain for ${what()}`);
  }

  async next(consumer, what) {
    for await (const message of this.deliveries(consumer, () => what, 1)) {
      return message;
    }
  }

  /** Receives messages with exactly these bodies, each once. */
  async collect(consumer, wanted) {
    const missing = new Set(wanted);
    const got = new Map();
    for await (const message of this.deliveries(consumer, () => [...missing].join(', '))) {
      const body = text(message);
      if (!missing.delete(body)) {
        throw new Failed(`${body} came ${got.has(body) ? 'again' : 'although it should not'}`);
      }
      got.set(body, message);
      await consumer.ack(message);
      if (missing.size === 0) {
        break;
      }
    }
    return got;
  }

  /** Closes the clients, but does not wait long for an unreachable broker. */
  async close() {
    const goodbyes = this.#clients.map(client => client.shutdown().catch(() => {}));
    await Promise.race([Promise.all(goodbyes), sleep(2000)]);
  }
}

module.exports = { Failed, INVISIBLE_MS, Stage, Unsupported, WAIT_MS, expect, refused, text };
