"""The driver: stores the blocks from Kafka, and schedules the tasks of `vp-worker`."""
