"""Finds out what the library does not report. It changes nothing in requests and responses."""

import threading

import rocketmq
import rocketmq.v5.consumer.consumer as consumer_module

# `tries` counts the requests of the send that runs in this thread.
sending = threading.local()


class Message(rocketmq.Message):
    """A message that keeps its queue and offset."""

    def fromProtobuf(self, message):
        super().fromProtobuf(message)
        self.queue_id = message.system_properties.queue_id
        self.queue_offset = message.system_properties.queue_offset
        return self


consumer_module.Message = Message


class ObservedQueues:
    """A consumer that remembers the queue of each message."""

    async def _receive_coroutine(self, queue, req, timeout):
        messages = await super()._receive_coroutine(queue, req, timeout)
        for message in messages:
            message.queue = f"{req.message_queue.broker.name}/{message.queue_id}"
        return messages


class SimpleConsumer(ObservedQueues, rocketmq.SimpleConsumer):
    pass


class PushConsumer(ObservedQueues, rocketmq.PushConsumer):
    pass


class Producer(rocketmq.Producer):
    """A producer that counts the requests of each send."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        send = self.rpc_client.send_message_async

        def counted(*arguments, **named):
            sending.tries = getattr(sending, "tries", 0) + 1
            return send(*arguments, **named)

        self.rpc_client.send_message_async = counted


def route_queries(client):
    """Collects the futures of route queries, because the library hides their status codes."""
    futures = []
    query = client.rpc_client.query_topic_route_async

    def observed(*arguments, **named):
        future = query(*arguments, **named)
        futures.append(future)
        return future

    client.rpc_client.query_topic_route_async = observed
    return futures
