"""What the fairness of `ingest` needs from a FIFO queue."""

import pytest
from botocore.exceptions import ClientError


def test_a_group_waits_for_its_first_message_and_other_groups_do_not(region):
    sqs = region.client("sqs")
    queue = sqs.create_queue(QueueName="owners.fifo", Attributes={"FifoQueue": "true"})
    url = {"QueueUrl": queue["QueueUrl"]}
    with pytest.raises(ClientError, match="MissingParameter"):
        sqs.send_message(**url, MessageBody="no group")
    for body in ("a1", "a1", "a2", "b1"):
        sqs.send_message(
            **url, MessageBody=body, MessageGroupId=body[0], MessageDeduplicationId=body
        )
    receipts = {}

    def receive(wait_s=0):
        for one in sqs.receive_message(**url, WaitTimeSeconds=wait_s)["Messages"]:
            receipts[one["Body"]] = url | {"ReceiptHandle": one["ReceiptHandle"]}
            return one["Body"], one["Attributes"]["ApproximateReceiveCount"]
        return None

    assert [receive(), receive(), receive()] == [("a1", "1"), ("b1", "1"), None]
    counts = sqs.get_queue_attributes(**url, AttributeNames=["All"])["Attributes"]
    assert counts["ApproximateNumberOfMessages"] == "1"
    assert counts["ApproximateNumberOfMessagesNotVisible"] == "2"
    sqs.change_message_visibility(**receipts["a1"], VisibilityTimeout=1)
    assert receive(wait_s=10) == ("a1", "2")
    sqs.delete_message(**receipts["a1"])
    assert [receive(), receive()] == [("a2", "1"), None]
