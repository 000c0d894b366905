"""What a worker concludes about the broker's clock from the record of a task."""

import time
from types import SimpleNamespace

import pytest

from flowbus._tasks.attempts.attempt import Attempt


@pytest.mark.parametrize(
    ("delivery", "behind", "expected"), [({"run": "r"}, 5, 0), ({"run": "r"}, 60, -60), ({}, 5, -5)]
)
def test_the_wait_of_a_begun_job_for_the_disk_is_no_difference_of_clocks(delivery, behind, expected):
    attempt = SimpleNamespace(
        record={"updatedAt": (time.time() - behind) * 1000},
        broker_ahead=0,
        _delivery=delivery,
        _came_at=0,
        _line=SimpleNamespace(loop=SimpleNamespace(time=lambda: 0)),
    )
    Attempt._compare_clocks(attempt)
    assert attempt.broker_ahead == pytest.approx(expected, abs=3)
