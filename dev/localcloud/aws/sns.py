"""SNS for a local region. It appends to a file what AWS would send as an e-mail."""

import pathlib
import urllib.parse
import uuid

# This is relative to the state directory.
MAILBOX = pathlib.Path("logs/alarms.log")
# CloudWatch is not emulated, so tests read the messages that it would count.
HEARTBEATS = pathlib.Path("logs/heartbeats.log")


def publish(environ, start_response):
    """A WSGI application for `Publish`, which is the only call that vp makes."""
    fields = dict(urllib.parse.parse_qsl(environ["wsgi.input"].read().decode()))
    if "AlarmTopic" in fields["TopicArn"]:
        with MAILBOX.open("a", encoding="utf-8") as mailbox:
            mailbox.write(f"Subject: {fields['Subject']}\n\n{fields['Message']}\n\n")
    else:
        with HEARTBEATS.open("a", encoding="utf-8") as heartbeats:
            heartbeats.write(f"{fields['Message']}\n")

    result = f"<PublishResult><MessageId>{uuid.uuid4()}</MessageId></PublishResult>"
    content = f"<PublishResponse>{result}</PublishResponse>".encode()
    start_response("200 OK", [("Content-Length", str(len(content)))])
    return [content]
