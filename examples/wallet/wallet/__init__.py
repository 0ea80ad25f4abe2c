"""A wallet on kvstore, with a job queue and a change feed."""
