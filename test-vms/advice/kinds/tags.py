"""Stacks that follow the tags of their images."""

from catalogue import tested_by

tested_by(
    "following/tag_registry",
    cause="The registry of a followed tag cannot be reached.",
    fix="Let the placer reach the registry again. covey retries by itself.",
    test="test-vms/ship/run.py",
)
tested_by(
    "following/tag_backup",
    cause="A followed tag has moved, but the backup before its release fails.",
    fix="Remove the cause that `covey volume backup` reports. covey retries by itself.",
    test="test-vms/ship/run.py",
)
