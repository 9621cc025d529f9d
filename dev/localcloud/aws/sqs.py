"""SQS for a local region: the calls that vp makes, in memory.

moto needs about 30 ms of CPU time for each message, and a job causes hundreds. It would also delay
the calls to EC2, which share its lock. Not implemented: retention, delays, dead-letter queues.
"""

import json
import threading
import time
import uuid
from dataclasses import dataclass, field

from stacks.resources import ACCOUNT

DEDUPLICATION_S = 300
# No request tells that a message has become visible again.
LOOK_AGAIN_S = 0.5


class SqsError(Exception):
    """The argument is SQS's error code."""


@dataclass
class Message:
    body: str
    group: str | None
    id: str = field(default_factory=lambda: str(uuid.uuid4()))
    deliveries: int = 0
    hidden_until: float = 0


class Queue:
    """Its methods take a request's fields. The caller holds `changed`."""

    def __init__(self, attributes: dict[str, str]):
        self.is_fifo = attributes.get("FifoQueue") == "true"
        self.timeout_s = int(attributes.get("VisibilityTimeout", 30))
        # By id, the oldest first.
        self.messages: dict[str, Message] = {}
        # When each deduplication id was sent.
        self.sent: dict[str, float] = {}
        self.changed = threading.Condition()

    def send(self, request: dict) -> dict:
        message = Message(request["MessageBody"], request.get("MessageGroupId"))
        if self.is_fifo:
            key, now = request.get("MessageDeduplicationId"), time.monotonic()
            if not (key and message.group):
                raise SqsError("MissingParameter")
            self.sent = {old: at for old, at in self.sent.items() if now - at < DEDUPLICATION_S}
            if key in self.sent:
                return {"MessageId": message.id}
            self.sent[key] = now
        self.messages[message.id] = message
        self.changed.notify()
        return {"MessageId": message.id}

    def receive(self, request: dict) -> dict:
        deadline = time.monotonic() + request.get("WaitTimeSeconds", 0)
        while not (found := self._available()) and time.monotonic() < deadline:
            self.changed.wait(LOOK_AGAIN_S)
        timeout_s = request.get("VisibilityTimeout", self.timeout_s)
        found = found[: request.get("MaxNumberOfMessages", 1)]
        return {"Messages": [_deliver(message, timeout_s) for message in found]}

    def _available(self) -> list[Message]:
        """In a FIFO queue, a hidden message blocks its group."""
        now, messages = time.monotonic(), self.messages.values()
        blocked = {one.group for one in messages if self.is_fifo and one.hidden_until > now}
        return [one for one in messages if one.hidden_until <= now and one.group not in blocked]

    def measure(self, _request: dict) -> dict:
        now = time.monotonic()
        hidden = sum(message.hidden_until > now for message in self.messages.values())
        attributes = {
            "ApproximateNumberOfMessages": str(len(self.messages) - hidden),
            "ApproximateNumberOfMessagesNotVisible": str(hidden),
        }
        return {"Attributes": attributes}

    def delete(self, request: dict) -> dict:
        self.messages.pop(request["ReceiptHandle"], None)
        self.changed.notify()
        return {}

    def hide(self, request: dict) -> dict:
        if not (message := self.messages.get(request["ReceiptHandle"])):
            raise SqsError("ReceiptHandleIsInvalid")
        message.hidden_until = time.monotonic() + request["VisibilityTimeout"]
        return {}


def _deliver(message: Message, timeout_s: int) -> dict:
    message.deliveries += 1
    message.hidden_until = time.monotonic() + timeout_s
    return {
        "MessageId": message.id,
        "ReceiptHandle": message.id,
        "Body": message.body,
        "Attributes": {"ApproximateReceiveCount": str(message.deliveries)},
    }


CALLS = {
    "SendMessage": Queue.send,
    "ReceiveMessage": Queue.receive,
    "GetQueueAttributes": Queue.measure,
    "DeleteMessage": Queue.delete,
    "ChangeMessageVisibility": Queue.hide,
}


class Sqs:
    """A WSGI application."""

    def __init__(self, endpoint: str):
        self.endpoint = endpoint
        # By URL.
        self.queues: dict[str, Queue] = {}

    def __call__(self, environ, start_response):
        action = environ.get("HTTP_X_AMZ_TARGET", "").removeprefix("AmazonSQS.")
        try:
            status, answer = "200 OK", self._answer(action, json.load(environ["wsgi.input"]))
        except SqsError as error:
            status, answer = "400 Bad Request", {"__type": str(error), "message": action}
        content = json.dumps(answer).encode()
        kind = ("Content-Type", "application/x-amz-json-1.0")
        start_response(status, [kind, ("Content-Length", str(len(content)))])
        return [content]

    def _answer(self, action: str, request: dict) -> dict:
        if action == "CreateQueue":
            url = f"{self.endpoint}/{ACCOUNT}/{request['QueueName']}"
            self.queues.setdefault(url, Queue(request.get("Attributes", {})))
            return {"QueueUrl": url}
        if not (queue := self.queues.get(request.get("QueueUrl"))):
            raise SqsError("QueueDoesNotExist")
        if action == "DeleteQueue":
            del self.queues[request["QueueUrl"]]
            return {}
        if action not in CALLS:
            raise SqsError("UnsupportedOperation")
        with queue.changed:
            return CALLS[action](queue, request)
