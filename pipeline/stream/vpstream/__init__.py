"""The streaming job: stores the blocks from Kafka, and schedules the tasks of `vp-convert`."""
