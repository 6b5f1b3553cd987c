'use strict';
// Kinds of messages that a producer sends.

const { TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');
const { explain } = require('./library');

/** The id in a body from one of our producers, or undefined. */
function idIn(body) {
  const end = body.subarray(0, 256).indexOf(10);
  return end > 0 ? body.subarray(0, end).toString('latin1') : undefined;
}

/** The number in an id. */
function numberIn(id) {
  return Number(id.slice(id.lastIndexOf('-') + 1));
}

class Normal {
  /** Whether an acknowledged message has an offset in a queue. */
  hasPlace = true;
  /** Answers transaction checks. */
  check = undefined;

  constructor(parsed, history, progress) {
    this.parsed = parsed;
    this.history = history;
    this.progress = progress;
  }

  /** Changes the message to this kind. Returns the additional fields for the history. */
  prepare(_message, _session, _number) {
    return {};
  }

  /** The transaction for the send, or undefined. */
  transaction(_producer) {
    return undefined;
  }

  /** What must be done after the acknowledgement. */
  async after(_producer, _id, _receipt, _transaction) {}

  /** Runs an operation, and writes its start and end to the history. */
  async recordOperation(op, fields, act) {
    const call = this.history.invoke(op, fields);
    try {
      await act();
      this.history.complete(op, call, 'ok');
    } catch (error) {
      const { code, text, certain } = explain(error);
      this.history.complete(op, call, certain ? 'fail' : 'unknown', { code, error: text });
    }
  }
}

class Fifo extends Normal {
  /** FIFO messages. Each session is a message group. */
  prepare(message, session) {
    message.messageGroup = session;
    return { message_group: session };
  }
}

class Delay extends Normal {
  hasPlace = false;

  /** Whole seconds, because some libraries support nothing finer. */
  prepare(message) {
    message.deliveryTimestamp = new Date((Math.floor(Date.now() / 1000) + 1 + this.parsed.delay) * 1000);
    return { deliver_at: message.deliveryTimestamp.getTime() };
  }
}

/** Recalls every third message at once. */
class Recall extends Delay {
  async after(producer, id, receipt) {
    if (numberIn(id) % 3 === 0) {
      await this.recordOperation('recall', { id },
        () => producer.recallMessage(this.parsed.topic, receipt.recallHandle));
    }
  }
}

class Priority extends Normal {
  prepare(message, _session, number) {
    message.priority = number % 10;
    return { priority: message.priority };
  }
}

/** Rolls back every fourth message. Of the others, every third waits for the transaction check. */
class Transaction extends Normal {
  hasPlace = false;

  check = async message => {
    const id = idIn(message.body);
    const verdict = this.verdict(id);
    const call = this.history.invoke('decide', { id, verdict });
    if (call === undefined) {
      return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED;
    }
    this.history.complete('decide', call, 'unknown', { error: "the library answers the broker's question" });
    this.progress.add('asked');
    return verdict === 'commit' ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK;
  };

  verdict(id) {
    return numberIn(id) % 4 === 0 ? 'rollback' : 'commit';
  }

  prepare() {
    return { transaction: true };
  }

  transaction(producer) {
    return producer.beginTransaction();
  }

  async after(_producer, id, _receipt, transaction) {
    const verdict = this.verdict(id);
    if (verdict === 'rollback' || numberIn(id) % 3 !== 0) {
      await this.recordOperation('decide', { id, verdict }, () => transaction[verdict]());
    }
  }
}

const KINDS = { normal: Normal, fifo: Fifo, delay: Delay, recall: Recall, transaction: Transaction, priority: Priority };

module.exports = { KINDS, idIn, numberIn };
