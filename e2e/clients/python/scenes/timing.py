"""Delayed messages."""

import time

from stage import Failed, expect, text

# In seconds. The recall must come before the delivery time, even if the machine freezes in between.
RECALL_DELAY = 12


def in_seconds(seconds):
    """The library supports only whole seconds."""
    return int(time.time()) + 1 + seconds


def delay(stage):
    """Delayed messages are never early. The harness judges how late they are."""
    consumer = stage.consumer()
    producer = stage.producer()
    due = {f"delay-{number}": in_seconds(number) for number in (3, 1, 2)}
    for body, moment in due.items():
        producer.send(stage.message(body, delivery_timestamp=moment))
    late = {}
    for message in stage.deliveries(consumer, lambda: f"more than {late}"):
        body = text(message)
        late[body] = round((time.time() - due[body]) * 1000)
        if late[body] < 0:
            raise Failed(f"{body} came {-late[body]} ms before its time")
        expect(f"delivery time of {body}", message.delivery_timestamp, due[body] * 1000)
        consumer.ack(message)
        if len(late) == len(due):
            return {"late_ms": max(late.values())}


def recall(stage):
    """A recalled message never arrives, and a delivered message cannot be recalled."""
    consumer = stage.consumer()
    producer = stage.producer()
    taken_back = producer.send(stage.message("recalled", delivery_timestamp=in_seconds(RECALL_DELAY)))
    kept = producer.send(stage.message("kept", delivery_timestamp=in_seconds(RECALL_DELAY + 1)))
    recalled = producer.recall_message(stage.topic, taken_back.recall_handle)
    expect("message id of the recalled message", recalled, taken_back.message_id)
    stage.collect(consumer, ["kept"])
    try:
        producer.recall_message(stage.topic, kept.recall_handle)
    except Exception:  # noqa: BLE001, the status code depends on the case
        return
    raise Failed("a message that was delivered could be recalled")
