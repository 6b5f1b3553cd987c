'use strict';
// Delayed messages.

const { Failed, expect, text } = require('../stage');

// In seconds. The recall must come before the delivery time, even if the machine freezes in between.
const RECALL_DELAY = 12;

/** A whole second, because some libraries support nothing finer. */
function inSeconds(seconds) {
  return new Date((Math.floor(Date.now() / 1000) + 1 + seconds) * 1000);
}

/** Delayed messages are never early. The harness judges how late they are. */
async function delay(stage) {
  const consumer = await stage.consumer();
  const producer = await stage.producer();
  const due = new Map([3, 1, 2].map(number => [`delay-${number}`, inSeconds(number)]));
  for (const [body, deliveryTimestamp] of due) {
    await producer.send(stage.message(body, { deliveryTimestamp }));
  }
  const late = [];
  for await (const message of stage.deliveries(consumer, () => `more than ${late.length} messages`)) {
    const body = text(message);
    const after = Date.now() - due.get(body).getTime();
    if (after < 0) {
      throw new Failed(`${body} came ${-after} ms before its time`);
    }
    late.push(after);
    expect(`delivery time of ${body}`, message.deliveryTimestamp.getTime(), due.get(body).getTime());
    await consumer.ack(message);
    if (late.length === due.size) {
      break;
    }
  }
  return { late_ms: Math.max(...late) };
}

/** A recalled message never arrives, and a delivered message cannot be recalled. */
async function recall(stage) {
  const consumer = await stage.consumer();
  const producer = await stage.producer();
  const takenBack = await producer.send(stage.message('recalled', { deliveryTimestamp: inSeconds(RECALL_DELAY) }));
  const kept = await producer.send(stage.message('kept', { deliveryTimestamp: inSeconds(RECALL_DELAY + 1) }));
  const { messageId } = await producer.recallMessage(stage.topic, takenBack.recallHandle);
  expect('message id of the recalled message', messageId, takenBack.messageId);
  await stage.collect(consumer, ['kept']);
  try {
    await producer.recallMessage(stage.topic, kept.recallHandle);
  } catch {
    // The status code depends on the case.
    return;
  }
  throw new Failed('a message that was delivered could be recalled');
}

module.exports = { delay, recall };
